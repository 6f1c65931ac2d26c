/**
 * Inspects and compares the values that an application's schemas and functions return. They can be anything, including
 * instances of classes, objects of another realm and cycles.
 *
 * Invariant: the comparison ignores only what is not data: undefined properties, the order of properties, the sign of
 * zero, the kind of a byte array and the identity of functions.
 */
import { types } from 'node:util'
import { jsonFormOf } from '../../base/values/value-check.js'

export type Fields = Record<string, unknown>

const isObject = (value: unknown): value is Fields => typeof value === 'object' && value !== null
const typeOf = (value: unknown): string => Object.prototype.toString.call(value).slice(8, -1)
const classOf = (value: object): unknown => (isPlainObject(value) ? 'Object' : value.constructor?.name)

export function isPlainObject(value: unknown): boolean {
  if (!isObject(value)) return false
  const prototype = Object.getPrototypeOf(value)
  return prototype === null || Object.getPrototypeOf(prototype) === null
}

/** Returns an own property, an item of an array or an entry of a map. */
export function fieldOf(value: unknown, name: string): unknown {
  if (!isObject(value)) return undefined
  if (Object.hasOwn(value, name)) return value[name]
  return types.isMap(value) ? value.get(name) : undefined
}

/** Appends a property's name to a path. All items of an array have the same path, as in `value.items[].price`. */
export const pathOf = (parent: string, holder: unknown, name: string): string =>
  Array.isArray(holder) || types.isSet(holder) ? `${parent}[]` : `${parent}.${name}`

export function isSame(one: unknown, other: unknown, compared = new Map<object, object>()): boolean {
  if (one === other || Object.is(one, other)) return true
  if (!isObject(one) || !isObject(other)) return typeof one === 'function' && typeof other === 'function'
  if (compared.get(one) === other) return true
  compared.set(one, other)
  if (Array.isArray(one)) {
    if (!Array.isArray(other) || one.length !== other.length) return false
  } else if (!isPlainObject(one) || !isPlainObject(other)) {
    if (types.isUint8Array(one) && types.isUint8Array(other)) return Buffer.compare(one, other) === 0
    if (classOf(one) !== classOf(other) || !isSame(internalsOf(one), internalsOf(other), compared)) return false
  }
  return (
    Object.keys(one).every((name) => isSame(one[name], fieldOf(other, name), compared)) &&
    Object.keys(other).every((name) => Object.hasOwn(one, name) || other[name] === undefined)
  )
}

/** Returns what an instance shows of the content that is not in its properties. */
function internalsOf(value: object): unknown {
  if (types.isMap(value) || types.isSet(value)) return [...value]
  if (types.isAnyArrayBuffer(value)) return new Uint8Array(value)
  if ('toJSON' in value) return jsonFormOf(value)
  return typeOf(value) === 'Object' ? undefined : value.toString?.()
}

/** Calls `visit` for a value and for everything in it. */
function walk(value: unknown, visit: (part: unknown, path: string) => void, path = 'value', seen = new Set()): void {
  visit(value, path)
  if (!isObject(value) || ArrayBuffer.isView(value) || seen.has(value)) return
  seen.add(value)
  const entries = types.isMap(value) || types.isSet(value) ? value.entries() : Object.entries(value)
  for (const [name, part] of entries) walk(part, visit, pathOf(path, value, isObject(name) ? '*' : String(name)), seen)
}

/** Returns the primitives, dates and byte arrays in a value, with their paths. */
export function leavesOf(value: unknown): (readonly [path: string, leaf: unknown])[] {
  const leaves: [string, unknown][] = []
  walk(value, (part, path) => {
    const isLeaf = isObject(part) ? types.isDate(part) || ArrayBuffer.isView(part) : typeof part !== 'function'
    if (isLeaf && part !== undefined) leaves.push([path, part])
  })
  return leaves
}

/** Returns a string that is equal for equal leaves. */
export const textOfLeaf = (leaf: unknown): string =>
  `${typeof leaf} ${String(types.isDate(leaf) ? leaf.getTime() : leaf)}`

/** Copies the plain objects and arrays of a value, and replaces everything else in them. */
export function mapLeaves(value: unknown, replace: (leaf: unknown) => unknown): unknown {
  if (Array.isArray(value)) return value.map((item) => mapLeaves(item, replace))
  if (!isPlainObject(value)) return replace(value)
  return Object.fromEntries(Object.entries(value as Fields).map(([name, field]) => [name, mapLeaves(field, replace)]))
}

/** Whether a value may have content that `isSame` cannot see: in a closure, a promise or a private field. */
export function hasHiddenContent(value: unknown): boolean {
  let isHidden = false
  walk(value, (part) => {
    isHidden ||= typeof part === 'function' || (isObject(part) && isOpaqueInstance(part))
  })
  return isHidden
}

function isOpaqueInstance(value: object): boolean {
  if (isPlainObject(value) || Array.isArray(value) || ArrayBuffer.isView(value)) return false
  if (types.isMap(value) || types.isSet(value) || 'toJSON' in value) return false
  // Only the source of a class shows its private fields, which a compiler may have moved into a WeakMap.
  for (let type = value.constructor; typeof type === 'function'; type = Object.getPrototypeOf(type))
    if (/\.#|\.set\(this\b|__private/.test(Function.prototype.toString.call(type))) return true
  return Object.keys(value).length === 0
}

/**
 * Names a part of `written` whose content is missing from `read`, such as a Map that has become an empty object. A
 * part that has only taken another form, such as a date that has become a string, is not lost.
 */
export function findLoss(written: unknown, read: unknown, path = 'value', seen = new Set()): string | undefined {
  if (typeof written === 'number' && !Number.isFinite(written))
    return isSame(written, read) ? undefined : `${path} is ${written}`
  if (!isObject(written) || seen.has(written)) return undefined
  seen.add(written)
  if (typeof written.toJSON === 'function' && jsonFormOf(written) !== null) return undefined
  if (!['Object', 'Array'].includes(typeOf(written)) || isOpaqueInstance(written))
    return isSame(written, read) ? undefined : `${path} is an instance of ${classOf(written)}`
  for (const [name, part] of Object.entries(written)) {
    const loss = findLoss(part, fieldOf(read, name), pathOf(path, written, name), seen)
    if (loss !== undefined) return loss
  }
  return undefined
}
