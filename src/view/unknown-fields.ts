/**
 * Carries the stored fields that a schema strips through an update. The object that lacks them gets a marker under an
 * enumerable symbol, so `{ ...value }` has the marker too, and a new object does not.
 *
 * Invariants:
 * 1. A marker counts only in the update or attempt that has read it, for the same key, and at the same path.
 * 2. The fields are private to their marker, so nothing that prints, compares or serializes a value reveals them.
 * 3. No function here modifies its argument, which may be frozen or shared.
 */
import { toBytes, toLatin1 } from '../base/bytes.js'
import { unknownFieldsKey } from '../base/values/value-check.js'
import type { KeyLike } from '../kv/kv.js'
import { fieldOf, findDifference, isPlainObject } from './value-contents.js'

/** Where a value is read and written. `scope` identifies one run of an update's function, or one attempt. */
export interface Origin {
  readonly scope: object
  readonly key: KeyLike
}

type Fields = Record<string | symbol, unknown>
type Path = readonly string[]
type Field = readonly [name: string, value: unknown]

/** The unknown fields of the object at one path. */
export interface KeptFields {
  readonly path: Path
  readonly fields: readonly Field[]
}

const maxQuickDepth = 16

const nameOf = (key: KeyLike): string => toLatin1(toBytes(key))

class UnknownFields {
  /** The application may keep a value for longer than its transaction. */
  readonly #scope: WeakRef<object>
  readonly #name: string
  readonly #kept: KeptFields

  constructor({ scope, key }: Origin, kept: KeptFields) {
    this.#scope = new WeakRef(scope)
    this.#name = nameOf(key)
    this.#kept = kept
  }

  /** Returns the fields of a marker if `value` has it where it was read. */
  static passedOn(marker: unknown, value: unknown, { scope, key }: Origin): KeptFields[] {
    if (typeof marker !== 'object' || marker === null || !(#kept in marker)) return []
    if (marker.#scope.deref() !== scope || marker.#name !== nameOf(key)) return []
    const { path, fields } = marker.#kept
    const holder = path.reduce(fieldOf, value) as Fields | undefined
    if (holder?.[unknownFieldsKey] !== marker) return []
    // An update that names a field means to change it, which its schema cannot do.
    return [{ path, fields: fields.filter(([name]) => !Object.hasOwn(holder, name)) }]
  }
}

/** Returns a schema's output with a marker in each plain object, outside of arrays, that lacks stored fields. */
export function withMarkers<Value>(output: Value, stored: unknown, origin: Origin, path: Path = []): Value {
  if (output === stored || !isPlainObject(output) || !isPlainObject(stored)) return output
  let changes: Fields | undefined
  const fields: Field[] = []
  for (const name of Object.keys(stored)) {
    const field = stored[name]
    if (!Object.hasOwn(output, name)) {
      if (field !== undefined) fields.push([name, field])
    } else if (typeof field === 'object' && field !== output[name]) {
      const marked = withMarkers(output[name], field, origin, [...path, name])
      if (marked !== output[name]) changes = { ...changes, [name]: marked }
    }
  }
  if (fields.length > 0) changes = { ...changes, [unknownFieldsKey]: new UnknownFields(origin, { path, fields }) }
  if (changes === undefined) return output
  const copy = { ...output, ...changes }
  return Object.isFrozen(output) ? Object.freeze(copy) : copy
}

/** Spares the usual put all allocations. A deep value may contain itself, and is left to the full search. */
function mayHaveMarkers(value: unknown, depth: number): boolean {
  if (typeof value !== 'object' || value === null || ArrayBuffer.isView(value)) return false
  if (depth === maxQuickDepth || unknownFieldsKey in value) return true
  if (Array.isArray(value)) return value.some((item) => mayHaveMarkers(item, depth + 1))
  for (const name in value) if (mayHaveMarkers((value as Fields)[name], depth + 1)) return true
  return false
}

/**
 * Separates a value from its markers, which a schema may refuse as invalid keys. `kept` has the fields that the value
 * passes on, and is empty without an origin.
 */
export function takeMarkers(input: unknown, origin?: Origin): { value: unknown; kept: readonly KeptFields[] } {
  const kept: KeptFields[] = []
  if (!mayHaveMarkers(input, 0)) return { value: input, kept }
  const copies = new Map<object, unknown>()
  const unmarked = (value: unknown): unknown => {
    if (!isPlainObject(value) && !Array.isArray(value)) return value
    // A value may contain itself.
    if (copies.has(value)) return copies.get(value)
    copies.set(value, value)
    const original = value as Fields
    let copy: Fields | undefined
    if (unknownFieldsKey in original) {
      const { [unknownFieldsKey]: marker, ...others } = original
      if (origin !== undefined) kept.push(...UnknownFields.passedOn(marker, input, origin))
      copy = others
    }
    for (const name of Array.isArray(value) ? value.keys() : Object.keys(value)) {
      const field = original[name]
      const own = typeof field === 'object' ? unmarked(field) : field
      if (Object.is(own, field)) continue
      copy ??= (Array.isArray(value) ? value.slice() : { ...value }) as Fields
      copy[name] = own
    }
    if (copy !== undefined) copies.set(value, copy)
    return copy ?? value
  }
  return { value: unmarked(input), kept }
}

/** Returns a copy of a value that also has the kept fields. An object that has no place for them stays as it is. */
export function withFields(value: unknown, kept: readonly KeptFields[]): unknown {
  const add = (holder: unknown, [name, ...rest]: Path, fields: readonly Field[]): unknown => {
    if (!isPlainObject(holder)) return holder
    if (name === undefined) return { ...holder, ...Object.fromEntries(fields), ...holder }
    return Object.hasOwn(holder, name) ? { ...holder, [name]: add(holder[name], rest, fields) } : holder
  }
  return kept.reduce((result, { path, fields }) => add(result, path, fields), value)
}

/** Returns the path of an object whose kept fields a value lacks. */
export function findMissing(value: unknown, kept: readonly KeptFields[]): string | undefined {
  const isMissing = ({ path, fields }: KeptFields) =>
    fields.some(([name, field]) => findDifference(field, [...path, name].reduce(fieldOf, value)) !== undefined)
  const missing = kept.find(isMissing)
  return missing && ['value', ...missing.path].join('.')
}

export const pathsOf = (kept: readonly KeptFields[]): string[] =>
  kept.flatMap(({ path, fields }) => fields.map(([name]) => ['value', ...path, name].join('.')))
