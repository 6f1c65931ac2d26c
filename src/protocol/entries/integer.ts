/**
 * The signed 64-bit integers that `increment` and `sum` work with. A command encodes one in eight bytes. A stored value
 * is a decimal string, so that `get` and `put` can read and write it from any language.
 *
 * Invariant: each integer has exactly one string form (no leading zeros, no `+`, no `-0`), so the values that
 * `increment` writes can be compared as bytes.
 */
import { asBuffer } from '../../base/bytes.js'

export const integerBytes = 8
const minInteger = -(2n ** 63n)
const maxInteger = 2n ** 63n - 1n
/** The length of the longest decimal string, that of -2^63. */
const maxTextBytes = 20
const decimal = /^(0|-?[1-9][0-9]*)$/

export function isInteger(value: bigint): boolean {
  return value >= minInteger && value <= maxInteger
}

/** Encodes an integer, which must be in range, as eight bytes of big-endian two's complement. */
export function encodeInteger(value: bigint): Uint8Array {
  const bytes = Buffer.alloc(integerBytes)
  bytes.writeBigInt64BE(value)
  return bytes
}

export function decodeInteger(bytes: Uint8Array): bigint {
  return asBuffer(bytes).readBigInt64BE()
}

/** Parses a stored value. Returns null if it is not the canonical decimal string of an integer in range. */
export function parseInteger(value: Uint8Array): bigint | null {
  if (value.length === 0 || value.length > maxTextBytes) return null
  const text = asBuffer(value).toString('latin1')
  if (!decimal.test(text)) return null
  const number = BigInt(text)
  return isInteger(number) ? number : null
}

/** Adds to a stored value, which counts as 0 if it is absent. Returns the result, or the reason why there is none. */
export function addInteger(stored: Uint8Array | undefined, amount: bigint): bigint | 'notANumber' | 'outOfRange' {
  const current = stored === undefined ? 0n : parseInteger(stored)
  if (current === null) return 'notANumber'
  return isInteger(current + amount) ? current + amount : 'outOfRange'
}

/**
 * Formats an integer as a decimal string in its own memory. Responses are retained for a long time, and a small Buffer
 * would keep its whole pool alive.
 */
export function formatInteger(value: bigint): Uint8Array {
  return new Uint8Array(Buffer.from(value.toString(), 'latin1'))
}
