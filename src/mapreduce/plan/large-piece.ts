/**
 * Handles a piece of a file that no split can hold.
 *
 * Invariant: only a line that is a record of its own is skipped, so no part of a larger record becomes a record.
 */

import { asBuffer } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { endOfValue } from '../formats/json-scan.js'
import { encodePlaceholder, linePosition, longLineMessage, maxRecordBytes } from '../formats/long-line.js'
import { decodePreamble, type FilePiece } from '../formats/preamble.js'
import { countLineEnds } from '../formats/record-position.js'
import type { OpenFile } from './open-file.js'
import type { PlanOptions } from './splits.js'

const windowBytes = 1024 * 1024
const lineEnd = 10
const openBracket = 0x5b
const openBrace = 0x7b

interface Line {
  /** The first line of the file has the number 1. */
  readonly number: number
  readonly start: number
  /** The offset after the line ending. */
  readonly end: number
  /** Up to `windowBytes` from the start of the line. */
  readonly head: Buffer
}

/**
 * Returns the pieces around the line that is too long, with a placeholder for that line.
 * @throws InvalidArgumentError `RECORD_TOO_LARGE` if the record may not be skipped
 */
export async function withoutLongLine(file: OpenFile, piece: FilePiece, options: PlanOptions): Promise<FilePiece[]> {
  const line = await lineAtLimit(file, piece)
  const position = linePosition(file.path, line.number, line.head)
  const isLongLine = isWholeRecord(line, piece, options) && line.end - line.start > maxRecordBytes
  if (!isLongLine || !options.skipBadRecords) {
    const other = `the record at this line does not end within the ${maxRecordBytes} bytes that a task can read: write one line for each record`
    throw new InvalidArgumentError(`${position}: ${isLongLine ? longLineMessage : other}`, 'RECORD_TOO_LARGE')
  }
  const part = (from: number, to: number) => (to > from ? [{ ...piece, start: from, length: to - from }] : [])
  const placeholder = { start: 0, length: 0, header: encodePlaceholder(position) }
  return [...part(piece.start, line.start), placeholder, ...part(line.end, piece.start + piece.length)]
}

/** Finds the line in which the piece exceeds the limit. Its number requires reading the file from its start. */
async function lineAtLimit(file: OpenFile, piece: FilePiece): Promise<Line> {
  const limit = piece.start + maxRecordBytes
  let number = 1
  let start = piece.start
  for (let at = 0; at < limit; at += windowBytes) {
    const window = await file.read(at, Math.min(windowBytes, limit - at))
    number += countLineEnds(window)
    if (window.includes(lineEnd)) start = Math.max(start, at + window.lastIndexOf(lineEnd) + 1)
  }
  return { number, start, end: await file.afterLineEnd(limit), head: await file.read(start, windowBytes) }
}

/** Whether the line is one record, as far as its head shows. */
function isWholeRecord({ number, head }: Line, piece: FilePiece, options: PlanOptions): boolean {
  const layout = piece.header && decodePreamble(asBuffer(piece.header))?.layout
  if (layout?.format === 'json') {
    const opensValue = head[0] === openBrace || head[0] === openBracket
    // A value that ends within the head shares its line with other records.
    return ['values', 'sequence'].includes(layout.shape) && opensValue && endOfValue(head, 0) < 0
  }
  if (layout?.format === 'csv') return number > (layout.headerLine ?? 0)
  return options.records === 'lines'
}
