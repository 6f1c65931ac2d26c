/**
 * Kinds of options: what a value must be, said once for the check and for the message.
 *
 * Invariant: a kind never looks at a class: values of another realm (`node:vm`, Jest) are what they are here.
 */
import { isBytes } from '../bytes.js'

export interface Kind {
  /** Completes «Expected … to be». */
  readonly expected: string
  /** All values of this type are. Looked at first: it costs less than a call. */
  readonly type?: 'number' | 'string' | 'boolean' | 'function'
  /** Whether another value is one. */
  readonly accepts: (value: unknown) => boolean
  /** The options within this one. */
  readonly parts?: Shape
  readonly isRequired?: true
}

const nothingElse = () => false

export function isOfKind(value: unknown, kind: Kind): boolean {
  return typeof value === kind.type || kind.accepts(value)
}

/** The options of a call, by their names. Without a prototype: `constructor` is no option. */
export type Shape = Readonly<Record<string, Kind>>

export function shape<Names extends string>(kinds: Readonly<Record<Names, Kind>>): Readonly<Record<Names, Kind>> {
  return Object.assign(Object.create(null), kinds)
}

export function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** Whether an object has these methods, of whatever class it is. */
function hasMethods(value: unknown, ...names: readonly string[]): boolean {
  return isObject(value) && names.every((name) => typeof (value as Record<string, unknown>)[name] === 'function')
}

export const anything: Kind = { expected: 'given', accepts: () => true }
export const number: Kind = { expected: 'a number', type: 'number', accepts: nothingElse }
export const text: Kind = { expected: 'a string', type: 'string', accepts: nothingElse }
export const flag: Kind = { expected: 'true or false', type: 'boolean', accepts: nothingElse }
export const callback: Kind = { expected: 'a function', type: 'function', accepts: nothingElse }
export const record: Kind = { expected: 'an object', accepts: isObject }
export const list: Kind = { expected: 'an array', accepts: Array.isArray }
export const texts: Kind = {
  expected: 'an array of strings',
  accepts: (value) => Array.isArray(value) && value.every((each) => typeof each === 'string'),
}
export const textOrTexts: Kind = {
  expected: 'a string, or an array of strings',
  type: 'string',
  accepts: texts.accepts,
}
export const records: Kind = {
  expected: 'an array of objects',
  accepts: (value) => Array.isArray(value) && value.every(isObject),
}
export const bytes: Kind = { expected: 'a string or Uint8Array', type: 'string', accepts: isBytes }
export const signal: Kind = {
  expected: 'an AbortSignal (of an AbortController its `signal`)',
  accepts: (value) =>
    value instanceof AbortSignal ||
    (hasMethods(value, 'addEventListener', 'removeEventListener') && 'aborted' in (value as object)),
}
export const transport: Kind = {
  expected: 'a transport, like `tcp()`',
  accepts: (value) => hasMethods(value, 'open', 'send', 'close'),
}
export const store: Kind = {
  expected: 'a store: the `kv` of a node',
  accepts: (value) => hasMethods(value, 'get', 'put', 'scan'),
}
export const codec: Kind = {
  expected: "'json', 'text', or an object with `encode` and `decode`",
  accepts: (value) => value === 'json' || value === 'text' || hasMethods(value, 'encode', 'decode'),
}
export const logger: Kind = {
  expected: 'a logger: `console`, or another object with `info`, `warn` and `error`',
  accepts: (value) => hasMethods(value, 'info', 'warn', 'error'),
}
export const runtime: Kind = {
  expected: 'a Runtime',
  accepts: (value) => hasMethods(value, 'nowMs', 'defer', 'schedule'),
}

/** An object with options of its own; no others are let through there. */
export function within(parts: Shape): Kind {
  return { expected: 'an object', accepts: isObject, parts }
}

/** Yes, no, or an object with options of its own. */
export function flagOr({ parts }: Kind): Kind {
  return {
    expected: 'true, false or an object',
    accepts: (value) => typeof value === 'boolean' || isObject(value),
    ...(parts && { parts }),
  }
}

export function required(kind: Kind): Kind {
  return { ...kind, isRequired: true }
}
