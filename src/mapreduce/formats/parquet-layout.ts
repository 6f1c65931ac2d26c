/**
 * Reads the footer of a Parquet file, and divides a large file into pieces of whole row groups.
 *
 *     piece := "\0parquet" layoutLength uint32, layout as deflated JSON, the bytes of the row groups
 *
 * Invariant: a piece can be read without its file, because its preamble repeats what it needs from the footer. A small
 * file is not divided and has no preamble.
 */
import { Buffer } from 'node:buffer'
import type { FileHandle } from 'node:fs/promises'
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { type CompressionCodec, parquetMetadata, type RowGroup, type SchemaElement } from 'hyparquet'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { limits } from '../api/limits.js'
import { isParquet, parquetPieceMark } from './text-files.js'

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
const preambleBytes = parquetPieceMark.length + 4

/** Limits the size of a preamble, which travels in the message that starts a task. */
const maxPieceChunks = 10_000

function invalid(problem: string, cause?: unknown): never {
  throw new InvalidArgumentError(`the file is ${problem}`, 'INVALID_RECORD', { cause })
}

/** Returns the number of bytes from the start of the footer to the end of the file. */
function footerBytes(head: Buffer, tail: Buffer, size: number): number {
  const end = tail.toString('latin1', tail.length - 4)
  if (end === 'PARE' && head.toString('latin1', 0, 4) === end) invalid('an encrypted Parquet file: decrypt it first')
  if (!isParquet(head) && !(end === 'PAR1' && head.toString('latin1', 0, 4) === end)) invalid('not in Parquet format')
  if (end !== 'PAR1' || size < 12) invalid('a Parquet file without a footer: it is truncated or still being written')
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
 * Returns the layout and the data of a piece or of a whole file.
 * @throws InvalidArgumentError `INVALID_RECORD`
 */
export function openPiece(content: Buffer): Layout & { readonly data: Buffer } {
  if (content.toString('latin1', 0, parquetPieceMark.length) !== parquetPieceMark) {
    const footer = content.subarray(-footerBytes(content, content, content.length))
    return { ...parseFooter(footer, content.length), data: content }
  }
  const end = preambleBytes + content.readUInt32LE(parquetPieceMark.length)
  const layout = JSON.parse(inflateRawSync(content.subarray(preambleBytes, end)).toString()) as Layout
  return { ...layout, data: content.subarray(end) }
}

/**
 * Divides a file into pieces of at most `splitBytes`, or of one row group if that is larger.
 * @throws InvalidArgumentError `INVALID_RECORD` if the file is not a complete Parquet file
 */
export async function splitParquet(
  handle: FileHandle,
  size: number,
  splitBytes: number,
): Promise<{ start: number; length: number; header: Uint8Array }[]> {
  const read = async (position: number, length: number): Promise<Buffer> => {
    const { buffer, bytesRead } = await handle.read(Buffer.alloc(length), 0, length, Math.max(position, 0))
    return buffer.subarray(0, bytesRead)
  }
  const length = footerBytes(await read(0, 8), await read(size - trailerBytes, trailerBytes), size)
  const { schema, groups } = parseFooter(await read(size - length, length), size)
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
    const header = Buffer.concat([Buffer.from(parquetPieceMark), Buffer.alloc(4), layout])
    header.writeUInt32LE(layout.length, parquetPieceMark.length)
    if (header.length > limits.maxPieceBytes) invalid(`too wide: its schema has ${schema.length} fields`)
    return { start, length: end - start, header }
  })
}
