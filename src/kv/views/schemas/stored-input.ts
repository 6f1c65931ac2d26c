/**
 * StoredInput prepares the input of a converting schema for storage. It brings the input as close to the output as it
 * can: with the defaults, and without the stripped fields. A Standard Schema does not describe itself, so each change
 * is a trial.
 *
 * Invariants:
 * 1. A field is removed or replaced only if the value is read back the same afterwards.
 * 2. The work is linear in the size of the value. The fields that the schema never reads take a single trial, and the
 *    search among the others has a budget.
 */
import { getOrCreate } from '../../../base/get-or-create.js'
import { type Fields, fieldOf, hasHiddenContent, isPlainObject, isSame, leavesOf } from '../value-contents.js'
import { holds, type Validate } from './validation.js'

export interface InputReader {
  readonly validate: Validate
  /** Returns what a read would return if this form were stored. */
  readonly readBack: (form: unknown) => unknown
  /** Whether the library builds a new object from the fields that it checks, instead of passing its input on. */
  readonly copiesObjects: boolean
}

/** A position in the input, the output or both. The side that lacks it is undefined. */
interface Part {
  readonly parent: Part | undefined
  readonly name: string
  readonly input: unknown
  readonly output: unknown
  /** Present if the input is a plain object or an array. */
  children?: Part[]
  takesOutput: boolean
  /** Whether the schema has read it. */
  isRead: boolean
}

/** A search ends when it has made this many trials, and they have validated this many parts in all. */
const minTrials = 32
const minValidatedParts = 50_000

export class StoredInput {
  readonly #reader: InputReader
  /** The properties of all objects. The items of an array stay in place. */
  readonly #fields: Part[] = []
  readonly #root: Part
  #size = 0

  /** `input` is as the codec decodes it. */
  constructor(input: unknown, output: unknown, reader: InputReader) {
    this.#reader = reader
    this.#root = this.#partOf(undefined, '', input, output)
  }

  get form(): unknown {
    return formOf(this.#root)
  }

  #partOf(parent: Part | undefined, name: string, input: unknown, output: unknown): Part {
    const part: Part = { parent, name, input, output, takesOutput: false, isRead: false }
    this.#size++
    if (isPlainObject(parent?.input)) this.#fields.push(part)
    if (!isPlainObject(input) && !Array.isArray(input)) return part
    const added = isPlainObject(input) && typeof output === 'object' && !Array.isArray(output) ? output : null
    const names = new Set([...Object.keys(input as Fields), ...Object.keys(added ?? {})])
    part.children = [...names].map((each) => this.#partOf(part, each, fieldOf(input, each), fieldOf(output, each)))
    return part
  }

  /** Adds the defaults, which the schema would otherwise generate again at each read. */
  addDefaults(): void {
    const missing = this.#fields.filter(({ input, output }) => input === undefined && output !== undefined)
    // Only the added fields are compared, because the other defaults may still differ.
    this.#search(groupByName(missing), (read, added) => added.every((part) => isSame(valueAt(read, part), part.output)))
  }

  /** Removes the stripped fields, and replaces those that the schema only normalizes or overwrites. */
  strip(): void {
    const expected = this.#reader.readBack(this.form)
    const isUnchanged = (read: unknown) => isSame(read, expected)
    const isHidden = hasHiddenContent(expected)
    this.#markReadFields()
    const unread = this.#fields.filter((part) => !part.isRead && part.parent!.isRead)
    // An unread addition is no default, but a field that the schema computes.
    const computed = unread.filter(({ takesOutput }) => takesOutput)
    this.#try(computed, isUnchanged)
    // Hidden content may refer to any object of the input, except to one that the library has taken apart.
    const isLeftBehind = ({ parent }: Part) =>
      this.#reader.copiesObjects && parent!.children!.some(({ isRead }) => isRead)
    const ignored = unread.filter((part) => part.input !== undefined && (!isHidden || isLeftBehind(part)))
    this.#search(groupByName(ignored), isUnchanged)
    if (isHidden) return

    const remaining = this.#fields.filter((part) => part.isRead && part.input !== undefined)
    const dropped = remaining.filter(({ output }) => output === undefined)
    this.#search(groupByName(dropped), isUnchanged)
    // A name may be needed in one object and stripped from another.
    const kept = groupByName(dropped.filter(({ takesOutput }) => !takesOutput)).filter(({ length }) => length > 1)
    this.#search(
      kept.flat().map((part) => [part]),
      isUnchanged,
    )
    const changed = remaining.filter(
      ({ children, input, output }) => children === undefined && output !== undefined && !isSame(input, output),
    )
    this.#search(groupByName(changed), isUnchanged)
  }

  /** Validates a copy whose properties are accessors. Visiting the output reads those that the schema has passed on. */
  #markReadFields(): void {
    this.#root.isRead = true
    try {
      leavesOf(this.#reader.validate(observedFormOf(this.#root)))
    } catch {
      for (const part of this.#fields) part.isRead = true
    }
  }

  /** Makes as many groups of changes as it can, by halving the sets that fail. */
  #search(groups: readonly Part[][], accepts: (read: unknown, changed: readonly Part[]) => boolean): void {
    const maxTrials = Math.max(minTrials, minValidatedParts / this.#size)
    const sets = [groups]
    for (let at = 0; at < sets.length && at < maxTrials; at++) {
      const set = sets[at]!
      if (this.#try(set.flat(), accepts) || set.length === 1) continue
      sets.push(set.slice(0, set.length >> 1), set.slice(set.length >> 1))
    }
  }

  /** Switches parts to their other side, and back again unless the result is accepted. */
  #try(parts: readonly Part[], accepts: (read: unknown, changed: readonly Part[]) => boolean): boolean {
    for (const part of parts) part.takesOutput = !part.takesOutput
    if (parts.length === 0 || holds(() => accepts(this.#reader.readBack(this.form), parts))) return true
    for (const part of parts) part.takesOutput = !part.takesOutput
    return false
  }
}

function groupByName(parts: readonly Part[]): Part[][] {
  const groups = new Map<string, Part[]>()
  for (const part of parts) getOrCreate(groups, part.name, () => []).push(part)
  return [...groups.values()]
}

const valueAt = (value: unknown, { parent, name }: Part): unknown =>
  parent === undefined ? value : fieldOf(valueAt(value, parent), name)

const isPresent = ({ takesOutput, input, output }: Part): boolean => (takesOutput ? output : input) !== undefined

function formOf({ takesOutput, input, output, children }: Part): unknown {
  if (takesOutput || children === undefined) return takesOutput ? output : input
  if (Array.isArray(input)) return children.map(formOf)
  return Object.fromEntries(children.filter(isPresent).map((child) => [child.name, formOf(child)]))
}

/** Like `formOf`, but the result sets `isRead` on each part that is read. */
function observedFormOf(part: Part): unknown {
  if (part.takesOutput || part.children === undefined) return formOf(part)
  if (Array.isArray(part.input)) {
    for (const item of part.children) item.isRead = true
    return part.children.map(observedFormOf)
  }
  const object = {}
  for (const child of part.children.filter(isPresent)) {
    let value = observedFormOf(child)
    Object.defineProperty(object, child.name, {
      enumerable: true,
      configurable: true,
      get() {
        child.isRead = true
        return value
      },
      set(replacement) {
        value = replacement
      },
    })
  }
  return object
}
