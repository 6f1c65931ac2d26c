/**
 * Reports an options object or a function that a public call has no parameter for, which JavaScript would drop silently.
 *
 * Invariants:
 * 1. What a call receives because it serves as a callback passes silently, as far as it can be recognized: an index and
 *    its collection, the name of a signal, an event, an error or a test's context.
 * 2. The rest causes a warning, because it may be harmless, as in `.then(close)`. A call is refused only if its caller
 *    would rely on a protection that it never got: a lock, a restriction of a deletion, or a unique index.
 * 3. A call without surplus arguments pays for one comparison.
 */

import { InvalidArgumentError } from './errors.js'
import { shareableNames } from './options/foreign-options.js'
import { isObject } from './options/option-kinds.js'
import { optionTable } from './options/options.js'
import { warnOnce } from './warn-once.js'

export type Method = (...args: unknown[]) => unknown
type Check = (args: ArrayLike<unknown>) => void

export const ignoredArgumentCode = 'QUORATE_IGNORED_ARGUMENT'

/** The methods that name a lock, each with the method of its result that takes it. */
const lockTakers = new Map([
  ['lock', 'run'],
  ['semaphore', 'run'],
  ['election', 'campaign'],
])

/** The methods that delete a range, each with the way to restrict the deletion. */
const deletions = new Map([
  ['clear', 'move it into the first argument'],
  ['destroy', 'call `clear` with it instead'],
])

/** The options that narrow a deletion, each with the options that would already do its work. */
const restrictions = new Map([
  ['fence', ['fence']],
  ['limit', ['limit']],
  ['gt', ['gt', 'gte']],
  ['gte', ['gt', 'gte']],
  ['lt', ['lt', 'lte']],
  ['lte', ['lt', 'lte']],
  ['prefix', ['prefix', 'gt', 'gte', 'lt', 'lte']],
])

/** Whether an option of this name certainly asks for a restriction. `names` are all the options of its object. */
function isRestriction(option: string, value: unknown, names: readonly string[]): boolean {
  // The `fence` of a lock's scope is a token, and the scope may be passed for its signal.
  if (option === 'fence') return isObject(value)
  if (option === 'limit') return Number.isFinite(value)
  // Among other settings, a `prefix` may be that of the view itself.
  if (option === 'prefix' && !names.every((name) => name in optionTable.clear)) return false
  return value !== undefined && value !== null && value !== ''
}

/** Returns advice if a surplus option is certainly meant to protect data. `first` is the call's first argument. */
function misplacedProtection(method: string, option: string, surplus: unknown, first: unknown): string | undefined {
  const { value } = Object.getOwnPropertyDescriptor(surplus, option)!
  if (option === 'unique' && value === true && /^with(Multi)?Index$/.test(method))
    return `call \`${method.replace('with', 'withUnique')}\` instead`
  const isMissing = restrictions.get(option)?.every((name) => Object(first)[name] === undefined)
  return isMissing && isRestriction(option, value, optionNamesOf(surplus)) ? deletions.get(method) : undefined
}

/** The first statement of a public function or constructor, which passes its `arguments`. */
export function checkSurplus(call: string, parameters: number, args: ArrayLike<unknown>): void {
  if (args.length > parameters) reportSurplus(call, parameters, args)
}

function reportSurplus(call: string, parameters: number, args: ArrayLike<unknown>): void {
  if (isIteration(args)) return
  for (let index = parameters; index < args.length; index++) {
    const isFunction = typeof args[index] === 'function'
    const names = optionNamesOf(args[index])
    if (!isFunction && names.length === 0) continue
    const method = call.split('.').at(-1)!
    const taker = lockTakers.get(method)
    // The `map` of a stream passes `{ signal }` to its callback.
    if (taker !== undefined && (isFunction || names.some((name) => name !== 'signal' && name in optionTable.run)))
      throw new InvalidArgumentError(
        `${method}() only names a lock, and cannot use ${isFunction ? 'the function' : 'the options'} in argument ${index + 1}: call \`${taker}\` on its result`,
      )
    for (const name of names) {
      const advice = misplacedProtection(method, name, args[index], args[0])
      if (advice !== undefined)
        throw new InvalidArgumentError(`${method}() cannot use \`${name}\` in argument ${index + 1}: ${advice}`)
    }
    return warnOfIgnored(call, index, args[index])
  }
}

export function warnOfIgnored(call: string, index: number, value: unknown): void {
  const what = typeof value === 'function' ? 'never calls the function' : 'ignores the options'
  warnOnce(
    ignoredArgumentCode,
    `${call}() ${what} in argument ${index + 1}: move that argument to where it belongs, or remove it. To use the call as a callback, wrap it in an arrow function`,
  )
}

/** Whether these are the item, the key and the collection that `map` and `forEach` pass. */
function isIteration({ length, 0: item, 1: key, 2: collection }: ArrayLike<unknown>): boolean {
  if (length !== 3 || typeof collection !== 'object' || collection === null) return false
  if (Symbol.iterator in collection) return true
  return typeof key === 'string' && key in collection && Reflect.get(collection, key) === item
}

/** An instance of a class counts as options only by the names that the package knows. No getter is called. */
function optionNamesOf(value: unknown): string[] {
  if (typeof value !== 'object' || Object.prototype.toString.call(value) !== '[object Object]') return []
  const prototype = Object.getPrototypeOf(value)
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null
  return Object.entries(Object.getOwnPropertyDescriptors(value))
    .filter(([, property]) => property.enumerable && (property.get ?? property.value) !== undefined)
    .flatMap(([name]) => (isPlain || shareableNames.has(name) ? [name] : []))
}

/**
 * Counts the parameters in a method's source, because `length` ends at the first one with a default. The count is
 * infinite with a rest parameter, and if an application's compiler has rewritten or hidden the parameters.
 */
function countParameters(method: Method): number {
  const source = String(method).replace(/\/\/.*|\/\*[\s\S]*?\*\/|'[^']*'|"[^"]*"/g, '')
  if (/^(async )?[\w$]+\s*=>|(?<![#.\w])arguments[.[]|\[native code\]/.test(source)) return Number.POSITIVE_INFINITY
  let [list, depth] = ['', 0]
  for (const character of source.slice(source.indexOf('(') + 1)) {
    if (depth === 0 && character === ')')
      return list.includes('...') ? Number.POSITIVE_INFINITY : list.split(',').filter((each) => each.trim()).length
    if (depth === 0) list += character
    if ('([{'.includes(character)) depth++
    else if (')]}'.includes(character)) depth--
  }
  return Number.POSITIVE_INFINITY
}

/** Returns the check for a method of a prototype. It counts the parameters only once it has to. */
export function surplusCheckOf(prototype: object, method: Method): Check {
  const call = `${prototype.constructor.name}.${method.name}`
  let [parameters, isCounted] = [method.length, false]
  return (args) => {
    if (args.length <= parameters) return
    if (!isCounted) [parameters, isCounted] = [countParameters(method), true]
    checkSurplus(call, parameters, args)
  }
}
