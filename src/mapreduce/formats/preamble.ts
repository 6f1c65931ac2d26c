/**
 * The preamble tells a task how to read a piece of a file without the rest of the file:
 *
 *     preamble := mark, layout as JSON, \n, attachment
 */
import { Buffer } from 'node:buffer'
import type { CsvPieceLayout } from './csv.js'
import type { JsonLayout } from './json.js'

const mark = '\x1equorate-piece '

export type Layout =
  | ({ readonly format: 'csv' } & CsvPieceLayout)
  | ({ readonly format: 'json' } & JsonLayout)
  | { readonly format: 'parquet' }

/** A range of a file that can be read by itself, if `header` precedes it. */
export interface FilePiece {
  readonly start: number
  readonly length: number
  readonly header?: Uint8Array | undefined
}

/** `attachment` is binary metadata that the reader needs. A preamble must stay below `limits.maxPieceBytes`. */
export function encodePreamble(layout: Layout, attachment: Uint8Array = new Uint8Array(0)): Buffer {
  return Buffer.concat([Buffer.from(`${mark}${JSON.stringify([layout, attachment.length])}\n`), attachment])
}

/** Returns undefined if the piece has no preamble. */
export function decodePreamble(piece: Buffer): { layout: Layout; attachment: Buffer; content: Buffer } | undefined {
  if (piece[0] !== mark.charCodeAt(0) || piece.toString('latin1', 0, mark.length) !== mark) return undefined
  const end = piece.indexOf(10) + 1
  const [layout, length] = JSON.parse(piece.toString('utf8', mark.length, end)) as [Layout, number]
  return { layout, attachment: piece.subarray(end, end + length), content: piece.subarray(end + length) }
}
