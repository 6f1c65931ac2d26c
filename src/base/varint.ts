/** Varints: unsigned integers up to 2^53-1, written in seven bits per byte with the low bits first. */

/** The most bytes that a varint takes. */
export const maxVarintBytes = 8

/** The number of bytes that `writeVarint` needs for a value. */
export function varintBytes(value: number): number {
  let bytes = 1
  for (let remaining = value; remaining > 0x7f; remaining = Math.floor(remaining / 128)) bytes++
  return bytes
}

/** Writes a value at `offset` and returns the offset after it. The caller makes sure that it fits. */
export function writeVarint(buffer: Uint8Array, offset: number, value: number): number {
  let position = offset
  let remaining = value
  while (remaining > 0x7f) {
    buffer[position++] = (remaining & 0x7f) | 0x80
    // Shifts work on 32 bits only.
    remaining = remaining > 0x7fffffff ? Math.floor(remaining / 128) : remaining >>> 7
  }
  buffer[position++] = remaining
  return position
}
