/**
 * Detects mistakes in a job that JavaScript turns into `undefined`, `null` or `{}`, so that the job would succeed and
 * replace good data. Most are habits from MongoDB and CouchDB. See also id-mistakes.ts and reduce-mistakes.ts.
 *
 * Invariant: a check fails only code that cannot do what it says. An empty result alone is no mistake.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { report } from './column-findings.js'
import type { AnyJob, InputRecord, TaskContext } from './job.js'
import { sidesOf } from './join.js'
import { codeOf, isGuarded, parametersOf, withoutLogging } from './source-text.js'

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
      const record = name in target || name === 'length' ? undefined : recordOf(receiver)
      const isMisread =
        record !== undefined &&
        (name !== 'value' || record !== receiver) &&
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
  const code = withoutLogging(codeOf(sidesOf(job) ?? unwrap(job).map))
  const name = `${field.replace(/\W/g, '.')}(?![\\w$])`
  const count = (pattern: string): number => code.match(new RegExp(pattern, 'g'))?.length ?? 0
  const read = `[.{,'"]\\s*${name}`
  const assignment = `(?:\\?\\?|\\|\\|)?=(?!=|\\s*\\w+\\.${name})`
  const hasDefault =
    count(
      `this\\?\\.${name}|${read}\\s*${assignment}|${name}\\s*(?:(?:\\?\\?|\\|\\|)\\s*[a-zA-Z_$]|\\?[^.?]|\\) !== null)`,
    ) > 0
  const [record = 'this'] = parametersOf(code)
  const direct = `\\b(?:${record}|this)\\.${name}`
  // A label, as in `{ total: this.total }`, reads nothing.
  const reads = count(`${read}(?!\\s*:\\s*${direct})`)
  // The parameter itself is the only use of the record as a whole.
  const isOnlyOnRecord = count(direct) === reads && count(`\\b${record}\\b(?!\\.)`) === (record === 'this' ? 0 : 1)
  const needsThis = count(`\\bthis\\.${name}`) > 0 && !isGuarded(code, `this\\.${name}`)
  if (reads > 0 && !hasDefault && (!content.test(code) || isOnlyOnRecord || needsThis))
    throw new InvalidArgumentError(message, 'INVALID_JOB')
  // Where the code is unclear or out of sight, its behaviour decides: a fallback goes on to the record's value.
  if (reads === 0 && !content.test(code)) {
    report(context, 'misread', job.name, field)
    onContentRead(misread, () => report(context, 'content', job.name))
  } else if (!hasDefault && (count(`\\.${name}`) > 0 || count(`(?<![.\\w'"])${name}(?!\\s*:)`) > 1)) {
    if (onFieldRead(misread.value as object, field, () => report(context, 'content', field)))
      report(context, 'misread', field, field)
  }
  return message
}

/** Reports the next use of a field, and returns whether that is possible. */
function onFieldRead(document: object, field: string, listener: () => void): boolean {
  const property = Object.getOwnPropertyDescriptor(document, field)
  if (!property?.writable) return false
  const set = (value: unknown): unknown => {
    listener()
    Reflect.defineProperty(document, field, { ...property, value })
    return value
  }
  return Reflect.defineProperty(document, field, { get: () => set(property.value), set })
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

/** Reports a field of the document whose name the job or the record has too, so that no proxy sees the misread. */
export function checkShadowing(job: AnyJob, context: TaskContext, sample: InputRecord): void {
  const code = withoutLogging(codeOf(unwrap(job).map))
  const [read, field] = /\b(?:this(?=\.name)|doc(?!\.name))\.(name|text|source)\b/.exec(code) ?? []
  const [record] = parametersOf(code)
  if (field === undefined || (field !== 'name' && record !== 'doc') || code.includes('JSON.parse')) return
  if (sample.isCsv || !hasDocument(sample) || !Object.hasOwn(sample.value, field)) return
  const isMeaningless =
    field === 'name'
      ? record !== undefined && code.split(new RegExp(`\\b${record}\\b`)).length === 2
      : field === 'text'
        ? /\.(?:split|match)\(/.test(code)
        : sample.source === undefined && !/\.source\s*[?|]/.test(code)
  report(context, isMeaningless && !/\bvalue\b/.test(code) ? 'only shadowed' : 'shadowed', job.name, read)
}

/** Reports a `map` that calls `emit` without getting it, and catches the error. */
export function checkGlobalEmit(job: AnyJob, context: TaskContext): void {
  const code = codeOf(unwrap(job).map)
  const hasNoContext = /^[\w\s]*\((?:\w*|\{[^{}]*\})\)/.test(code) && !/\barguments\b/.test(code)
  if (hasNoContext && /\btry\b[\s\S]*[^.\w]emit\(/.test(code)) report(context, 'global emit', job.name)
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

/** Whether JSON contains null or an empty object, outside its strings. */
export function hasGap(json: Buffer): boolean {
  if (!json.includes('null') && !json.includes('{}')) return false
  return /null|\{\}/.test(json.toString().replace(/"(?:\\.|[^\\"])*"/g, ''))
}
