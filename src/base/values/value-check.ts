/**
 * Decides which values a job may emit, return or receive as `params`, and explains why any other value is refused.
 *
 * Invariant: an accepted value arrives unchanged, with these exceptions, on which released programs rely:
 * - Undefined becomes null, but an undefined property is left out. Jobs refuse the former (present-values.ts).
 * - An instance of a class becomes a plain object with the same fields, and an array keeps only its items.
 * - JSON has the result of `toJSON` in place of an object, which makes a date a string, and it has 0 for -0.
 */
import { types } from 'node:util'
import { isBytes } from '../bytes.js'
import { InvalidArgumentError } from '../errors.js'
import { quote } from './raw-text.js'

/** `binary` is the encoding between tasks, and of `toKv` and `toArray` (value-codec.ts). */
export type Encoding = 'binary' | 'json'

interface Fault {
  readonly path: string
  /** The rest of a sentence that starts with the path, including what to do. */
  readonly problem: string
}

/** The key of the marker with which a view's value carries its unknown fields. The marker is not data, and is left out. */
export const unknownFieldsKey = Symbol.for('quorate.unknownFields')

export const maxDepth = 256
const maxPathLength = 120

/**
 * Throws unless the encoding can carry the value. `key` is the key of the value's pair, and `name` starts the path.
 * @throws InvalidArgumentError `INVALID_VALUE`
 */
export function checkValue(value: unknown, encoding: Encoding, key?: string | Uint8Array, name = 'value'): void {
  const fault = findFault(value, encoding, 0)
  if (fault === undefined) return
  const path = fault.path.length > maxPathLength ? `${fault.path.slice(0, maxPathLength)}…` : fault.path
  throw new InvalidArgumentError(`${name}${path}${ownedBy(key)} ${fault.problem}`, 'INVALID_VALUE')
}

/**
 * Returns a string unless UTF-8 would change it. `name` says what the string is, and `key` is the key of its pair.
 * @throws InvalidArgumentError `INVALID_VALUE`
 */
export function checkWellFormed(text: string, name: string, key?: string | Uint8Array): string {
  if (text.isWellFormed()) return text
  throw new InvalidArgumentError(`${name}${ownedBy(key)} ${unpairedSurrogate}`, 'INVALID_VALUE')
}

/** The end of the message for a string that is not well formed. */
export const unpairedSurrogate =
  'contains an unpaired surrogate, which UTF-8 cannot represent: cut strings between characters, or call toWellFormed()'

/** Unlike `isBytes`, this excludes a DataView and the typed arrays whose elements are wider than a byte. */
export function isByteArray(value: unknown): value is Uint8Array {
  return isBytes(value) && value.BYTES_PER_ELEMENT === 1
}

/**
 * Checks an emitted value, and returns a copy for code that holds it beyond the call of `emit`. Without the copy, a job
 * that reuses an object would get different results depending on when its buffer is flushed. The copy keeps the classes,
 * whose methods `combine` may call.
 */
export function checkedCopy(value: unknown, key: string | Uint8Array): unknown {
  if (typeof value === 'number') return value
  checkValue(value, 'binary', key)
  return copyOf(value)
}

function copyOf(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map(copyOf)
  // The `slice` of a Buffer returns a view.
  if (isBytes(value)) return Uint8Array.prototype.slice.call(value)
  const prototype = Object.getPrototypeOf(value)
  if (prototype !== Object.prototype && types.isDate(value)) return new Date(value)
  const copy = prototype === Object.prototype ? {} : Object.create(prototype)
  for (const name of Object.keys(value)) {
    const field = (value as Record<string, unknown>)[name]
    if (field !== undefined) copy[name] = copyOf(field)
  }
  return copy
}

/** Returns what JSON writes in place of a value: the result of its `toJSON`, if it has one. */
export function jsonFormOf(value: unknown): unknown {
  const toJSON = typeof value === 'object' ? (value as { toJSON?: unknown } | null)?.toJSON : undefined
  return typeof toJSON === 'function' ? toJSON.call(value) : value
}

/** Returns how a property is written after its object, as in `.total` or `["unit price"]`. */
export const pathOf = (name: string): string => (/^[A-Za-z_$][\w$]*$/.test(name) ? `.${name}` : `[${quote(name)}]`)

const ownedBy = (key: string | Uint8Array | undefined): string => (key === undefined ? '' : ` of key ${quote(key)}`)
const fault = (problem: string): Fault => ({ path: '', problem })

function findFault(original: unknown, encoding: Encoding, depth: number): Fault | undefined {
  if (original instanceof Date && Number.isNaN(original.getTime()))
    return fault('is an invalid date: check the text that it was parsed from, or use null')
  const value = encoding === 'json' ? jsonFormOf(original) : original
  switch (typeof value) {
    case 'number':
      if (encoding === 'binary' || Number.isFinite(value)) return undefined
      return fault(`is ${value}, which JSON cannot represent: check the numbers that it was computed from, or use null`)
    case 'function':
    case 'symbol':
      return fault(`is a ${typeof value}, which is not data: leave it out, or use a string`)
    case 'object':
      if (value === null) return undefined
      if (depth === maxDepth) return fault(`contains itself, or is nested more than ${maxDepth} deep: flatten it`)
      return Array.isArray(value) ? findInArray(value, encoding, depth) : findInObject(value, encoding, depth)
    default:
      return undefined
  }
}

function findInArray(items: readonly unknown[], encoding: Encoding, depth: number): Fault | undefined {
  for (let index = 0; index < items.length; index++) {
    const found =
      index in items
        ? findFault(items[index], encoding, depth + 1)
        : fault('is a hole in a sparse array: fill the array, or use an object')
    if (found !== undefined) return { ...found, path: `[${index}]${found.path}` }
  }
  return undefined
}

function findInObject(object: object, encoding: Encoding, depth: number): Fault | undefined {
  const prototype = Object.getPrototypeOf(object)
  if (prototype !== Object.prototype && prototype !== null) {
    if (types.isUint8Array(object))
      return encoding === 'binary' ? undefined : fault('is bytes, which JSON cannot represent: convert them to base64')
    if (types.isDate(object)) return undefined
    const problem = problemOfInstance(object, encoding)
    if (problem !== undefined) return fault(problem)
  }
  for (const name of Object.keys(object)) {
    const found =
      name === '__proto__' && encoding === 'binary'
        ? fault('has a name that objects reserve: rename the property, or use an array of entries')
        : findFault((object as Record<string, unknown>)[name], encoding, depth + 1)
    if (found !== undefined) return { ...found, path: `${pathOf(name)}${found.path}` }
  }
  for (const symbol of Object.getOwnPropertySymbols(object))
    if (symbol !== unknownFieldsKey && Object.prototype.propertyIsEnumerable.call(object, symbol))
      return { path: `[${String(symbol)}]`, problem: 'has a symbol as its name: use a string' }
  return undefined
}

const toPlainObject = 'convert it to a plain object or a string'
const conversions: Readonly<Record<string, string>> = {
  Map: 'convert it to a plain object with Object.fromEntries(map), or to an array with [...map]',
  Set: 'convert it to an array with [...set]',
  Iterator: 'convert it to an array with [...iterator]',
  Promise: 'await it first',
  ArrayBuffer: 'convert it to bytes with new Uint8Array(buffer)',
  DataView: 'use a Uint8Array',
  Error: 'use its message',
}

/** Refuses an object whose own fields are not all of its content. */
function problemOfInstance(object: object, encoding: Encoding): string | undefined {
  const type = Object.prototype.toString.call(object).slice(8, -1)
  if (types.isBoxedPrimitive(object)) return `is a boxed ${type}: unwrap it with valueOf()`
  if (types.isTypedArray(object)) return `is an object of type ${type}: convert it to an array with [...array]`
  const hasFields = Object.keys(object).length > 0
  if (type !== 'Object' && (!hasFields || Object.hasOwn(conversions, type)))
    return `is an object of type ${type}: ${conversions[type] ?? toPlainObject}`
  const prototype = Object.getPrototypeOf(object)
  // The prototype of a plain object from another realm has no prototype itself.
  if (Object.getPrototypeOf(prototype) === null) return undefined
  const lost = hasFields ? encoding === 'binary' && inheritedData(prototype) : 'content'
  if (!lost) return undefined
  return `is an instance of ${object.constructor?.name || 'a class'}, whose ${lost} would be lost: ${toPlainObject}`
}

const inherited = new WeakMap<object, string | false>()

/**
 * Names an inherited member whose absence would change a result silently. An ordinary method is not one, because
 * calling a missing method throws.
 */
function inheritedData(prototype: object): string | false {
  const parent = Object.getPrototypeOf(prototype)
  if (parent === null) return false
  let found = inherited.get(prototype)
  if (found === undefined) {
    const member = Object.entries(Object.getOwnPropertyDescriptors(prototype)).find(
      ([name, { value }]) => typeof value !== 'function' || name === 'toJSON' || name === 'valueOf',
    )
    found = member === undefined ? inheritedData(parent) : `member ${quote(member[0])}`
    inherited.set(prototype, found)
  }
  return found
}
