/**
 * Message schemas. A shape describes a payload, encodes it and validates it. A message is sent as a MessagePack array
 * of its fields in the order of its shape, so there are no field names that could be duplicated, missing or unexpected.
 *
 * Invariants:
 * 1. The result of `decode` has exactly the declared shape: every integer is in its range, and every string, list and
 *    byte string is within its limit.
 * 2. Any other payload is rejected with CorruptionError `MALFORMED` before it is used.
 */

import { decode, encode } from '@msgpack/msgpack'
import { isBytes } from '../../base/bytes.js'
import { CorruptionError } from '../../base/errors.js'
import { scanMessagePack } from './msgpack-scan.js'

/** Converts a value to its wire form, and validates a received wire form. */
export interface Shape<T> {
  toWire(value: T): unknown
  fromWire(wire: unknown, path: string): T
}

/** The type that a shape describes. */
export type Shaped<S> = S extends Shape<infer T> ? T : never

function reject(path: string, expected: string): never {
  throw new CorruptionError(`Malformed message: ${path} is not ${expected}`, 'MALFORMED')
}

const plain = <T>(fromWire: (wire: unknown, path: string) => T): Shape<T> => ({ toWire: (value) => value, fromWire })

/** An integer from `min` to `max`, which is at most 2^53-1. */
export const integer = (min = 0, max = Number.MAX_SAFE_INTEGER): Shape<number> =>
  plain((wire, path) => {
    if (typeof wire !== 'number' || !Number.isSafeInteger(wire) || wire < min || wire > max)
      reject(path, `an integer from ${min} to ${max}`)
    return wire
  })

/** Any finite number. */
export const finite: Shape<number> = plain((wire, path) => {
  if (typeof wire !== 'number' || !Number.isFinite(wire)) reject(path, 'a finite number')
  return wire
})

export const flag: Shape<boolean> = plain((wire, path) => {
  if (typeof wire !== 'boolean') reject(path, 'a boolean')
  return wire
})

/** A string of at most `maxLength` UTF-16 code units, which must match `pattern` if there is one. */
export const text = (maxLength: number, pattern?: RegExp): Shape<string> =>
  plain((wire, path) => {
    if (typeof wire !== 'string' || wire.length > maxLength || pattern?.test(wire) === false)
      reject(path, `a valid string of at most ${maxLength} characters`)
    return wire
  })

/** A byte string of at most `maxBytes` bytes. */
export const bytes = (maxBytes: number): Shape<Uint8Array> =>
  plain((wire, path) => {
    if (!isBytes(wire) || wire.length > maxBytes) reject(path, `a byte string of at most ${maxBytes} bytes`)
    return wire
  })

/** One of a fixed list of strings. It is sent as its index in that list. */
export const choice = <const T extends readonly string[]>(...options: T): Shape<T[number]> => ({
  toWire: (value) => options.indexOf(value),
  fromWire: (wire, path) => options[integer(0, options.length - 1).fromWire(wire, path)] as T[number],
})

export const list = <T>(of: Shape<T>, maxLength: number): Shape<readonly T[]> => ({
  toWire: (values) => values.map((value) => of.toWire(value)),
  fromWire: (wire, path) => {
    if (!Array.isArray(wire) || wire.length > maxLength) reject(path, `a list of at most ${maxLength} items`)
    return wire.map((item, index) => of.fromWire(item, `${path}[${index}]`))
  },
})

/** A value or undefined. Undefined is sent as nil. */
export const optional = <T>(of: Shape<T>): Shape<T | undefined> => ({
  toWire: (value) => (value === undefined ? null : of.toWire(value)),
  fromWire: (wire, path) => (wire === null ? undefined : of.fromWire(wire, path)),
})

interface Trailing {
  readonly isTrailing: true
}

/** An optional trailing field of a message. It is sent only if it or a later field has a value. */
export const trailing = <T>(of: Shape<T>): Shape<T | undefined> & Trailing => ({ ...optional(of), isTrailing: true })

type Fields<T> = { readonly [K in keyof T as T[K] extends Trailing ? never : K]: Shaped<T[K]> } & {
  readonly [K in keyof T as T[K] extends Trailing ? K : never]?: Shaped<T[K]>
}

/** An object whose fields are sent in the order of their declaration. */
export const fields = <T extends Record<string, Shape<unknown>>>(shapes: T): Shape<Fields<T>> => {
  const entries = Object.entries(shapes)
  const minLength = entries.findLastIndex(([, shape]) => !('isTrailing' in shape)) + 1
  const endsWithNil = (wire: readonly unknown[]): boolean => wire.length > minLength && wire.at(-1) === null
  return {
    toWire: (value) => {
      const wire = entries.map(([name, shape]) => shape.toWire(value[name as keyof Fields<T>]))
      while (endsWithNil(wire)) wire.pop()
      return wire
    },
    fromWire: (wire, path) => {
      if (!Array.isArray(wire) || wire.length < minLength || wire.length > entries.length || endsWithNil(wire))
        reject(path, `a list of ${entries.length} fields`)
      const present = entries.slice(0, wire.length)
      return Object.fromEntries(
        present.map(([name, shape], index) => [name, shape.fromWire(wire[index], `${path}.${name}`)]),
      ) as Fields<T>
    },
  }
}

/** A discriminated union: `kind` selects one of several shapes. */
export const variants = <T extends Record<string, Shape<object>>>(
  shapes: T,
): Shape<{ readonly [K in keyof T]: { readonly kind: K } & Shaped<T[K]> }[keyof T]> => {
  type Any = { readonly [K in keyof T]: { readonly kind: K } & Shaped<T[K]> }[keyof T]
  const kinds = Object.keys(shapes)
  return {
    toWire: (value) => [kinds.indexOf(value.kind as string), (shapes[value.kind] as Shape<object>).toWire(value)],
    fromWire: (wire, path) => {
      if (!Array.isArray(wire) || wire.length !== 2) reject(path, 'a pair of a kind and its fields')
      const kind = kinds[integer(0, kinds.length - 1).fromWire(wire[0], `${path}.kind`)] as string
      return { kind, ...(shapes[kind] as Shape<object>).fromWire(wire[1], `${path}.${kind}`) } as Any
    },
  }
}

/** The codec of one message type: its shape, and a limit on the number of its elements. */
export class Message<T> {
  readonly #shape: Shape<T>
  readonly #name: string
  readonly #maxElements: number

  constructor(name: string, shape: Shape<T>, maxElements = 1000) {
    this.#name = name
    this.#shape = shape
    this.#maxElements = maxElements
  }

  encode(value: T): Uint8Array {
    return encode(this.#shape.toWire(value))
  }

  /** @throws CorruptionError `MALFORMED` */
  decode(payload: Uint8Array): T {
    scanMessagePack(payload, { maxDepth: 9, maxElements: this.#maxElements, allowMaps: false })
    let wire: unknown
    try {
      wire = decode(payload)
    } catch (cause) {
      throw new CorruptionError(`Malformed message: ${this.#name} cannot be decoded`, 'MALFORMED', { cause })
    }
    return this.#shape.fromWire(wire, this.#name)
  }
}
