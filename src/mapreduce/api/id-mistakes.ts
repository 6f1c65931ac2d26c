/**
 * Detects a job that relies on the `_id` which every document has in MongoDB and CouchDB. Here it is the record's key.
 *
 * Invariant: nothing fails if any value of the input has an `_id`, or if the code allows for its absence.
 */
import { isBytes } from '../../base/bytes.js'
import { type Finding, type IdFinding, report } from './column-findings.js'
import type { AnyJob, InputRecord, JobKey, MapContext } from './job.js'
import { sidesOf } from './join.js'
import { unwrap } from './mistakes.js'
import { aliasesOf, codeOf, isGuarded, parametersOf, withoutLogging } from './source-text.js'

/** What a record without an `_id` proves at once, and what it proves if `map` then emits `undefined`. */
interface Use {
  readonly always?: IdFinding | undefined
  readonly ifEmitted?: IdFinding
}

export interface IdObserver {
  /** Call it before each call of `map`. */
  readonly onRecord: (record: InputRecord) => void
  /** The context for `map`. */
  readonly context: MapContext<JobKey, unknown>
}

/** Returns an observer of the job's records and pairs, if the job reads the `_id` of values. */
export function idObserverOf(
  job: AnyJob,
  context: MapContext<JobKey, unknown>,
  adaptedMap: string,
): IdObserver | undefined {
  const { map, reduce } = unwrap(job)
  const sides = sidesOf(job)
  const { always, ifEmitted } = sides
    ? useInJoin([sides].flat())
    : useInJob(`${codeOf(map)}\n${adaptedMap}`, withoutLogging(codeOf(reduce)))
  if (always === undefined && ifEmitted === undefined) return undefined
  const reported = new Set<Finding>()
  const note = (finding: Finding | undefined): void => {
    if (finding === undefined || reported.has(finding)) return
    reported.add(finding)
    report(context, finding, job.name)
  }
  const emit: typeof context.emit = (...pair) => {
    context.emit(...pair)
    if (ifEmitted === undefined || reported.has('has id') || !hasUndefined(pair[1])) return
    note(ifEmitted === 'emits id' && !leavesGap(pair[1]) ? 'reads id' : ifEmitted)
  }
  return { onRecord: ({ value }) => note('_id' in Object(value) ? 'has id' : always), context: { ...context, emit } }
}

const partsOf = (value: unknown): unknown[] =>
  typeof value === 'object' && value !== null && !isBytes(value) ? Object.values(value) : []

const hasUndefined = (value: unknown): boolean => value === undefined || partsOf(value).some(hasUndefined)

/** Whether `undefined` becomes null or empties an object. A property that is only left out may be optional. */
function leavesGap(value: unknown): boolean {
  const parts = partsOf(value)
  const present = parts.filter((part) => part !== undefined)
  const isGap = present.length < parts.length && (Array.isArray(value) || present.length === 0)
  return value === undefined || isGap || present.some(leavesGap)
}

const anyAliasOf = (code: string, property: string): string => `\\b(?:${aliasesOf(code, property).join('|')})`

/** Returns a pattern for the `_id` and the variables that hold it, and whether the code allows for its absence. */
function findId(code: string): { id: string; isOptional: boolean } {
  const field = `${anyAliasOf(code, 'value')}\\._id\\b`
  const declaration = new RegExp(`\\b(?:const|let|var) (\\w+)\\s*=\\s*(?:\\w+\\.)?${field}\\s*[;,\\n]`, 'g')
  const variables = [...code.matchAll(declaration)].map(([, name]) => `(?<![.\\w])${name}\\b(?!:)`)
  const id = `(?:${[field, ...variables].join('|')})`
  return { id, isOptional: isGuarded(code.replace(declaration, ''), id) }
}

function useInJoin(sides: readonly unknown[]): Use {
  const isKey = sides.map(codeOf).some((code) => {
    const { id, isOptional } = findId(code)
    return !isOptional && new RegExp(`(?:=>|\\breturn|\\?)\\s*(?:[\\w.]|String\\()*${id}`).test(code)
  })
  return isKey ? { always: 'needs id' } : {}
}

function useInJob(map: string, reduce: string): Use {
  const { id, isOptional } = findId(map)
  const emit = `${anyAliasOf(map, 'emit')}\\(`
  const inKey = `${emit}(?:\\([^()]*\\)|[^,);]|,(?=[^[()]*\\]))*?`
  const find = (pattern: string) => new RegExp(pattern).exec(map)
  // The `_id` of a nested object and one that is being removed do not count.
  if (!find(`${id}|(?<![.\\w])_id\\b(?!\\s*:\\s*(?:undefined|void))`))
    return find(`${inKey},\\s*[\\w.]*${anyAliasOf(map, 'value')}\\)`) && needsField(reduce, '_id')
      ? { always: 'needs id' }
      : {}
  // A job that tests only for the `_id` may be looking for the values that have one.
  if (find(`\\bif\\s*\\([\\w.]*${id}\\)`)) return { always: 'reads id' }
  // A negation or an alternative can let a value without an `_id` pass.
  const condition = '[^!|;{}\\n]*'
  const tested = find(`\\bif\\s*\\(${condition}${id}(?!\\s*\\?\\?)${condition}\\)[\\s{]*[\\w.]*${emit}`)
    ? 'tests id'
    : undefined
  // A fallback, an assignment and a negation expect no `_id`. After any other use, the job may have dropped records.
  const expectsNone = find(`${id}\\s*(?:[?|]|=[^=])|(?:[?|]{2}|!)\\s*[\\w.]*${id}`)
  const isDoubtful = !expectsNone && find(`(?<!delete [\\w.]*)${id}`)
  const always = tested ?? (isDoubtful ? 'reads id' : undefined)
  if (isOptional) return { always }
  if (find(inKey + id)) return { always: 'needs id' }
  const [, label] = find(`${inKey},[^);]*?(\\w+):\\s*[\\w.]*${id}`) ?? []
  const isMerged = /\bSet\(|\.join\(/.test(reduce) && find(`${inKey},\\s*[\\w.]*${id}`) !== null
  const isNeeded = isMerged || (label !== undefined && needsField(reduce, label))
  return { always, ifEmitted: isNeeded ? 'needs id' : 'emits id' }
}

/** Whether `reduce` reads a field of its values, by index, in a loop or in a callback, and has no fallback. */
function needsField(reduce: string, field: string): boolean {
  const [, values] = parametersOf(reduce)
  const binding = `(\\w+) of ${values}\\)|\\b${values}\\]?\\.(?:map|flatMap|forEach|filter)\\((?:function\\s*)?\\(?(\\w+)`
  const names = [...reduce.matchAll(new RegExp(binding, 'g'))].map((match) => match[1] ?? match[2])
  const read = `(?<![.\\w])(?:${[`${values}\\[\\w+\\]`, ...names].join('|')})\\.${field}\\b`
  return new RegExp(read).test(reduce.replace(/\b(?:throw|delete)\b[^;\n]*/g, '')) && !isGuarded(reduce, read)
}
