/**
 * Finds the boundaries of JSON values without parsing them. The planner and the tasks use the same rules.
 *
 * Invariant: the results are exact for valid JSON. For anything else they only have to be deterministic, because
 * JSON.parse rejects the text later.
 */
import type { Buffer } from 'node:buffer'

const quote = 0x22
const comma = 0x2c
const backslash = 0x5c
export const arrayStart = 0x5b
export const arrayEnd = 0x5d

/** `jq --seq` writes U+001E before each value. */
export function isSpace(byte: number): boolean {
  return byte === 0x20 || byte === 10 || byte === 13 || byte === 9 || byte === 0x1e
}

export function skipSpace(bytes: Uint8Array, start: number): number {
  let at = start
  while (at < bytes.length && isSpace(bytes[at]!)) at++
  return at
}

/** Whether more of the same value must follow this byte: `{`, `[`, `,` or `:`. */
export const isOpen = (byte: number): boolean => byte === 0x7b || byte === arrayStart || byte === comma || byte === 0x3a
/** Whether this byte continues a value that began earlier: `}`, `]`, `,` or `:`. */
export const continues = (byte: number): boolean =>
  byte === 0x7d || byte === arrayEnd || byte === comma || byte === 0x3a

/**
 * Returns the offset after the first line ending at or after `from` that lies between two values, or the length of
 * the text. Inside a value, a line ending always follows an open token or precedes one that continues.
 */
export function nextBoundary(bytes: Buffer, from: number): number {
  for (let end = bytes.indexOf(10, from); end >= 0;) {
    let before = end
    while (before > 0 && isSpace(bytes[before]!)) before--
    const after = skipSpace(bytes, end)
    if (after === bytes.length) break
    if (!isOpen(bytes[before]!) && !continues(bytes[after]!)) return end + 1
    end = bytes.indexOf(10, after)
  }
  return bytes.length
}

/** Tracks the nesting of JSON that arrives in chunks. */
export class Nesting {
  /** The number of arrays and objects that are open. It is negative after a bracket that closes an outer one. */
  depth = 0
  #isInString = false
  #isEscaped = false

  /**
   * Returns the offset of the next comma at depth 0, or of the next bracket that closes to `floor`. Returns the length
   * of the chunk if there is neither.
   */
  next(chunk: Uint8Array, start: number, floor: number): number {
    const { length } = chunk
    let { depth } = this
    let isInString = this.#isInString
    let at = this.#isEscaped ? start + 1 : start
    for (; at < length; at++) {
      const byte = chunk[at]!
      if (isInString) {
        if (byte === quote) isInString = false
        else if (byte === backslash) at++
      } else if (byte === quote) isInString = true
      else if (byte === comma && depth === 0) break
      else if ((byte | 0x20) === 0x7b) depth++
      else if ((byte | 0x20) === 0x7d && --depth === floor) break
    }
    this.depth = depth
    this.#isInString = isInString
    this.#isEscaped = at > length
    return Math.min(at, length)
  }
}

/** Returns the offset after the array or object that starts at `start`, or -1 if it is not closed. */
export function endOfValue(bytes: Uint8Array, start: number): number {
  const last = new Nesting().next(bytes, start, 0)
  return last < bytes.length ? last + 1 : -1
}
