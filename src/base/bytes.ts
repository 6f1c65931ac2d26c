/** Bytes and hashes used by more than one layer. */

/** FNV-1a, 32 bits, of bytes: places keys in shards. */
export function fnv1a(bytes: Uint8Array, start = 0, end = bytes.length): number {
  let hash = 0x811c9dc5
  for (let i = start; i < end; i++) hash = Math.imul(hash ^ bytes[i]!, 0x01000193)
  return hash >>> 0
}

/** Whether a value is bytes, of whatever realm (`node:vm`, Jest): `instanceof` knows those of its own alone. */
export function isBytes(value: unknown): value is Uint8Array {
  return ArrayBuffer.isView(value)
}

/** Bytes of a string (UTF-8) or the bytes themselves. What is neither stays as it is, for whoever checks it. */
export function toBytes(value: string | Uint8Array): Uint8Array {
  if (typeof value === 'string') return Buffer.from(value, 'utf8')
  return isBytes(value) && !(value instanceof Uint8Array) ? asBuffer(value) : value
}

/** A Buffer over the same memory: comparing and slicing Buffers is cheap. */
export function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}

/** Bytes as a string of one UTF-16 unit a byte: compares like the bytes and is a fast Map key. */
export function toLatin1(bytes: Uint8Array): string {
  return asBuffer(bytes).toString('latin1')
}

/** The inverse of `toLatin1`. */
export function fromLatin1(text: string): Buffer {
  return Buffer.from(text, 'latin1')
}

/** How many bytes at their beginning are the same. */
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
