/**
 * Validates a caller's options and arguments before the call does any work. Each layer declares the shapes of its own
 * calls (option-kinds.ts).
 *
 * Invariants:
 * 1. A name that the call lacks is refused, whatever its value. So are options or a function for which the call has no
 *    parameter.
 * 2. An option whose value is undefined counts as omitted, unless its kind is `defined`.
 * 3. The returned object reads like the caller's object, even after it is spread: inherited and computed options become
 *    own properties.
 * 4. Checking a plain object of the call's own options allocates no memory.
 */

import { types } from 'node:util'
import { InvalidArgumentError } from '../errors.js'
import { describe, likelyName } from './messages.js'
import { isObject, isOfKind, type Kind, type PartialOptions, type Shape } from './option-kinds.js'

/** A shape that has a kind for every property of an options type. */
export type ShapeOf<Options> = { readonly [Name in keyof Options]-?: Kind }

/** Whether a name that the shape lacks is an option of another package, which the check passes over. */
export type IsForeign = (name: string, value: unknown, shape: Shape) => boolean

/** An error lists the options of a call only up to this number. */
const maxListedOptions = 14

/** What a call without options gets. It avoids both an allocation and the validation. */
export const noOptions: Readonly<Record<string, never>> = Object.freeze({})

/** Validates the options of a frequent call, which must have no nested options. Throws InvalidArgumentError. */
export function checkOptions<Options extends object>(
  shape: ShapeOf<NoInfer<Options>>,
  options: Options | undefined,
): Options {
  if (options === undefined || options === noOptions) return noOptions as Options
  const hasOnlyOwn = checkNames(shape as Shape, options, '')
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
  options: Options = noOptions as Options,
  isForeign?: IsForeign,
): Options {
  checkNames(shape as Shape, options, '', isForeign)
  return copyOptions(shape as Shape, options, '') as Options
}

/** Validates a part of an argument, such as an operation. `label` names it in errors. Throws InvalidArgumentError. */
export function checkPart<Part extends object>(
  shape: ShapeOf<NoInfer<Part>>,
  part: Part,
  label: string,
  isForeign?: IsForeign,
): void {
  checkNames(shape as Shape, part, label, isForeign)
}

/** Like `checkPart`, but also rejects a part that lacks a required field. */
export function checkCompletePart(shape: Shape, part: object, name: string): void {
  copyNested(shape, part, name)
}

/** Throws InvalidArgumentError if an argument is not of the expected kind. */
export function checkArgument(name: string, value: unknown, kind: Kind): void {
  if (!isOfKind(value, kind)) throw wrongKindError(name, kind, value)
}

/**
 * Throws InvalidArgumentError if a public call has received a plain object or a function after its last parameter, which
 * JavaScript would drop. Other values pass, because a call that serves as a callback gets an index or an event.
 */
export function checkSurplus(call: string, parameters: number, args: ArrayLike<unknown>): void {
  for (let index = parameters; index < args.length; index++) {
    const value = args[index]
    if (typeof value === 'function' || isPlainObject(value))
      throw new InvalidArgumentError(
        `${call}() has no parameter for the ${typeof value === 'function' ? 'function' : 'options'} in argument ${index + 1}: move that argument to the call that takes it, or remove it. To use ${call}() as a callback, wrap it in an arrow function`,
      )
  }
}

/** Returns the result of a caller's work. Throws InvalidArgumentError if it is a generator, whose body has not run. */
export function checkFinished<Result>(result: Result, subject: string): Result {
  if (!types.isGeneratorObject(result)) return result
  throw new InvalidArgumentError(
    `${subject} returned a generator, whose body would run only afterwards: iterate over it within the function`,
  )
}

/** The prototype of a plain object from another realm has no prototype itself. */
function isPlainObject(value: unknown): boolean {
  return isObject(value) && Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype) === null
}

function wrongKindError(name: string, { expected }: Kind, value: unknown): InvalidArgumentError {
  return new InvalidArgumentError(`Expected \`${name}\` to be ${expected}, got ${describe(value)}`)
}

function undefinedError(name: string, { ifUndefined }: Kind, where: string): InvalidArgumentError {
  return new InvalidArgumentError(`\`${name}\`${where === '' ? '' : ` in ${where}`} is undefined: ${ifUndefined}`)
}

/**
 * Returns whether the object has only names of the shape. `where` names the object in error messages. It is empty for
 * the top-level options of a call.
 */
function checkNames(shape: Shape, options: object, where: string, isForeign?: IsForeign): boolean {
  if (!isObject(options)) throw noObjectError(options, where)
  let hasOnlyOwn = true
  for (const name in options) {
    const value = (options as Record<string, unknown>)[name]
    const kind = shape[name]
    if (kind === undefined) {
      hasOnlyOwn = false
      if (!isInheritedFromClass(options, name) && !isForeign?.(name, value, shape))
        throw unknownOptionError(shape, name, where)
    } else if (value === undefined) {
      if (kind.ifUndefined !== undefined) throw undefinedError(name, kind, where)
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

function unknownOptionError(shape: Shape, name: string, where: string): InvalidArgumentError {
  const names = Object.keys(shape).filter((each) => !shape[each]!.isInternal)
  const likely = likelyName(name, names) ?? nestedPathOf(shape, name)
  const known =
    names.length > maxListedOptions
      ? 'see docs/reference/options.md'
      : `${where === '' ? 'this call' : 'it'} takes only ${names.map((each) => `\`${each}\``).join(', ')}`
  return new InvalidArgumentError(
    `Unknown option \`${name}\`${where === '' ? '' : ` in ${where}`}: ${likely === undefined ? known : `did you mean \`${likely}\`?`}`,
  )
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
  return { ...defaults, ...withoutUndefined(options) }
}

/** Returns a copy without the options that are undefined, for code that passes its own optional values on. */
export function withoutUndefined<Options extends object>(
  options: Options,
): { [Name in keyof Options]?: Exclude<Options[Name], undefined> } {
  const copy: Record<string, unknown> = {}
  for (const name of Object.keys(options)) {
    const value = (options as Record<string, unknown>)[name]
    if (value !== undefined) copy[name] = value
  }
  return copy as never
}

/** Copies the options that a shape defines, reading each of them once. */
function copyOptions(shape: Shape, options: object, where: string): object {
  const label = where && `\`${where.slice(0, -1)}\``
  if (Object.getPrototypeOf(options) !== Object.prototype && isOtherValue(options)) throw noObjectError(options, label)
  const copy: Record<string, unknown> = {}
  // Check again, because getters of a class are not enumerable and `checkNames` has not seen them.
  for (const [name, kind] of Object.entries(shape)) {
    const value = (options as Record<string, unknown>)[name]
    if (value === undefined && kind.isRequired !== true) {
      if (kind.ifUndefined !== undefined && name in options) throw undefinedError(name, kind, label)
      continue
    }
    if (!isOfKind(value, kind)) throw wrongKindError(where + name, kind, value)
    copy[name] = kind.nestedShape !== undefined && isObject(value) ? copyNested(kind.nestedShape, value, name) : value
  }
  return copy
}

function copyNested(shape: Shape, options: object, name: string): object {
  checkNames(shape, options, `\`${name}\``)
  return copyOptions(shape, options, `${name}.`)
}

/** Throws InvalidArgumentError unless the timeout is a non-negative number. */
export function checkTimeout(name: string, timeoutMs: number): void {
  if (!(typeof timeoutMs === 'number' && timeoutMs >= 0))
    throw new InvalidArgumentError(`Expected \`${name}\` to be a number of at least 0, got ${describe(timeoutMs)}`)
}

/** A quote within a name, as in `o'brien`, is none of these. A list separates its paths with `,` and `=`. */
const shellSyntax = [
  [/(?:^|[/\\,=])\s*["'`‘“]|["'`’”]\s*(?:$|[/\\,])/, 'has quotes: remove them'],
  [/\$[A-Za-z_{(]|%[A-Za-z_]\w*%|\{\{.*\}\}/, 'has a variable that was not expanded: write its value'],
  [/(?:^|[,=])\s*~|[/\\]~(?:$|[/\\])/, 'has a "~", which only a shell expands: write the full path'],
] as const

/**
 * Throws InvalidArgumentError for a path that was written for a shell or a template, but has not passed through one, and
 * so names a directory that nobody has mounted. The error has `label` and not the value, which may be a misplaced secret.
 */
export function refuseShellSyntax(label: string, text: string): void {
  const [, problem] = shellSyntax.find(([pattern]) => pattern.test(text)) ?? []
  if (problem !== undefined) throw new InvalidArgumentError(`${label} ${problem}`)
}
