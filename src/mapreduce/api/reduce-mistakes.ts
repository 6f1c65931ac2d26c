/**
 * Adapts the call of a `reduce` in the style of MongoDB or CouchDB, and detects the mistakes that remain.
 *
 * Invariant: a check fails only code that cannot do what it says. If in doubt, it warns.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { keyListMistake, report } from './column-findings.js'
import type { AnyJob, TaskContext } from './job.js'
import { joinFunctionOf } from './join.js'
import { unwrap } from './mistakes.js'
import { aliasesOf, codeOf, parametersOf, restParameterOf, withoutLogging } from './source-text.js'

/** A function that gets the third argument of `reduce`. */
export interface Receiver {
  readonly code: string
  /** The source without the mentions that only pass the argument to other receivers. */
  readonly unfollowed: string
  /** Whether it may return without calling one of the other receivers. */
  readonly isBranching: boolean
}

/** How to call a job's `reduce`. */
interface ReduceCall<Context> {
  /** Returns the third argument for the prepared values of a key. */
  readonly argumentFor: (values: Iterable<unknown>) => Context
  /** Converts or checks the values of a key. */
  readonly prepare?: ((values: Iterable<unknown>) => Iterable<unknown>) | undefined
}

/**
 * In CouchDB, the third argument of `reduce` says whether the values are partial results, which they are with
 * `combine`, or if `map` emits them in that form. A context would always count as true.
 */
export function reduceCallOf<Context extends TaskContext>(
  job: AnyJob,
  context: Context,
  receivers: readonly Receiver[],
): ReduceCall<Context> {
  const own = codeOf(unwrap(job).reduce)
  const code = receivers.find((each) => habitsOf(each.code).isFlag && habitsOf(each.unfollowed).isFlag)?.code ?? own
  const prepare = needsArray(own) || needsArray(code) ? Array.from : undefined
  const { isFlag, isList, hasKeys, mayNeedList } = habitsOf(code)
  const lacksKey = /^(?:[\w\s]*\(values\)|values\s*=>)[\s\S]*\bvalues\.length/.test(own)
  const isSumOfList = unwrap(job).reduce.length === 1 && /^_?sum$/.test(unwrap(job).reduce.name)
  if (lacksKey || isSumOfList || (!isFlag && isList && hasKeys)) report(context, 'key list', job.name)
  if (readsKeyPart(unwrap(job))) report(context, 'key part', job.name)
  if (!isFlag && job.combine !== undefined) checkCombinedCount(job, context)
  if (!isFlag) return { argumentFor: () => context, prepare }
  const isAlsoContext = receivers.some((each) => !habitsOf(each.code).isFlag && mayUse(each.unfollowed, context))
  const isFalse = job.combine === undefined && !mayNeedList && !isAlsoContext
  const fields = isFalse ? fieldsOfPartialResults(code) : []
  report(context, 'rereduce', job.name, fields.length > 0 ? 'true only for partial results' : `always ${!isFalse}`)
  if (fields.length > 0) return { argumentFor: ([first]) => hasExactly(first, fields) as never, prepare: Array.from }
  // A wrapper may choose another function, and the code may tell a context from `true`.
  const [, , flag] = parametersOf(code)
  const strictTest = new RegExp(`[=!]==?\\s*(?:true|!0)|\\btypeof ${flag}\\b|\\)[^]*\\b${flag}\\s*=[^=>]`)
  const maySkipSum = strictTest.test(code) || receivers.some((each) => each.code !== code && each.isBranching)
  if (isFalse) return { argumentFor: () => false as never, prepare: (!maySkipSum && ambiguityCheckOf(code)) || prepare }
  const mistake = isList ? keyListMistake : yieldsCount.test(code) && !maySkipSum ? trueFlagMistake : undefined
  return {
    argumentFor: () => context,
    prepare: mistake && job.combine === undefined ? requireEach(countsOne, mistake) : prepare,
  }
}

/** Whether `reduce` takes a key for the object or the array that `map` has turned into JSON. */
function readsKeyPart({ map, reduce, keys }: AnyJob): boolean {
  const code = withoutLogging(codeOf(reduce))
  const [key] = parametersOf(code)
  if (keys === 'bytes' || !/\bemit\(\s*JSON\.stringify\(/.test(codeOf(map)) || /parse|typeof/i.test(code)) return false
  const body = code.slice(code.indexOf(')') + 1)
  // Any other mention may declare or assign a variable of the same name.
  if (new RegExp(`(?<![.\\w]|\\bemit\\()${key}\\b(?![.[])`).test(body)) return false
  const parts = body.matchAll(new RegExp(`(?<![.\\w])${key}(?:\\.(\\w+)\\b|\\[\\d\\])(?!\\s*[=!?|])`, 'g'))
  return [...parts].some(([, name]) => name === undefined || !(name in String.prototype))
}

/** Reports if the number of values is a result or a divisor, rather than the bound of a loop. */
function checkCombinedCount(job: AnyJob, context: TaskContext): void {
  const code = withoutLogging(codeOf(unwrap(job).reduce))
  const [, values] = parametersOf(code)
  const count = `(?:=>|\\breturn|\\b(?:count|n):|/)\\s*(?:${values}|(\\[\\.{3}${values}\\]))\\.length\\s*(?:[;,})\\n]|$)`
  const [found, copy] = new RegExp(count).exec(code) ?? []
  if (found === undefined || new RegExp(`\\b${values}\\s*=[^=]`).test(code)) return
  // Programs for 0.3.0 can count only a copy, and are right as long as nothing is combined.
  report(context, copy === undefined ? 'combined count' : 'counted copy', job.name)
}

/**
 * Numbers may be items to count or counts to add, and arrays may be items to list or lists to join. Tables of numbers
 * are alike. The code is the same for both meanings, so a guess would give one of them a wrong result.
 */
function ambiguityCheckOf(code: string): ReduceCall<never>['prepare'] {
  const mistake = 'the values fit both branches of `rereduce`: remove the flag, and keep the branch that you mean'
  if (yieldsCount.test(code)) return requireEach((value) => typeof value !== 'number' || value === 1, mistake)
  const [whenTrue, otherwise] = branchesOf(code)
  const onlyIfTrue = (pattern: RegExp): boolean => pattern.test(whenTrue) && !pattern.test(otherwise)
  if (onlyIfTrue(/\.(?:flat|flatten|flatMap|concat)\b|\[1\]/))
    return requireEach((value) => !Array.isArray(value), mistake)
  if (!onlyIfTrue(/\w in \w|\bObject\.(?:keys|entries)\(/)) return undefined
  return requireEach((value) => value !== Object(value) || !Object.values(value!).every(Number.isFinite), mistake)
}

/** Separates the branches for a true flag from the remaining code, if they come first. */
function branchesOf(code: string): [whenTrue: string, otherwise: string] {
  const [, , flag] = parametersOf(code)
  const block = '\\{(?:[^{}]|\\{(?:[^{}]|\\{[^{}]*\\})*\\})*\\}'
  const branch = new RegExp(
    `\\bif\\s*\\(${flag}\\)\\s*(?:${block}|(?:${block}|[^{};\\n])*)|(?<![!\\w])${flag}\\s*\\?(?:${block}|[^{}:])*`,
    'g',
  )
  return [code.match(branch)?.join() ?? '', code.replace(branch, '')]
}

/** Returns the fields that only the branch for true reads. */
function fieldsOfPartialResults(code: string): string[] {
  const fieldsIn = (text: string): string[] => text.match(/(?<=[\w\]]\.)(?!length\b)[a-z]\w*\b(?![(.])/gi) ?? []
  const [whenTrue, otherwise] = branchesOf(code)
  return fieldsIn(whenTrue).filter((name) => !fieldsIn(otherwise).includes(name))
}

function hasExactly(value: unknown, fields: readonly string[]): boolean {
  const names = typeof value === 'object' ? Object.keys(value ?? {}) : []
  return names.length === new Set(fields).size && names.every((name) => fields.includes(name))
}

/** Returns the job's `combine`. If that is a `reduce`, as in MongoDB and CouchDB, its first call fails. */
export function checkedCombineOf(job: AnyJob): AnyJob['combine'] {
  const { combine, reduce } = unwrap(job)
  // `Math.max` would take the key for a third number.
  if (combine !== undefined && Reflect.get(Math, combine.name) === combine)
    return (left, right) => Reflect.apply(combine, undefined, [left, right])
  const isReduce = (combine as unknown) === reduce || /^keys?,val(?:ue)?s\b/.test(parametersOf(codeOf(combine)).join())
  if (job.combine === undefined || !isReduce || combine!.length < 2) return job.combine
  return () => {
    throw new InvalidArgumentError(
      'combine gets two values, and no key: write combine(a, b), or remove it',
      'INVALID_JOB',
    )
  }
}

const trueFlagMistake = 'reduce takes its context for `rereduce`, and so never counts: remove the flag, or pass false'

/** Matches a length that is the result in one branch. Other branches may agree, which only deserves a warning. */
const yieldsCount = /(?:\breturn|[?:](?<![{,]\s*\w+:))\s*(?:[\w.[\]]|\([^()]*\))+\.length\s*(?:[;:})\n]|$)/

/** Whether a function mentions its third argument, by name, by position or among all, or a member of the context. */
function mayUse(code: string, context: object): boolean {
  const [, , third] = parametersOf(code)
  if (third !== undefined) return code.split(new RegExp(`\\b${third}\\b`)).length > 2
  const rest = restParameterOf(code)
  if (rest !== undefined && code.split(new RegExp(`(?<![\\w$]\\.?)${rest}\\b(?!\\[[01]\\]|\\.length)`)).length > 2)
    return true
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
  const defaultsToTrue = new RegExp(`^[^)]*\\b${third}\\s*=\\s*(?:true|!0)`).test(code)
  const isOnlyGuard = /^\s*(?:=>)?\s*\{\s*return[^;\n]*;?\s*\}$/.test(rest) && /^\W*if\b/.test(body)
  const isFlag =
    !defaultsToTrue &&
    !isOnlyGuard &&
    (rest !== body || (third === 'rereduce' && body.includes(third))) &&
    !use.test(rest)
  const mentionsKey = (suffix: string) => new RegExp(`(?<![.\\w])${first}\\b${suffix}`).test(withoutLogging(body))
  const acceptsOneKey =
    mentionsKey('\\s*=[^=]') || body.includes(`isArray(${first})`) || body.includes(`typeof ${first}`)
  // A test for emptiness has the same result for a key as for a list.
  const length = `(?<!(?:!|if\\s*\\()${first})\\??\\.length(?!\\s*(?:[=!]==?|>)\\s*0)`
  const isList = mentionsKey(`(?:${length}|\\[\\w+\\]\\[|(?<=(?:\\bsize\\(|\\]\\s*of )${first}))`) && !acceptsOneKey
  // The branch for false may need a list of keys, also in a helper that gets the flag.
  const mayNeedList =
    isList ||
    (first === 'keys' && mentionsKey('(?:[.[]|(?<=(?::|return)\\s*[\\w.]+\\(keys))')) ||
    mentionsKey(`(?<=\\?[^{}:;]*:\\s*\\w+\\(${first})\\)`) ||
    (rest === body && mentionsKey(''))
  return { isFlag, isList, hasKeys: first === 'keys', mayNeedList }
}

/** A sum is the count only for values like 1 or `{ n: 1 }`. */
const countsOne = (value: unknown): boolean =>
  typeof value === 'object' && value !== null ? Object.values(value).some(countsOne) : Number(value) === 1

const requireEach =
  (isAllowed: (value: unknown) => boolean, mistake: string) =>
  (values: Iterable<unknown>): unknown[] => {
    const all = [...values]
    if (!all.every(isAllowed)) throw new InvalidArgumentError(mistake, 'INVALID_JOB')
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

/** Call it if `reduce` has had keys, and no output. Reports if its code could never have any. */
export function checkSilentReduce(job: AnyJob, context: TaskContext): void {
  const code = codeOf(joinFunctionOf(job) ?? unwrap(job).reduce)
  const [head, third] =
    /^[\w\s$]*\([\w\s$]*(?:,[\w\s$]*(?:,\s*(?:(\w+)|\{[\w\s,:]*\})\s*)?)?\)\s*(?:=>\s*)?(?=\{)/.exec(code) ?? []
  if (head === undefined) return
  const body = code.slice(head.length)
  if (new RegExp(`\\b(?:${aliasesOf(head, 'emit').join('|')}|arguments|native code)\\b`).test(body)) return
  const passesContext = third !== undefined && !habitsOf(code).isFlag && new RegExp(`\\b${third}\\b(?!\\.)`).test(body)
  // A function that ends by throwing is a validation, which needs no result.
  if (!passesContext && !/\breturn\b|\bthrow\b[^;\n]*[;\s]*$/.test(ownStatementsOf(body)))
    report(context, 'no return', job.name)
}

/** Returns a function's body without the bodies of the functions in it. Braces in a string keep it whole. */
function ownStatementsOf(code: string): string {
  let body = code.slice(code.indexOf('{') + 1, -1)
  for (let before = ''; before !== body;) {
    before = body
    body = body.replace(/(=>|\bfunction[\w\s]*\([^()]*\))?\s*\{([^{}]*)\}/g, (_, head, inner) =>
      head ? '' : ` ${inner} `,
    )
  }
  return /[{}]/.test(body) ? code : body
}
