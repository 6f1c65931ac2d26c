/**
 * Detects mistakes in a job that JavaScript turns into `undefined`, `null` or `{}`, so that the job would succeed and
 * replace good data. Most are habits from MongoDB and CouchDB.
 *
 * Invariant: a check fails only code that cannot do what it says. An empty result alone is no mistake.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { type Finding, keyListMistake, report } from './column-findings.js'
import type { AnyJob, InputRecord, TaskContext } from './job.js'
import { sidesOf } from './join.js'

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
  const message = Object.hasOwn(misread.value as object, field)
    ? `"${field}" is a field of the record's value: ${advice}, and read it from value`
    : `"${field}" is the record's ${counterparts[field]}: ${advice}`
  const code = String(sidesOf(job) ?? unwrap(job).map)
  const name = `${field.replace(/\W/g, '.')}(?![\\w$])`
  const count = (pattern: string): number => code.match(new RegExp(pattern, 'g'))?.length ?? 0
  const hasDefault = count(`${name}\\s*(?:(?:\\?\\?|\\|\\|)?=[^=]|(?:\\?\\?|\\|\\|)\\s*[a-zA-Z_$]|\\?\\s)`) > 0
  const reads = count(`[.{,'"]\\s*${name}`)
  const [record = 'this'] = parametersOf(code)
  // The parameter itself is the only use of the record as a whole.
  const isOnlyOnRecord = count(`\\b(?:${record}|this)\\.${name}`) === reads && count(`\\b${record}\\b(?!\\.)`) === 1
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
  const code = String(unwrap(job).map)
  if (content.test(code) || !hasDocument(sample)) return
  const [record = 'this'] = parametersOf(code)
  const either = `\\b(?:${record}|this)\\b`
  const inspection = `(?:(?:['"]|\\bfor\\s*\\([\\w\\s]+)\\s*\\bin\\s+|(?:Object\\.(?:keys|values|entries|hasOwn)|hasOwnProperty\\.call)\\()${either}(?=\\s*(?:[),&|]|\\?\\s))|${either}\\.hasOwnProperty`
  const body = code.slice(code.indexOf(')')).replace(/\/\*[\s\S]*?\*\/|(?<!:)\/\/.*/g, '')
  const rest = body.replace(new RegExp(inspection, 'g'), '')
  const testsField = Object.keys(sample.value).some((name) => !(name in sample) && body.split(/['"]/).includes(name))
  const isPassedOn = new RegExp(`${either}(?![.[])`).test(rest)
  const isOnlyLogged = /\bconsole\./.test(body) && !testsField
  if (rest === body || isPassedOn || isOnlyLogged || /['"](?:source|key|offset)['"]/.test(body)) return
  throw new InvalidArgumentError(`map looks on the record for a field of the record's value: ${advice}`, 'INVALID_JOB')
}

/** Returns the names of a function's parameters, up to the first one that is not a plain name. */
export function parametersOf(code: string): string[] {
  return /^[\w\s]*\(((?:\s*\w+\s*,)*(?:\s*\w+\s*[)=])?)/.exec(code)?.[1]?.match(/\w+/g) ?? []
}

/** A function that gets the third argument of `reduce`. */
export interface Receiver {
  readonly code: string
  /** The source without the mentions that only pass the argument to other receivers. */
  readonly unfollowed: string
}

/** How to call a job's `reduce`. */
interface ReduceCall<Context> {
  /** The third argument. */
  readonly context: Context
  /** Converts or checks the values of a key. */
  readonly prepare?: ((values: Iterable<unknown>) => Iterable<unknown>) | undefined
}

/**
 * In CouchDB, the third argument of `reduce` says whether the values are partial results, which they are only with
 * `combine`. A context would always count as true.
 */
export function reduceCallOf<Context extends TaskContext>(
  job: AnyJob,
  context: Context,
  receivers: readonly Receiver[],
): ReduceCall<Context> {
  const own = String(unwrap(job).reduce)
  const code = receivers.find((each) => habitsOf(each.code).isFlag)?.code ?? own
  const prepare = needsArray(own) || needsArray(code) ? Array.from : undefined
  const { isFlag, isList, hasKeys, mayNeedList } = habitsOf(code)
  if (!isFlag && isList && hasKeys) report(context, 'key list', job.name)
  if (!isFlag) return { context, prepare }
  const isAlsoContext =
    code !== own && receivers.some((each) => !habitsOf(each.code).isFlag && mayUse(each.unfollowed, context))
  if (job.combine === undefined && !mayNeedList && !isAlsoContext) return { context: false as never, prepare }
  report(context, 'rereduce', job.name)
  const mistake = isList ? keyListMistake : yieldsCount.test(code) ? trueFlagMistake : undefined
  return { context, prepare: mistake && job.combine === undefined ? requireOnes(mistake) : prepare }
}

const trueFlagMistake = 'reduce takes its context for `rereduce`, and so never counts: remove the flag, or pass false'

/** Matches a length that is the result in one branch. Other branches may agree, which only deserves a warning. */
const yieldsCount = /(?:\breturn|[?:](?<![{,]\s*\w+:))\s*(?:[\w.[\]]|\([^()]*\))+\.length\s*(?:[;:})\n]|$)/

/** Whether a function mentions its third argument, by name or by position, or a member of the context. */
function mayUse(code: string, context: object): boolean {
  const [, , third] = parametersOf(code)
  if (third !== undefined) return code.split(new RegExp(`\\b${third}\\b`)).length > 2
  return new RegExp(`\\[2\\]|\\.at\\(|,[^,]*,[^,]*\\]\\s*=[^=]|[.{,]\\s*(?:${Object.keys(context).join('|')})\\b`).test(
    code,
  )
}

/** Whether a function only tests its third parameter, and whether it takes its first for a list of keys. */
function habitsOf(code: string): Record<'isFlag' | 'isList' | 'hasKeys' | 'mayNeedList', boolean> {
  const [first, , third] = parametersOf(code)
  const body = code.slice(code.indexOf(')') + 1)
  const rest = third
    ? body.replace(
        new RegExp(
          `\\bif\\s*\\(${third === 'rereduce' ? '!?' : ''}${third}\\)|(?<!\\bin\\s+)\\b${third}\\s*(?:\\?(?![.?])|&&|[=!]==?)`,
          'g',
        ),
        '',
      )
    : body
  // Under any other name, every further mention may be a use of the context.
  const use =
    third === 'rereduce' ? /\brereduce\??\.\w|\}\s*=\s*rereduce/ : new RegExp(`\\b(?:${third}|arguments|throw)\\b`)
  const isFlag = (rest !== body || (third === 'rereduce' && body.includes(third))) && !use.test(rest)
  const mentionsKey = (suffix: string) => new RegExp(`(?<![.\\w])${first}\\b${suffix}`).test(body)
  const isList = mentionsKey('(?:\\.length|\\[\\w+\\]\\[)') && !mentionsKey('\\s*=[^=]')
  // The branch for false may need a list of keys, also in a helper that gets the flag.
  const mayNeedList = isList || (first === 'keys' && mentionsKey('[.[]')) || (rest === body && mentionsKey(''))
  return { isFlag, isList, hasKeys: first === 'keys', mayNeedList }
}

const countsOne = (value: unknown): boolean =>
  typeof value === 'object' && value !== null ? Object.values(value).some(countsOne) : Number(value) === 1

/** `rereduce ? sum(values) : keys.length` always takes the sum, which is the count only for values like 1 or `{ n: 1 }`. */
const requireOnes =
  (mistake: string) =>
  (values: Iterable<unknown>): unknown[] => {
    const all = [...values]
    if (!all.every(countsOne)) throw new InvalidArgumentError(mistake, 'INVALID_JOB')
    return all
  }

/** Whether `reduce` tests if its values are like an array, or copies their properties. That needs a real array. */
function needsArray(code: string): boolean {
  const [, values] = parametersOf(code)
  if (values === undefined || new RegExp(`\\b${values}\\.next\\b`).test(code)) return false
  const member = `\\b${values}\\.(?:length|map|slice|forEach|reduce|filter)\\b`
  const tests = [
    `${member}\\s*(?:[=!]==?\\s*(?:undefined|null|void)|\\?[^.?])`,
    `(?:typeof\\s+|!)${member}`,
    `['"]length['"]\\s*in ${values}\\b`,
    `(?:isArray\\w*|structuredClone|Object\\.(?:keys|values|entries))\\(${values}\\)`,
  ]
  return new RegExp(tests.join('|')).test(code)
}

/** Throws if `map` has returned a pair or a list of pairs, and has no parameter through which it could emit them. */
export function checkMapResult(job: AnyJob, result: unknown): void {
  const { map } = unwrap(job)
  if (map.length !== 1 || typeof result !== 'object' || result === null) return
  const isPair = (item: unknown) =>
    Array.isArray(item) ? item.length === 2 : Object.keys(item ?? 0).join() === 'key,value'
  const hasPairs = isPair(result) || (Array.isArray(result) && isPair(result[0]))
  if (hasPairs && !/emit|arguments|\.\.\.\w+\)|native code/.test(String(map)))
    throw new InvalidArgumentError(
      'the result of map is ignored: write map(record, { emit }), and call emit',
      'INVALID_JOB',
    )
}

/** Call it if `reduce` has had keys, and no output. Reports if its code could never have any. */
export function checkSilentReduce(job: AnyJob, context: TaskContext): void {
  const code = String(unwrap(job).reduce)
  const isBlockWithoutContext = /^[\w\s$]*\([\w\s$]*(?:,[\w\s$]*)?\)\s*(?:=>\s*)?\{/.test(code)
  if (isBlockWithoutContext && !/\b(?:arguments|native code)\b/.test(code) && !/\breturn\b/.test(ownStatementsOf(code)))
    report(context, 'no return', job.name)
}

/** Returns a function's body without the bodies of the functions in it. Braces in a string keep it whole. */
function ownStatementsOf(code: string): string {
  let body = code.slice(code.indexOf('{') + 1, -1)
  for (let before = ''; before !== body; ) {
    before = body
    body = body.replace(/(=>|\bfunction[\w\s]*\([^()]*\))?\s*\{([^{}]*)\}/g, (_, head, inner) =>
      head ? '' : ` ${inner} `,
    )
  }
  return /[{}]/.test(body) ? code : body
}

/** If `map` relies on the `_id` of values, returns a function that reports whether a record's value has one. */
export function idObserverOf(job: AnyJob, context: TaskContext): ((record: InputRecord) => void) | undefined {
  if (!/(?<!(?:\?\?|\|\|)\s*(?:\w+\.)?)\bvalue\._id\b(?!\s*(?:\?[^.]|\|\||=[^=]))/.test(String(unwrap(job).map)))
    return undefined
  const reported = new Set<Finding>()
  return ({ value }) => {
    const finding = '_id' in Object(value) ? 'has id' : 'no id'
    if (!reported.has(finding)) report(context, finding, job.name)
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
