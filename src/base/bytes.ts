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

/**
 * Returns the same bytes in memory that holds little else. Whatever keeps bytes for longer than one call passes them
 * through this function, because a view keeps its whole buffer alive: a received frame, or one of the blocks of 64 KiB
 * from which Node.js cuts every small Buffer, also that of `Buffer.from` and `copyOf`. The result may be the argument.
 */
export function ownBytes(bytes: Uint8Array): Buffer {
  if (bytes.buffer.byteLength <= 1.25 * bytes.length) return asBuffer(bytes)
  const own = Buffer.allocUnsafeSlow(bytes.length)
  own.set(bytes)
  return own
}

/** Converts bytes to a string with one UTF-16 code unit per byte, which sorts like the bytes and is a fast Map key. */
export function toLatin1(bytes: Uint8Array): string {
  return asBuffer(bytes).toString('latin1')
}

/** Bytes in the form that is cheapest to keep: a Latin-1 string if they are few, and otherwise `ownBytes`. */
export type KeptBytes = string | Uint8Array

/** More bytes than this are kept outside the heap. */
export const maxTextBytes = 2048

/**
 * Like `ownBytes`, for a holder of many values. A string is one object, which the garbage collector moves and frees
 * cheaply. A small buffer with memory of its own takes several times as long to create.
 */
export function toKept(bytes: Uint8Array): KeptBytes {
  return bytes.length <= maxTextBytes ? toLatin1(bytes) : ownBytes(bytes)
}

/** The inverse of `toKept`. The result may share its memory with the argument. */
export function fromKept(kept: KeptBytes): Uint8Array {
  return typeof kept === 'string' ? fromLatin1(kept) : kept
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
