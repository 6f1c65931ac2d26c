/**
 * Validates the names and types of a caller's options before the call does any work.
 *
 * Invariants:
 * 1. A name that no call of the package accepts is rejected. A name that belongs to another call is tolerated, because
 *    callers share one options object between calls.
 * 2. An option whose value is undefined counts as omitted.
 * 3. The returned object reads like the caller's object, even after it is spread: inherited and computed options become
 *    own properties.
 * 4. Checking valid options allocates no memory.
 */
import { InvalidArgumentError } from '../errors.js'
import { describe, likelyName } from './messages.js'
import { isObject, isOfKind, type Kind, type Shape } from './option-kinds.js'
import {
  condition,
  entryNames,
  levelOperation,
  operation,
  options as optionTable,
  parts,
  scopeNames,
} from './option-table.js'

/** A shape that has a kind for every property of an options type. */
export type ShapeOf<Options> = { readonly [Name in keyof Options]-?: Kind }

const sharedNames: ReadonlySet<string> = new Set([
  ...Object.values(optionTable).flatMap((shape) => Object.keys(shape)),
  ...scopeNames,
])
const dataNames: ReadonlySet<string> = new Set(entryNames)
const operationNames: ReadonlySet<string> = new Set([...sharedNames, ...entryNames])
const noNames: ReadonlySet<string> = new Set()

/** The default for calls without options. It avoids both an allocation and the validation. */
export const noOptions: Readonly<Record<string, never>> = Object.freeze({})

/** Validates the options of a frequent call, which must have no nested options. Throws InvalidArgumentError. */
export function checkOptions<Options extends object>(shape: ShapeOf<NoInfer<Options>>, options: Options): Options {
  if (options === noOptions) return options
  checkNames(shape as Shape, options, '', sharedNames)
  const prototype = Object.getPrototypeOf(options)
  return prototype === Object.prototype || prototype === null
    ? options
    : (copyOptions(shape as Shape, options, '') as Options)
}

/**
 * Validates the options of an infrequent call, including nested options, and returns a copy. Throws
 * InvalidArgumentError, also when a required option is missing.
 */
export function takeOptions<Options extends object>(shape: ShapeOf<NoInfer<Options>>, options: Options): Options {
  checkNames(shape as Shape, options, '', sharedNames)
  return copyOptions(shape as Shape, options, '') as Options
}

/** Validates an object that belongs to a single call, and rejects every unknown name. Throws InvalidArgumentError. */
export function checkPart<Part extends object>(shape: ShapeOf<NoInfer<Part>>, part: Part, label: string): void {
  checkNames(shape as Shape, part, label, noNames)
}

/**
 * Validates an operation of a transaction, tolerating an entry or shared options that the caller spread into it. Throws
 * InvalidArgumentError.
 */
export function checkOperation(input: object): void {
  checkNames(operation, input, 'an operation', operationNames)
}

/**
 * Extracts the store's options from those passed to the abstract-level interface. Other packages add their own options
 * there, so an unknown name is rejected only if it looks like a misspelling of one of ours. Throws
 * InvalidArgumentError.
 */
export function pickOptions<Options extends object>(shape: ShapeOf<Options>, options: object): Options {
  checkNames(shape as Shape, options, '', {
    has: (name) => sharedNames.has(name) || likelyName(name, Object.keys(shape)) === undefined,
  })
  return copyOptions(shape as Shape, options, '') as Options
}

/** Validates an operation of an abstract-level batch, treating unknown names as `pickOptions` does. */
export function checkLevelOperation(input: object): void {
  checkNames(levelOperation, input, 'an operation', {
    has: (name) => operationNames.has(name) || likelyName(name, Object.keys(levelOperation)) === undefined,
  })
}

/**
 * Validates a condition of a transaction, tolerating an entry that the caller spread into it. Throws
 * InvalidArgumentError.
 */
export function checkCondition(input: object): void {
  checkNames(condition, input, 'a condition', dataNames)
}

/** Throws InvalidArgumentError if an argument is not of the expected kind. */
export function checkArgument(name: string, value: unknown, kind: Kind): void {
  if (!isOfKind(value, kind)) throw wrongKindError(name, kind, value)
}

function wrongKindError(name: string, { expected }: Kind, value: unknown): InvalidArgumentError {
  return new InvalidArgumentError(`Expected \`${name}\` to be ${expected}, got ${describe(value)}`)
}

/** `where` names the object in error messages. It is empty for the top-level options of a call. */
function checkNames(shape: Shape, options: object, where: string, tolerated: Pick<ReadonlySet<string>, 'has'>): void {
  if (!isObject(options))
    throw new InvalidArgumentError(
      `Expected ${where === '' ? 'the options' : where} to be an object, got ${describe(options)}`,
    )
  for (const name in options) {
    const value = (options as Record<string, unknown>)[name]
    if (value === undefined) continue
    const kind = shape[name]
    if (kind === undefined) {
      if (!tolerated.has(name) && !isInheritedFromClass(options, name)) throw unknownOptionError(shape, name, where)
    } else if (!isOfKind(value, kind)) throw wrongKindError(name, kind, value)
  }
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
  const likely = likelyName(name, Object.keys(shape)) ?? nestedPathOf(shape, name) ?? likelyName(name, [...sharedNames])
  const hint = likely === undefined ? '' : `: did you mean \`${likely}\`?`
  return new InvalidArgumentError(`Unknown option \`${name}\`${where === '' ? '' : ` in ${where}`}${hint}`)
}

/** The path of a nested option that the caller passed one level too high. */
function nestedPathOf(shape: Shape, name: string): string | undefined {
  for (const [outer, { nestedShape: inner }] of Object.entries(shape)) {
    const likely = inner && likelyName(name, Object.keys(inner))
    if (likely !== undefined) return `${outer}.${likely}`
  }
  return undefined
}

/** Copies the options that a shape defines, reading each of them once. */
function copyOptions(shape: Shape, options: object, where: string): object {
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
  checkNames(shape, options, `\`${name}\``, noNames)
  return copyOptions(shape, options, `${name}.`)
}

/** `partTable` holds the shapes to pass to `checkPart`. */
export { optionTable, parts as partTable }
