/**
 * Finds the fields that an update has copied from the value that it read, and that the schema would convert a second
 * time. Such a write can only be refused: the same number may also be meant as a new input.
 *
 * Invariant: the position of an item in its array does not matter, because an update may insert, remove and sort items.
 */
import { getOrCreate } from '../../../base/get-or-create.js'
import { type Fields, isPlainObject, isSame, leavesOf, pathOf, textOfLeaf } from '../value-contents.js'
import { holds, type Validate } from './validation.js'

export interface Update {
  /** The schema's input and output for the current value. The input is unknown after a conversion on writing. */
  readonly stored: unknown
  readonly current: unknown
  /** Its input and output for the new value. */
  readonly input: unknown
  readonly output: unknown
}

/** How often each leaf occurs at each path. */
type Census = Map<string, Map<string, number>>

/** Returns the path of a field that the update leaves as it is, but that would change. */
export function findAlteredField(update: Update, convert: Validate): string | undefined {
  const [current, input, output] = [censusOf(update.current), censusOf(update.input), censusOf(update.output)]
  const count = (census: Census, path: string, leaf: string) => census.get(path)?.get(leaf) ?? 0
  const altered = [...current].flatMap(([path, leaves]) =>
    [...leaves].some(([leaf, before]) => count(output, path, leaf) < Math.min(before, count(input, path, leaf)))
      ? [path]
      : [],
  )
  if (altered.length === 0) return undefined
  // A field that the schema computes, such as a total, rightly follows its sources, if the update has them all.
  const hasSources =
    update.stored !== undefined && leavesOf(update.stored).every(([path]) => current.has(path) || input.has(path))
  const areComputed = (paths: readonly string[]) =>
    hasSources && holds(() => isSame(convert(without(update.input, new Set(paths))), update.output))
  return areComputed(altered) ? undefined : (altered.find((path) => !areComputed([path])) ?? altered[0])
}

function censusOf(value: unknown): Census {
  const census: Census = new Map()
  for (const [path, leaf] of leavesOf(value)) {
    const counts = getOrCreate(census, path, () => new Map<string, number>())
    const text = textOfLeaf(leaf)
    counts.set(text, (counts.get(text) ?? 0) + 1)
  }
  return census
}

/** Returns a copy that lacks the leaves at some paths. Throws if one of them may be inside an instance. */
function without(value: unknown, paths: ReadonlySet<string>, path = 'value'): unknown {
  if (paths.has(path)) return undefined
  if (Array.isArray(value)) return value.map((item) => without(item, paths, pathOf(path, value, '')))
  if (isPlainObject(value)) {
    const fields = Object.entries(value as Fields).filter(([name]) => !paths.has(pathOf(path, value, name)))
    return Object.fromEntries(fields.map(([name, field]) => [name, without(field, paths, pathOf(path, value, name))]))
  }
  if (leavesOf(value).some(([inner]) => paths.has(path + inner.slice('value'.length))))
    throw new TypeError('An instance cannot be copied')
  return value
}
