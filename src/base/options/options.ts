/**
 * Validates the names and types of a caller's options before the call does any work.
 *
 * Invariants:
 * 1. A name that no call of the package accepts is rejected. foreign-options.ts decides on a name of another call.
 * 2. An option whose value is undefined counts as omitted, unless it selects what a call deletes.
 * 3. The returned object reads like the caller's object, even after it is spread: inherited and computed options become
 *    own properties. It contains no foreign option, so none reaches an inner call that would honour it.
 * 4. Checking a plain object of the call's own options allocates no memory.
 */

import { InvalidArgumentError } from '../errors.js'
import { warnOnce } from '../warn-once.js'
import { type CallRules, callsWith, rulesOf, shareableNames } from './foreign-options.js'
import { describe, likelyName } from './messages.js'
import { isObject, isOfKind, type Kind, type PartialOptions, type Shape } from './option-kinds.js'
import { condition, levelOperation, operation, options as optionTable, parts } from './option-table.js'
import { type ForeignOption, isTokenOfScope, isUnfencedLockScope } from './refusals.js'

/** A shape that has a kind for every property of an options type. */
export type ShapeOf<Options> = { readonly [Name in keyof Options]-?: Kind }

/** Whether a name that is no option of the call is data, which the check passes over. */
type IsData = (name: string, options: object, shape: Shape) => boolean

const nothingIsData: IsData = () => false

const entryNames: ReadonlySet<string> = new Set(['key', 'value', 'version', 'revision', 'created', 'type', 'isLast'])

/** A field of an entry or event that the caller spread in. A `version` without its `key` was meant as a condition. */
const isEntryField: IsData = (name, input) =>
  entryNames.has(name) && ('key' in input || (name !== 'version' && name !== 'revision'))

/** Other packages add their own options in abstract-level, so only what looks like one of ours is checked. */
const isOfOtherPackage: IsData = (name, _options, shape) =>
  !shareableNames.has(name) && (entryNames.has(name) || likelyName(name, Object.keys(shape)) === undefined)

/** The default for calls without options. It avoids both an allocation and the validation. */
export const noOptions: Readonly<Record<string, never>> = Object.freeze({})

/**
 * Validates the options of a frequent call, which must have no nested options. `subject` is what the call acts on: its
 * keys or operations, or the object whose method it is. Throws InvalidArgumentError.
 */
export function checkOptions<Options extends object>(
  shape: ShapeOf<NoInfer<Options>>,
  options: Options,
  subject?: unknown,
): Options {
  if (options === noOptions) return options
  const hasOnlyOwn = checkNames(shape as Shape, options, '', nothingIsData, subject)
  const prototype = Object.getPrototypeOf(options)
  return hasOnlyOwn && (prototype === Object.prototype || prototype === null)
    ? options
    : (copyOptions(shape as Shape, options, '') as Options)
}

/**
 * Validates the options of an infrequent call, including nested options, and returns a copy. Throws
 * InvalidArgumentError, also when a required option is missing.
 */
export function takeOptions<Options extends object>(
  shape: ShapeOf<NoInfer<Options>>,
  options: Options,
  subject?: unknown,
): Options {
  checkNames(shape as Shape, options, '', nothingIsData, subject)
  return copyOptions(shape as Shape, options, '') as Options
}

/**
 * Checks the range of a `clear`, in which a misspelt variable would delete too much. An undefined selector is refused if
 * it is the only bound, or if the call would reach an end of the store or both ends of a view. Otherwise it may mean an
 * open end, and causes a warning. It needs the caller's own object, because a copy has no such options.
 */
export function checkSelectors(options: object, scope: 'store' | 'view' | 'level'): void {
  for (const name of ['key', 'keys'])
    if (name in options && Reflect.get(options, name) === undefined)
      throw new InvalidArgumentError(`\`${name}\` is not an option of clear(): use \`delete\` or \`batch\``)
  const named = ['gt', 'gte', 'lt', 'lte', 'prefix'].filter((name) => name in options)
  const unset = named.filter((name) => Reflect.get(options, name) === undefined)
  if (unset.length === 0) return
  const bounds = named.filter((name) => name !== 'prefix')
  const problem = `\`${unset[0]}\` is undefined, so clear() could delete more than you intend: pass a value, or leave the option out`
  // An empty prefix or lower bound excludes no key.
  const has = (name: string) => (Reflect.get(options, name) ?? '').length !== 0
  const [hasStart, hasEnd] = [['prefix', 'gt', 'gte'].some(has), ['prefix', 'lt', 'lte'].some(has)]
  const isConfined = scope === 'store' ? hasStart && hasEnd : hasStart || hasEnd
  // abstract-level takes an undefined bound for the key "undefined", so it is never an open end.
  if (scope === 'level' || !isConfined || (bounds.length === 1 && unset.includes(bounds[0]!)))
    throw new InvalidArgumentError(problem)
  warnOnce('QUORATE_OPTION', problem)
}

/** Validates an object that belongs to a single call, and rejects every unknown name. Throws InvalidArgumentError. */
export function checkPart<Part extends object>(shape: ShapeOf<NoInfer<Part>>, part: Part, label: string): void {
  checkNames(shape as Shape, part, label, nothingIsData)
}

/** Like `checkPart`, but also rejects a part that lacks a required field. */
export function checkCompletePart(shape: Shape, part: object, name: string): void {
  copyNested(shape, part, name)
}

/**
 * Validates an operation of a transaction, tolerating an entry or harmless options that the caller spread into it.
 * Throws InvalidArgumentError.
 */
export function checkOperation(input: object): void {
  checkNames(operation, input, 'an operation', isEntryField, input)
}

/**
 * Extracts the store's options from those passed to the abstract-level interface. Other packages add their own options
 * there, so an unknown name is rejected only if it looks like a misspelling of one of ours. Throws
 * InvalidArgumentError.
 */
export function pickOptions<Options extends object>(
  shape: ShapeOf<Options>,
  options: object,
  subject?: unknown,
): Options {
  checkNames(shape as Shape, options, '', isOfOtherPackage, subject)
  return copyOptions(shape as Shape, options, '') as Options
}

/** Validates an operation of an abstract-level batch, treating unknown names as `pickOptions` does. */
export function checkLevelOperation(input: object, key: Uint8Array): void {
  checkNames(levelOperation, input, 'an operation', isOfOtherPackage, key)
}

/**
 * Validates a condition of a transaction, tolerating an entry that the caller spread into it. Throws
 * InvalidArgumentError.
 */
export function checkCondition(input: object): void {
  checkNames(condition, input, 'a condition', isEntryField)
}

/** Throws InvalidArgumentError if an argument is not of the expected kind. */
export function checkArgument(name: string, value: unknown, kind: Kind): void {
  if (!isOfKind(value, kind)) throw wrongKindError(name, kind, value)
}

function wrongKindError(name: string, { expected }: Kind, value: unknown): InvalidArgumentError {
  return new InvalidArgumentError(`Expected \`${name}\` to be ${expected}, got ${describe(value)}`)
}

/**
 * Returns whether the object has only names of the shape. `where` names the object in error messages. It is empty for
 * the top-level options of a call.
 */
function checkNames(shape: Shape, options: object, where: string, isData: IsData, subject?: unknown): boolean {
  if (!isObject(options)) throw noObjectError(options, where)
  let hasOnlyOwn = true
  for (const name in options) {
    const value = (options as Record<string, unknown>)[name]
    if (value === undefined) continue
    const kind = shape[name]
    if (kind === undefined) {
      hasOnlyOwn = false
      if (!isData(name, options, shape) && !isInheritedFromClass(options, name))
        checkForeign(shape, { name, value, options: options as ForeignOption['options'], subject }, where)
    } else if (!isOfKind(value, kind)) throw wrongKindError(name, kind, value)
  }
  return hasOnlyOwn
}

function noObjectError(options: unknown, where: string): InvalidArgumentError {
  return new InvalidArgumentError(
    `Expected ${where === '' ? 'the options' : where} to be an object of named options, got ${describe(options)}`,
  )
}

/** These have no enumerable names, so they would pass for empty options, as in `view.clear(new Set(keys))`. */
function isOtherValue(options: object): boolean {
  return /^\[object (?:\w*Array|\w*Map|\w*Set|Date|RegExp|Promise|AbortSignal|String|Number|\w*Generator|.* Iterator)\]$/.test(
    Object.prototype.toString.call(options),
  )
}

/**
 * Whether a name is inherited from a class or from `Object.prototype`, which some libraries extend. The caller did not
 * intend such a name as an option.
 */
function isInheritedFromClass(options: object, name: string): boolean {
  let owner: object | null = options
  while (owner !== null && !Object.hasOwn(owner, name)) owner = Object.getPrototypeOf(owner)
  return owner !== null && owner !== options && Object.hasOwn(owner, 'constructor')
}

/** Throws unless the call may ignore an option that it does not have. */
function checkForeign(shape: Shape, option: ForeignOption, where: string): void {
  if ('fence' in shape && isUnfencedLockScope(option))
    throw new InvalidArgumentError("A lock's scope does not fence a write: pass its `guard` as `fence`")
  if (isTokenOfScope(option)) return
  const rules = rulesOf(shape)
  if (rules === undefined || !shareableNames.has(option.name)) throw unknownOptionError(shape, option.name, where)
  const refusal = rules.refuses[option.name]
  if (refusal !== undefined && !refusal.unless?.(option)) throw refusedOptionError(rules, option.name, refusal.advice)
}

function refusedOptionError({ calls }: CallRules, name: string, advice = placeOf(name)): InvalidArgumentError {
  return new InvalidArgumentError(`\`${name}\` is not an option of ${listed(calls)}: ${advice ?? 'remove it'}`)
}

function unknownOptionError(shape: Shape, name: string, where: string): InvalidArgumentError {
  const likely = likelyName(name, Object.keys(shape)) ?? nestedPathOf(shape, name)
  const hint = likely === undefined ? placeOf(name) : `did you mean \`${likely}\`?`
  return new InvalidArgumentError(
    `Unknown option \`${name}\`${where === '' ? '' : ` in ${where}`}${hint === undefined ? '' : `: ${hint}`}`,
  )
}

function placeOf(name: string): string | undefined {
  const calls = callsWith(name).slice(0, 4)
  return calls.length === 0 ? undefined : `it belongs to ${listed(calls)}`
}

function listed(calls: readonly string[]): string {
  return calls.length === 1 ? calls[0]! : `${calls.slice(0, -1).join(', ')} or ${calls.at(-1)}`
}

/** The path of a nested option that the caller passed one level too high. */
function nestedPathOf(shape: Shape, name: string): string | undefined {
  for (const [outer, { nestedShape: inner }] of Object.entries(shape)) {
    const likely = inner && likelyName(name, Object.keys(inner))
    if (likely !== undefined) return `${outer}.${likely}`
  }
  return undefined
}

/** Returns the options with a default in place of each one that is omitted or undefined. */
export function withDefaults<Options extends object>(
  defaults: Options,
  options: PartialOptions<NoInfer<Options>> = {},
): Options {
  return { ...defaults, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) }
}

/** Copies the options that a shape defines, reading each of them once. */
function copyOptions(shape: Shape, options: object, where: string): object {
  if (Object.getPrototypeOf(options) !== Object.prototype && isOtherValue(options))
    throw noObjectError(options, where && `\`${where.slice(0, -1)}\``)
  const copy: Record<string, unknown> = {}
  for (const [name, kind] of Object.entries(shape)) {
    const value = (options as Record<string, unknown>)[name]
    if (value === undefined && kind.isRequired !== true) continue
    // Check again, because getters of a class are not enumerable and `checkNames` has not seen them.
    if (!isOfKind(value, kind)) throw wrongKindError(where + name, kind, value)
    copy[name] = kind.nestedShape !== undefined && isObject(value) ? copyNested(kind.nestedShape, value, name) : value
  }
  return copy
}

function copyNested(shape: Shape, options: object, name: string): object {
  checkNames(shape, options, `\`${name}\``, nothingIsData)
  return copyOptions(shape, options, `${name}.`)
}

/** `partTable` holds the shapes to pass to `checkPart`. */
export { optionTable, parts as partTable }

/** Throws InvalidArgumentError unless the timeout is a non-negative number. */
export function checkTimeout(name: string, timeoutMs: number): void {
  if (!(typeof timeoutMs === 'number' && timeoutMs >= 0))
    throw new InvalidArgumentError(`Expected \`${name}\` to be a number of at least 0, got ${describe(timeoutMs)}`)
}
