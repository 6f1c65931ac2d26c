/**
 * RawText is text whose bytes are not UTF-8, such as a line of a Latin-1 file. The built-in jobs emit it in place of a
 * string, so that such a line keeps its bytes although the job's keys are strings.
 *
 * Invariants:
 * 1. Valid UTF-8 is always a string, so equal bytes always have the same type.
 * 2. Only line output accepts RawText. Output that promises strings refuses it (task/pair-writers.ts).
 */
import { isUtf8 } from 'node:buffer'
import { asBuffer, toBytes } from '../bytes.js'

export class RawText extends Uint8Array {}

/** Decodes bytes without loss. `text` is their usual decoding, if the caller already has it. */
export function exactText(bytes: Uint8Array, text = asBuffer(bytes).toString()): string | RawText {
  return mayBeLossy(text) && !isUtf8(bytes) ? new RawText(bytes) : text
}

/** Whether decoding may have replaced bytes. This test is much cheaper than creating a view of the bytes. */
export function mayBeLossy(text: string): boolean {
  return text.includes('\ufffd')
}

/** Returns the content of a record without loss. */
export function exactTextOf(record: {
  readonly text: string
  readonly lossyText?: string
  readonly bytes: Uint8Array
}): string | RawText {
  const text = record.lossyText ?? record.text
  return mayBeLossy(text) ? exactText(record.bytes, text) : text
}

/** Concatenates text without loss. */
export function joinText(...parts: readonly (string | Uint8Array)[]): string | RawText {
  return parts.every((part) => typeof part === 'string') ? parts.join('') : exactText(Buffer.concat(parts.map(toBytes)))
}

/** Converts bytes to a string in which each byte beyond ASCII is written as `\xfc`. */
export function escapeBytes(bytes: Uint8Array): string {
  return asBuffer(bytes)
    .toString('latin1')
    .replace(/[\x80-\xff]/g, (found) => `\\x${found.charCodeAt(0).toString(16)}`)
}

/** Quotes the start of a key or a line for an error message. */
export function quote(text: string | Uint8Array): string {
  const exact = typeof text === 'string' ? text : exactText(text)
  const start = exact.slice(0, 100)
  const quoted =
    typeof start === 'string'
      ? JSON.stringify(start)
      : escapeBytes(Buffer.from(JSON.stringify(asBuffer(start).toString('latin1')), 'latin1'))
  return start.length < exact.length ? `${quoted}…` : quoted
}
