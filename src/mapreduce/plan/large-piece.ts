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

/**
 * Returns the pieces around the line that is too long, with a placeholder for that line.
 * @throws InvalidArgumentError `RECORD_TOO_LARGE` if the record may not be skipped
 */
export async function withoutLongLine(file: OpenFile, piece: FilePiece, options: PlanOptions): Promise<FilePiece[]> {
  const inside = piece.start + maxRecordBytes
  let line = 1
  let start = piece.start
  for (let at = 0; at < inside; at += windowBytes) {
    const window = await file.read(at, Math.min(windowBytes, inside - at))
    line += countLineEnds(window)
    if (window.includes(10)) start = Math.max(start, at + window.lastIndexOf(10) + 1)
  }
  const end = await file.afterLineEnd(inside)
  const head = await file.read(start, windowBytes)
  const position = linePosition(file.path, line, head)
  const layout = piece.header && decodePreamble(asBuffer(piece.header))?.layout
  const isRecord =
    layout?.format === 'json'
      ? layout.shape === 'values' && (head[0]! | 0x20) === 0x7b && endOfValue(head, 0) < 0
      : layout?.format === 'csv'
        ? line > (layout.headerLine ?? 0)
        : options.records === 'lines'
  const isLongLine = isRecord && end - start > maxRecordBytes
  if (!isLongLine || !options.skipBadRecords) {
    const other = `the record at this line does not end within the ${maxRecordBytes} bytes that a task can read: write one line for each record`
    throw new InvalidArgumentError(`${position}: ${isLongLine ? longLineMessage : other}`, 'RECORD_TOO_LARGE')
  }
  const part = (from: number, to: number) => (to > from ? [{ ...piece, start: from, length: to - from }] : [])
  const placeholder = { start: 0, length: 0, header: encodePlaceholder(position) }
  return [...part(piece.start, start), placeholder, ...part(end, piece.start + piece.length)]
}
