/** Byte and hash helpers that several layers share. */

// The global `Buffer` is a getter, which costs a call at each use.
import { Buffer } from 'node:buffer'

/** The 32-bit FNV-1a hash of a range of bytes. It assigns keys to shards. */
export function fnv1a(bytes: Uint8Array, start = 0, end = bytes.length): number {
  let hash = 0x811c9dc5
  for (let i = start; i < end; i++) hash = Math.imul(hash ^ bytes[i]!, 0x01000193)
  return hash >>> 0
}

/** Like `fnv1a`, for the bytes of a latin1 string. */
export function fnv1aOfLatin1(text: string, start: number, end: number): number {
  let hash = 0x811c9dc5
  for (let i = start; i < end; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193)
  return hash >>> 0
}

/** Whether a value is a byte view from any realm (`node:vm`, Jest). `instanceof` recognizes only the current realm. */
export function isBytes(value: unknown): value is Uint8Array {
  return ArrayBuffer.isView(value)
}

/**
 * Encodes a string as UTF-8, and passes bytes through. Any other value is returned as is for the caller to validate.
 */
export function toBytes(value: string | Uint8Array): Uint8Array {
  if (typeof value === 'string') return Buffer.from(value, 'utf8')
  return isBytes(value) && !(value instanceof Uint8Array) ? asBuffer(value) : value
}

/** Returns a Buffer that shares the same memory. Buffers are cheap to compare and to slice. */
export function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}

/** Like `Buffer.from`, without the cost of finding out what its argument is. */
export function copyOf(bytes: Uint8Array): Buffer {
  const copy = Buffer.allocUnsafe(bytes.length)
  copy.set(bytes)
  return copy
}

/** Converts bytes to a string with one UTF-16 code unit per byte, which sorts like the bytes and is a fast Map key. */
export function toLatin1(bytes: Uint8Array): string {
  return asBuffer(bytes).toString('latin1')
}

/** Up to this length, a loop copies a string faster than a call into Node.js does. */
export const maxLoopedLength = 24

/** The inverse of `toLatin1`. */
export function fromLatin1(text: string): Buffer {
  if (text.length > maxLoopedLength) return Buffer.from(text, 'latin1')
  const bytes = Buffer.allocUnsafe(text.length)
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at)
  return bytes
}

/** The length of the common prefix of two byte arrays. */
export function commonLength(left: Uint8Array, right: Uint8Array): number {
  const length = Math.min(left.length, right.length)
  for (let index = 0; index < length; index++) if (left[index] !== right[index]) return index
  return length
}

/**
 * The smallest key that is greater than every key with this prefix, in a new buffer. Undefined when there is none: the
 * prefix is empty or consists of 0xff bytes.
 */
export function prefixEnd(prefix: Uint8Array): Buffer | undefined {
  const last = prefix.findLastIndex((byte) => byte !== 0xff)
  if (last < 0) return undefined
  const end = Buffer.from(prefix.subarray(0, last + 1))
  end[last]!++
  return end
}

/** Returns the smallest key that is greater than this one. */
export function keyAfter(key: Uint8Array): Buffer {
  return Buffer.concat([key, Buffer.from([0])])
}
