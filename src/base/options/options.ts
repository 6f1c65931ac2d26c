/**
 * The check of what callers give as options: names and types, before anything is done.
 *
 * Invariants:
 * 1. A name that no call of the package has is refused. One that another call has is let through: callers share an
 *    object among several calls.
 * 2. What is undefined counts as left out.
 * 3. What comes back reads as the caller's object does, also when it is spread: what that inherits, or computes, is in
 *    it as properties of its own.
 * 4. Good options cost no memory.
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

/** A shape with a kind for each option of a type. */
export type ShapeOf<Options> = { readonly [Name in keyof Options]-?: Kind }

const sharedNames: ReadonlySet<string> = new Set([
  ...Object.values(optionTable).flatMap((shape) => Object.keys(shape)),
  ...scopeNames,
])
const dataNames: ReadonlySet<string> = new Set(entryNames)
const operationNames: ReadonlySet<string> = new Set([...sharedNames, ...entryNames])
const noNames: ReadonlySet<string> = new Set()

/** For calls without options: nothing is made, and nothing looked at. */
export const noOptions: Readonly<Record<string, never>> = Object.freeze({})

/** The options of a call that is made often: none of them has options within. Throws InvalidArgumentError. */
export function checkOptions<Options extends object>(shape: ShapeOf<NoInfer<Options>>, options: Options): Options {
  if (options === noOptions) return options
  checkNames(shape as Shape, options, '', sharedNames)
  const prototype = Object.getPrototypeOf(options)
  return prototype === Object.prototype || prototype === null ? options : (own(shape as Shape, options, '') as Options)
}

/**
 * The options of a call that is made seldom, with those within them, as objects of our own. Throws
 * InvalidArgumentError, also for what is required and missing.
 */
export function takeOptions<Options extends object>(shape: ShapeOf<NoInfer<Options>>, options: Options): Options {
  checkNames(shape as Shape, options, '', sharedNames)
  return own(shape as Shape, options, '') as Options
}

/** An object that belongs to one call alone, whose names are therefore all looked at. Throws InvalidArgumentError. */
export function checkPart<Part extends object>(shape: ShapeOf<NoInfer<Part>>, part: Part, what: string): void {
  checkNames(shape as Shape, part, what, noNames)
}

/**
 * An operation of a transaction: the entry or the shared options that its author has spread into it are let through.
 * Throws InvalidArgumentError.
 */
export function checkOperation(given: object): void {
  checkNames(operation, given, 'an operation', operationNames)
}

/**
 * The store's own among options of the abstract-level face, to which other packages add theirs: only what looks like
 * one of ours, misspelt, is refused. Throws InvalidArgumentError.
 */
export function pickOptions<Options extends object>(shape: ShapeOf<Options>, options: object): Options {
  checkNames(shape as Shape, options, '', {
    has: (name) => sharedNames.has(name) || likelyName(name, Object.keys(shape)) === undefined,
  })
  return own(shape as Shape, options, '') as Options
}

/** An operation of a batch there, likewise. */
export function checkLevelOperation(given: object): void {
  checkNames(levelOperation, given, 'an operation', {
    has: (name) => operationNames.has(name) || likelyName(name, Object.keys(levelOperation)) === undefined,
  })
}

/**
 * A condition of a transaction: the entry that its author has spread into it is let through. Throws
 * InvalidArgumentError.
 */
export function checkCondition(given: object): void {
  checkNames(condition, given, 'a condition', dataNames)
}

/** Throws InvalidArgumentError for an argument that is not of its kind. */
export function checkArgument(name: string, value: unknown, kind: Kind): void {
  if (!isOfKind(value, kind)) throw wrong(name, kind, value)
}

function wrong(name: string, { expected }: Kind, value: unknown): InvalidArgumentError {
  return new InvalidArgumentError(`Expected \`${name}\` to be ${expected}, got ${describe(value)}`)
}

/** `where`: what has the options, when that is not a call. */
function checkNames(shape: Shape, options: object, where: string, others: Pick<ReadonlySet<string>, 'has'>): void {
  if (!isObject(options))
    throw new InvalidArgumentError(
      `Expected ${where === '' ? 'the options' : where} to be an object, got ${describe(options)}`,
    )
  for (const name in options) {
    const value = (options as Record<string, unknown>)[name]
    if (value === undefined) continue
    const kind = shape[name]
    if (kind === undefined) {
      if (!others.has(name) && !isOfClass(options, name)) throw unknown(shape, name, where)
    } else if (!isOfKind(value, kind)) throw wrong(name, kind, value)
  }
}

/**
 * Whether a name comes from a class, or from the prototype of all objects, where some add to it: nobody gave it as an
 * option.
 */
function isOfClass(options: object, name: string): boolean {
  let owner: object | null = options
  while (owner !== null && !Object.hasOwn(owner, name)) owner = Object.getPrototypeOf(owner)
  return owner !== null && owner !== options && Object.hasOwn(owner, 'constructor')
}

function unknown(shape: Shape, name: string, where: string): InvalidArgumentError {
  const likely = likelyName(name, Object.keys(shape)) ?? placeOf(shape, name) ?? likelyName(name, [...sharedNames])
  const hint = likely === undefined ? '' : `: did you mean \`${likely}\`?`
  return new InvalidArgumentError(`There is no option \`${name}\`${where === '' ? '' : ` in ${where}`}${hint}`)
}

/** Where an option stands that was given one level too high. */
function placeOf(shape: Shape, name: string): string | undefined {
  for (const [outer, { parts: inner }] of Object.entries(shape)) {
    const likely = inner && likelyName(name, Object.keys(inner))
    if (likely !== undefined) return `${outer}.${likely}`
  }
  return undefined
}

/** The options that a shape knows, read once. */
function own(shape: Shape, options: object, where: string): object {
  const taken: Record<string, unknown> = {}
  for (const [name, kind] of Object.entries(shape)) {
    const value = (options as Record<string, unknown>)[name]
    if (value === undefined && kind.isRequired !== true) continue
    // What a class computes was not among the names.
    if (!isOfKind(value, kind)) throw wrong(where + name, kind, value)
    taken[name] = kind.parts !== undefined && isObject(value) ? takePart(kind.parts, value, name) : value
  }
  return taken
}

function takePart(shape: Shape, options: object, name: string): object {
  checkNames(shape, options, `\`${name}\``, noNames)
  return own(shape, options, `${name}.`)
}

/** The parts of a call that have names to look at, for those who call `checkPart`. */
export { optionTable, parts as partTable }
