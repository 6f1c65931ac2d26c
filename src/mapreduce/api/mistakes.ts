/**
 * Detects mistakes in a job that JavaScript turns into `undefined`, `null` or `{}`, so that the job would succeed and
 * replace good data. Most are habits from MongoDB and CouchDB. Those of `reduce` are in reduce-mistakes.ts.
 *
 * Invariant: a check fails only code that cannot do what it says. An empty result alone is no mistake.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { type Finding, report } from './column-findings.js'
import type { AnyJob, InputRecord, TaskContext } from './job.js'
import { sidesOf } from './join.js'
import { aliasesOf, codeOf, isGuarded, parametersOf } from './source-text.js'

const original = Symbol('original job')

/** Spread into a job that wraps the functions of another, it lets the checks see the code that the user wrote. */
export const wrapperOf = (job: AnyJob): object => ({ [original]: job })
export const unwrap = (job: AnyJob): AnyJob => (job as { [original]?: AnyJob })[original] ?? job

type OnMisread = (record: InputRecord, field: string) => void

/** The listeners of the running map tasks. Records have no reference to their task. */
export const misreadListeners = new Set<OnMisread>()

/** What every document or row has in those databases, and the property of a record that holds it here. */
const counterparts: Readonly<Record<string, string>> = { _id: 'key', doc: 'value' }
const contentNames = ['value', 'text', 'bytes']
const content = new RegExp(`\\b(?:${contentNames.join('|')})\\b`)
const advice = 'write map({ key, value }, { emit })'

/** The records of `onContentRead`. The checks leave them alone, because their own reads would count. */
const observed = new WeakSet<InputRecord>()

const hasDocument = (record: InputRecord | undefined): record is InputRecord & { readonly value: object } =>
  typeof record?.value === 'object' && record.value !== null

/** Wraps an object so that reading a field of the current record's value from it is reported to the listeners. */
export function watchingFields<Target extends object>(
  target: Target,
  recordOf: (receiver: InputRecord) => InputRecord | undefined,
): Target {
  return new Proxy(target, {
    get(_target, name, receiver) {
      const record = name in target || name === 'value' || name === 'length' ? undefined : recordOf(receiver)
      const isMisread =
        record !== undefined &&
        !observed.has(record) &&
        hasDocument(record) &&
        (Object.hasOwn(record.value, name) || Object.hasOwn(counterparts, name))
      if (isMisread) for (const listener of misreadListeners) listener(record, String(name))
      return Reflect.get(target, name, receiver)
    },
  })
}

/** Throws if the job looks for the field nowhere else. Returns a warning if it may, as in `record.id ?? record.value.id`. */
export function checkMisread(job: AnyJob, context: TaskContext, misread: InputRecord, field: string): string {
  const remedy = sidesOf(job) ? 'write ({ key, value }) => …' : advice
  const message = Object.hasOwn(misread.value as object, field)
    ? `"${field}" is a field of the record's value: ${remedy}, and read it from value`
    : `"${field}" is the record's ${counterparts[field]}: ${remedy}`
  const code = codeOf(sidesOf(job) ?? unwrap(job).map)
  const name = `${field.replace(/\W/g, '.')}(?![\\w$])`
  const count = (pattern: string): number => code.match(new RegExp(pattern, 'g'))?.length ?? 0
  const hasDefault =
    count(`${name}\\s*(?:(?:\\?\\?|\\|\\|)?=[^=]|(?:\\?\\?|\\|\\|)\\s*[a-zA-Z_$]|\\?[^.?]|\\) !== null)`) > 0
  const reads = count(`[.{,'"]\\s*${name}`)
  const [record = 'this'] = parametersOf(code)
  // The parameter itself is the only use of the record as a whole.
  const isOnlyOnRecord =
    count(`\\b(?:${record}|this)\\.${name}`) === reads &&
    count(`\\b${record}\\b(?!\\.)`) === (record === 'this' ? 0 : 1)
  if (reads === 0 && !content.test(code)) {
    // The code of a helper function is out of sight, so its behaviour decides.
    report(context, 'misread', job.name, field)
    onContentRead(misread, () => report(context, 'content', job.name))
  }
  if (reads === 0 || hasDefault || (content.test(code) && !isOnlyOnRecord)) return message
  throw new InvalidArgumentError(message, 'INVALID_JOB')
}

function onContentRead(record: InputRecord, listener: () => void): void {
  const { value } = record
  observed.add(record)
  for (const name of contentNames) {
    const get = () => {
      listener()
      return name === 'value' ? value : Reflect.get(Object.getPrototypeOf(record), name, record)
    }
    const set = (next: unknown) => Object.defineProperty(record, name, { value: next, writable: true })
    Reflect.defineProperty(record, name, { get, set, configurable: true })
  }
}

/**
 * Throws if `map` tests for the fields of its record or lists them, which no proxy sees, and has no other way to the
 * record's value. One record is enough, because only the code decides.
 */
export function checkInspection(job: AnyJob, sample: InputRecord): void {
  const code = codeOf(unwrap(job).map)
  if (content.test(code) || !hasDocument(sample)) return
  const [record = 'this'] = parametersOf(code)
  const either = `\\b(?:${record}|this)\\b`
  const inspection = `(?:(?:['"]|\\bfor\\s*\\([\\w\\s]+)\\s*\\bin\\s+|(?:Object\\.(?:keys|values|entries|hasOwn)|hasOwnProperty\\.call)\\()${either}(?=\\s*(?:[),&|]|\\?\\s))|${either}\\.hasOwnProperty`
  const body = code.slice(code.indexOf(')'))
  const rest = body.replace(new RegExp(inspection, 'g'), '')
  const testsField = Object.keys(sample.value).some((name) => !(name in sample) && body.split(/['"]/).includes(name))
  const isPassedOn = new RegExp(`${either}(?![.[])`).test(rest)
  const isOnlyLogged = /\bconsole\./.test(body) && !testsField
  if (rest === body || isPassedOn || isOnlyLogged || /['"](?:source|key|offset)['"]/.test(body)) return
  throw new InvalidArgumentError(`map looks on the record for a field of the record's value: ${advice}`, 'INVALID_JOB')
}

/** Throws if `map` has returned a pair or a list of pairs, and has no parameter through which it could emit them. */
export function checkMapResult(job: AnyJob, result: unknown): void {
  const { map } = unwrap(job)
  if (map.length !== 1 || typeof result !== 'object' || result === null) return
  const isPair = (item: unknown) =>
    Array.isArray(item) ? item.length === 2 : Object.keys(item ?? 0).join() === 'key,value'
  const hasPairs = isPair(result) || (Array.isArray(result) && isPair(result[0]))
  if (hasPairs && !/emit|arguments|\.\.\.\w+\)|native code/.test(codeOf(map)))
    throw new InvalidArgumentError(
      'the result of map is ignored: write map(record, { emit }), and call emit',
      'INVALID_JOB',
    )
}

/**
 * Returns whether the result needs the `_id` of values, or `map` only emits it, which does no harm to a count. Returns
 * nothing if the code allows for its absence.
 */
function useOfId(job: AnyJob, adaptedMap: string): 'needed' | 'emitted' | undefined {
  const code = `${codeOf(sidesOf(job) ?? unwrap(job).map)}\n${adaptedMap}`
  const field = `\\b(?:${aliasesOf(code, 'value').join('|')})\\._id\\b`
  const declaration = new RegExp(`\\b(?:const|let|var) (\\w+)\\s*=\\s*(?:\\w+\\.)?${field}\\s*[;,\\n]`, 'g')
  const variables = [...code.matchAll(declaration)].map(([, name]) => `(?<![.\\w])${name}\\b(?!:)`)
  const id = `(?:${[field, ...variables].join('|')})`
  if (isGuarded(code.replace(declaration, ''), id)) return undefined
  const follows = (start: string) => new RegExp(start + id).test(code)
  if (sidesOf(job)) return follows('(?:=>|\\breturn)\\s*(?:[\\w.]|String\\()*') ? 'needed' : undefined
  const inKey = `\\b(?:${aliasesOf(code, 'emit').join('|')})\\((?:\\([^()]*\\)|[^,);]|,(?=[^[()]*\\]))*?`
  const reduce = codeOf(unwrap(job).reduce)
  const returnsValues = new RegExp(`(?:=>|\\breturn)\\s*\\[\\.{3}${parametersOf(reduce)[1]}\\](?![.[])`).test(reduce)
  const collectsValues = /\bSet\(|\.join\(/.test(reduce)
  if (follows(inKey) || (collectsValues && follows(`${inKey},\\s*[\\w.]*`))) return 'needed'
  if (!follows(`${inKey},[^);]*`)) return undefined
  return returnsValues ? 'needed' : 'emitted'
}

/** If `map` relies on the `_id` of values, returns a function that reports whether a record's value has one. */
export function idObserverOf(
  job: AnyJob,
  context: TaskContext,
  adaptedMap: string,
): ((record: InputRecord) => void) | undefined {
  const use = useOfId(job, adaptedMap)
  if (use === undefined) return undefined
  const reported = new Set<Finding>()
  return ({ value }) => {
    const finding = '_id' in Object(value) ? 'has id' : 'no id'
    if (!reported.has(finding)) report(context, finding, job.name, use)
    reported.add(finding)
  }
}

/** Throws if JSON has written a collection in the value as `{}`. Returns the findings about its numbers. */
export function checkJsonLoss(value: unknown, json: Buffer): Finding[] {
  if (!json.includes('null') && !json.includes('{}')) return ['sound']
  const findings = new Set<Finding>()
  JSON.stringify(value, (name, part) => {
    if (typeof part === 'number' && !Number.isFinite(part)) findings.add('NaN')
    if (/number|string|boolean/.test(typeof part) && !Number.isNaN(part)) findings.add('sound')
    if (!/^(?:Values|Map|Set|Promise|\w*Generator|.*Iterator.*)$/.test(part?.[Symbol.toStringTag])) return part
    throw new InvalidArgumentError(
      `${name === '' ? 'the result' : `${JSON.stringify(name)} in the result`} is ${describe(part)}, which JSON cannot hold: use an array or a plain object`,
      'INVALID_VALUE',
    )
  })
  return findings.size === 0 ? ['sound'] : [...findings]
}
