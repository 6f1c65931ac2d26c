/**
 * Inspects and compares the values that an application's schemas and functions return. They can be anything, including
 * instances of classes, objects of another realm and cycles.
 *
 * Invariant: the comparison ignores only what is not data: undefined properties, the order of properties, the sign of
 * zero, the kind of a byte array and the identity of functions.
 */
import { types } from 'node:util'
import { jsonFormOf } from '../base/values/value-check.js'

type Fields = Record<string, unknown>

const isObject = (value: unknown): value is Fields => typeof value === 'object' && value !== null
const typeOf = (value: unknown): string => Object.prototype.toString.call(value).slice(8, -1)
const classOf = (value: object): unknown => (isPlainObject(value) ? 'Object' : value.constructor?.name)

export function isPlainObject(value: unknown): value is Fields {
  if (!isObject(value)) return false
  const prototype = Object.getPrototypeOf(value)
  return prototype === Object.prototype || prototype === null || Object.getPrototypeOf(prototype) === null
}

/** Returns an own property, an item of an array or an entry of a map. */
export function fieldOf(value: unknown, name: string): unknown {
  if (!isObject(value)) return undefined
  if (Object.hasOwn(value, name)) return value[name]
  return types.isMap(value) ? value.get(name) : undefined
}

/** Appends a property's name to a path. All items of an array have the same path, as in `value.items[].price`. */
const pathOf = (parent: string, holder: unknown, name: string): string =>
  Array.isArray(holder) || types.isSet(holder) ? `${parent}[]` : `${parent}.${name}`

/** Returns the path of a part in which two values differ, or undefined if they are the same. */
export function findDifference(
  one: unknown,
  other: unknown,
  path = 'value',
  compared = new Map<object, object>(),
): string | undefined {
  if (one === other || Object.is(one, other)) return undefined
  if (!isObject(one) || !isObject(other))
    return typeof one === 'function' && typeof other === 'function' ? undefined : path
  if (compared.get(one) === other) return undefined
  compared.set(one, other)
  if (Array.isArray(one)) {
    if (!Array.isArray(other) || one.length !== other.length) return path
  } else if (!isPlainObject(one) || !isPlainObject(other)) {
    if (types.isUint8Array(one) && types.isUint8Array(other)) return Buffer.compare(one, other) === 0 ? undefined : path
    if (classOf(one) !== classOf(other) || findDifference(internalsOf(one), internalsOf(other), path, compared))
      return path
  }
  for (const name of Object.keys(one)) {
    const [own, others] = [one[name], fieldOf(other, name)]
    const found = own === others ? undefined : findDifference(own, others, pathOf(path, one, name), compared)
    if (found !== undefined) return found
  }
  const added = Object.keys(other).find((name) => !Object.hasOwn(one, name) && other[name] !== undefined)
  return added === undefined ? undefined : pathOf(path, other, added)
}

/** Returns the path of a field of a stored value that a schema's output lacks, or undefined if it has them all. */
export function findStripped(stored: unknown, output: unknown, path = 'value'): string | undefined {
  if (stored === output || !(isPlainObject(stored) || Array.isArray(stored))) return undefined
  for (const name of Object.keys(stored)) {
    const field = (stored as Fields)[name]
    if (field === undefined) continue
    const kept = fieldOf(output, name)
    // A schema may read null as undefined, which loses nothing.
    if (kept === undefined && !(field === null && isObject(output) && Object.hasOwn(output, name)))
      return pathOf(path, stored, name)
    const found = isObject(field) ? findStripped(field, kept, pathOf(path, stored, name)) : undefined
    if (found !== undefined) return found
  }
  return undefined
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

/** Whether a value has an instance with private fields, whose content no comparison can see. */
export function hasPrivateFields(value: unknown): boolean {
  let isFound = false
  walk(value, (part) => {
    if (!isObject(part) || classOf(part) === 'Object' || Array.isArray(part) || 'toJSON' in part) return
    // Only the source of a class shows its private fields, which a compiler may have moved into a WeakMap.
    for (let type = part.constructor; typeof type === 'function'; type = Object.getPrototypeOf(type))
      isFound ||= /\.#|\.set\(this\b|__private/.test(Function.prototype.toString.call(type))
  })
  return isFound
}
