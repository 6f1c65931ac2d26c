/**
 * Reads the footer of a Parquet file, and divides a large file into pieces of whole row groups.
 *
 * Invariant: a piece can be read without its file, because the attachment of its preamble repeats what it needs from the
 * footer, as deflated JSON. A small file is not divided and has no preamble.
 */
import type { Buffer } from 'node:buffer'
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { type CompressionCodec, parquetMetadata, type RowGroup, type SchemaElement } from 'hyparquet'
import { messageOf } from '../../base/errors.js'
import { limits } from '../api/limits.js'
import { invalidRecord } from './entry.js'
import { encodePreamble, type FilePiece } from './preamble.js'

/** The pages of one column in one row group. `start` is an offset in the file. */
export interface ColumnChunk {
  readonly start: number
  readonly length: number
  readonly codec: CompressionCodec
}

export interface GroupLayout {
  /** The number of rows in the file before this group. */
  readonly rowsBefore: number
  readonly rows: number
  /** One chunk for each leaf of the schema, in order. It is null if the column is encrypted. */
  readonly chunks: readonly (ColumnChunk | null)[]
}

interface Layout {
  readonly schema: SchemaElement[]
  readonly groups: readonly GroupLayout[]
  /** The offset in the file of the first byte of data. */
  readonly start: number
}

/** A file ends with its footer, the footer's length and "PAR1". */
const trailerBytes = 8

/** Limits the size of a preamble, which travels in the message that starts a task. */
const maxPieceChunks = 10_000

function invalid(problem: string, cause?: unknown): never {
  throw invalidRecord(`the file is ${problem}`, cause)
}

/** Returns the number of bytes from the start of the footer to the end of the file. */
function footerBytes(head: Buffer, tail: Buffer, size: number): number {
  const end = tail.toString('latin1', tail.length - 4)
  const start = head.toString('latin1', 0, 4)
  if (start === 'PARE') invalid('an encrypted Parquet file: decrypt it first')
  if (start !== 'PAR1') invalid('not in Parquet format')
  if (end !== 'PAR1' || size < 12) invalid('truncated or still being written: its Parquet footer is missing')
  const length = tail.readUInt32LE(tail.length - trailerBytes) + trailerBytes
  return length <= size - 4 ? length : invalid('corrupt: its Parquet footer is longer than the file')
}

function parseFooter(footer: Buffer, size: number): Layout {
  try {
    const metadata = parquetMetadata(footer, { geoparquet: false })
    const leaves = metadata.schema.filter(({ type }) => type !== undefined).length
    let rowsBefore = 0
    const groups = metadata.row_groups
      .filter((group) => group.num_rows > 0)
      .map((group): GroupLayout => {
        if (group.columns.length !== leaves) throw new Error('a row group does not have the columns of the schema')
        const rows = Number(group.num_rows)
        rowsBefore += rows
        const chunks = group.columns.map((column) => chunkOf(column, size - footer.length))
        return { rowsBefore: rowsBefore - rows, rows, chunks }
      })
    if (rowsBefore < metadata.num_rows) throw new Error(`it has ${rowsBefore} of ${metadata.num_rows} rows`)
    return { schema: metadata.schema, groups, start: 0 }
  } catch (cause) {
    invalid(`corrupt: its Parquet footer cannot be read: ${messageOf(cause)}`, cause)
  }
}

function chunkOf(column: RowGroup['columns'][number], dataEnd: number): ColumnChunk | null {
  const { meta_data: metadata, crypto_metadata: encryption, file_path: otherFile } = column
  if (encryption !== undefined || metadata === undefined) return null
  if (otherFile) throw new Error(`its data is in another file, ${otherFile}`)
  const start = Number(metadata.dictionary_page_offset || metadata.data_page_offset)
  const length = Number(metadata.total_compressed_size)
  if (!(start >= 4 && length >= 0 && start + length <= dataEnd)) throw new Error('a column lies outside the file')
  return { start, length, codec: metadata.codec }
}

/**
 * Returns the layout of a piece or, without an attachment, of a whole file.
 * @throws InvalidArgumentError `INVALID_RECORD`
 */
export function layoutOf(content: Buffer, attachment: Buffer | undefined): Layout {
  if (attachment !== undefined) return JSON.parse(inflateRawSync(attachment).toString()) as Layout
  return parseFooter(content.subarray(-footerBytes(content, content, content.length)), content.length)
}

/**
 * Divides a file into pieces of at most `splitBytes`, or of one row group if that is larger.
 * @throws InvalidArgumentError `INVALID_RECORD` if the file is not a complete Parquet file
 */
export async function piecesOf(
  file: { readonly size: number; read(start: number, length: number): Promise<Buffer> },
  splitBytes: number,
): Promise<FilePiece[]> {
  const { size } = file
  const tail = (length: number): Promise<Buffer> => file.read(Math.max(size - length, 0), length)
  const length = footerBytes(await file.read(0, 4), await tail(trailerBytes), size)
  const { schema, groups } = parseFooter(await tail(length), size)
  const pieces: { start: number; end: number; groups: GroupLayout[] }[] = []
  for (const group of groups) {
    const chunks = group.chunks.filter((chunk) => chunk !== null)
    const start = chunks.reduce((least, chunk) => Math.min(least, chunk.start), size)
    const end = chunks.reduce((most, chunk) => Math.max(most, chunk.start + chunk.length), start)
    const last = pieces.at(-1)
    const hasRoom = last !== undefined && last.groups.length * chunks.length < maxPieceChunks
    if (hasRoom && start >= last.end && end - last.start <= splitBytes) {
      last.groups.push(group)
      last.end = end
    } else pieces.push({ start, end, groups: [group] })
  }
  return pieces.map(({ start, end, groups }) => {
    const layout = deflateRawSync(JSON.stringify({ schema, groups, start } satisfies Layout))
    const header = encodePreamble({ format: 'parquet' }, layout)
    if (header.length > limits.maxPieceBytes) invalid(`too wide: its schema has ${schema.length} fields`)
    if (header.length + end - start > limits.maxSplitBytes - limits.maxPieceBytes)
      invalid(`written with a row group of ${end - start} bytes, which is too large: write smaller row groups`)
    return { start, length: end - start, header }
  })
}
