/**
 * A line that no split can hold is replaced by a placeholder, which its task reports as a bad record.
 *
 * Invariant: a placeholder is an entry at offset 0 that starts like a corrupt gzip file, which no valid input does.
 */
import { Buffer } from 'node:buffer'
import { limits } from '../api/limits.js'
import { formatPosition } from './record-position.js'

/** This leaves room for a preamble. */
export const maxRecordBytes = limits.maxSplitBytes - limits.maxPieceBytes
export const longLineMessage = `the line exceeds the limit of ${maxRecordBytes} bytes: divide it into one line for each record`
const mark = '\x1f\x8b\x08quorate-long-line '

/** `head` is the start of the line. */
export function linePosition(key: string, line: number, head: Buffer): string {
  return formatPosition({ key, line, text: head.toString('utf8', 0, 500).split('\n', 1)[0]! })
}

export function encodePlaceholder(position: string): Buffer {
  return Buffer.concat([Buffer.from(mark, 'latin1'), Buffer.from(position)])
}

/** Returns the position of the line, or undefined if the content is not a placeholder. */
export function decodePlaceholder(content: Buffer): string | undefined {
  const isMarked = content[0] === mark.charCodeAt(0) && content.toString('latin1', 0, mark.length) === mark
  return isMarked ? content.toString('utf8', mark.length) : undefined
}
