/**
 * The kinds of option values. Each kind defines both the check for a value and the wording of the error message.
 *
 * Invariant: no kind depends on a value's class, so values from another realm (`node:vm`, Jest) are treated like local
 * ones.
 */

import { types } from 'node:util'
import { isBytes } from '../bytes.js'
import { release } from '../protocol.js'

export interface Kind {
  /** Completes the sentence "Expected … to be". */
  readonly expected: string
  /** Every value with this `typeof` is accepted. It is tested first, because that is cheaper than calling `accepts`. */
  readonly type?: 'number' | 'string' | 'boolean' | 'function'
  /** Whether a value that does not match `type` is accepted. */
  readonly accepts: (value: unknown) => boolean
  /** The options nested inside this one. */
  readonly nestedShape?: Shape
  readonly isRequired?: true
  readonly isInternal?: true
  /** If set, an option that is present but undefined is refused with this advice. */
  readonly ifUndefined?: string
}

const rejectAll = () => false

export function isOfKind(value: unknown, kind: Kind): boolean {
  return typeof value === kind.type || kind.accepts(value)
}

/**
 * The options of a call, by name. It has no prototype, so that names such as `constructor` are not taken for options.
 */
export type Shape = Readonly<Record<string, Kind>>

export function shape<Names extends string>(kinds: Readonly<Record<Names, Kind>>): Readonly<Record<Names, Kind>> {
  return Object.assign(Object.create(null), kinds)
}

export function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** Whether a value is an object with these methods, regardless of its class. */
function hasMethods(value: unknown, ...names: readonly string[]): boolean {
  return isObject(value) && names.every((name) => typeof (value as Record<string, unknown>)[name] === 'function')
}

export const anything: Kind = { expected: 'given', accepts: () => true }
export const number: Kind = { expected: 'a number', type: 'number', accepts: rejectAll }
export const time: Kind = { expected: 'a Date or a number', type: 'number', accepts: types.isDate }
export const string: Kind = { expected: 'a string', type: 'string', accepts: rejectAll }
export const boolean: Kind = { expected: 'true or false', type: 'boolean', accepts: rejectAll }
export const callback: Kind = { expected: 'a function', type: 'function', accepts: rejectAll }
/** The body of a generator would run only after its caller has taken the work for done. */
export const work: Kind = {
  expected: 'a function that is not a generator',
  accepts: (value) => typeof value === 'function' && !types.isGeneratorFunction(value),
}
export const record: Kind = { expected: 'an object', accepts: isObject }
export const list: Kind = { expected: 'an array', accepts: Array.isArray }
export const iterable: Kind = {
  expected: 'an array or another iterable',
  accepts: (value) => typeof (Object(value)[Symbol.iterator] ?? Object(value)[Symbol.asyncIterator]) === 'function',
}
export const strings: Kind = {
  expected: 'an array of strings',
  accepts: (value) => Array.isArray(value) && [...value].every((item) => typeof item === 'string'),
}
export const numbers: Kind = {
  expected: 'an array of numbers',
  accepts: (value) => Array.isArray(value) && [...value].every((item) => typeof item === 'number'),
}
export const stringOrStrings: Kind = {
  expected: 'a string, or an array of strings',
  type: 'string',
  accepts: strings.accepts,
}
export const records: Kind = {
  expected: 'an array of objects',
  accepts: (value) => Array.isArray(value) && [...value].every(isObject),
}
export const bytes: Kind = { expected: 'a string or Uint8Array', type: 'string', accepts: isBytes }
export const keyBound: Kind = {
  expected: 'a key, or its leading parts',
  type: 'string',
  accepts: (value) =>
    ['number', 'bigint', 'boolean'].includes(typeof value) ||
    Array.isArray(value) ||
    isBytes(value) ||
    types.isDate(value),
}
export const stringOrNull: Kind = { expected: 'a string or null', type: 'string', accepts: (value) => value === null }
export const transaction: Kind = {
  expected: 'the `tx` of `kv.transaction()` (in `view.transaction()`, the second argument of the function)',
  accepts: (value) => hasMethods(value, 'get', 'put', 'view') && !hasMethods(value, 'txn'),
}
export const signal: Kind = {
  expected: 'an AbortSignal (for an AbortController, pass its `signal`)',
  accepts: (value) =>
    value instanceof AbortSignal ||
    (hasMethods(value, 'addEventListener', 'removeEventListener') && 'aborted' in (value as object)),
}
export const transport: Kind = {
  expected: 'a transport, such as `tcp()`',
  accepts: (value) => hasMethods(value, 'open', 'send', 'close'),
}
export const httpServer: Kind = {
  expected: 'an HTTP server of Node.js, such as the result of `app.listen()` in Express, or `app.server` in Fastify',
  accepts: (value) => hasMethods(value, 'getConnections', 'setTimeout'),
}
export const store: Kind = {
  expected: 'a key-value store, such as `node.kv`',
  accepts: (value) => hasMethods(value, 'get', 'put', 'scan'),
}
/** For a feature that needs more than the public calls. A wrapper that lists methods would lose the rest in silence. */
export const wholeStore: Kind = {
  expected: `the \`kv\` of a store of quorate ${release}, such as \`store.kv\`, or a proxy that forwards every property to it`,
  accepts: (value) => store.accepts(value) && (value as { context?: { release: string } }).context?.release === release,
}
/** A recorded history has a store's context, but only the calls of `KV`. */
export const fullStore: Kind = {
  ...wholeStore,
  accepts: (value) => wholeStore.accepts(value) && hasMethods(value, 'view', 'transaction'),
}

export const codec: Kind = {
  expected: "'json', 'text', 'msgpack', or an object with `encode` and `decode`",
  accepts: (value) => ['json', 'text', 'msgpack'].includes(value as string) || hasMethods(value, 'encode', 'decode'),
}
export const logger: Kind = {
  expected: 'a logger, such as `console`, with `info`, `warn` and `error` methods',
  accepts: (value) => hasMethods(value, 'info', 'warn', 'error'),
}
export const tracerProvider: Kind = {
  expected: 'a TracerProvider of OpenTelemetry',
  accepts: (value) => hasMethods(value, 'getTracer'),
}
export const runtime: Kind = {
  expected: 'a Runtime',
  accepts: (value) => hasMethods(value, 'nowMs', 'defer', 'schedule'),
}

/** An object with nested options. */
export function nested(nestedShape: Shape): Kind {
  return { expected: 'an object', accepts: isObject, nestedShape }
}

/** A boolean, or an object with nested options. */
export function booleanOr({ nestedShape }: Kind): Kind {
  return {
    expected: 'true, false or an object',
    accepts: (value) => typeof value === 'boolean' || isObject(value),
    ...(nestedShape && { nestedShape }),
  }
}

export function required(kind: Kind): Kind {
  return { ...kind, isRequired: true }
}

/** An option for the project's own simulators and tests. The reference and the lists in messages leave it out. */
export function internal(kind: Kind): Kind {
  return { ...kind, isInternal: true }
}

/**
 * An option that selects, guards or protects data. If an unset variable counted as an omitted option, the call would
 * cover more keys or lose its protection.
 */
export function defined(kind: Kind, ifUndefined = 'pass a value, or leave the option out'): Kind {
  return { ...kind, ifUndefined }
}

/** The options of every call that waits. */
export const waitShape = shape({ signal, timeoutMs: number })

/** Like `Partial`, but each option also accepts `undefined` under `exactOptionalPropertyTypes`. */
export type PartialOptions<Options> = { [Name in keyof Options]?: Options[Name] | undefined }

/** Options with their defaults filled in. `Required` would keep an explicit `undefined`. */
export type ResolvedOptions<Options> = { [Name in keyof Options]-?: Exclude<Options[Name], undefined> }
