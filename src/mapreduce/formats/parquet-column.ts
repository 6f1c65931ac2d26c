/**
 * Steps through the values of one Parquet column in a row group. The library decodes the pages.
 *
 * Invariants:
 * 1. Only the dictionary and one page are decoded at a time. The library's own readers decode a whole row group, which
 *    can take gigabytes.
 * 2. A page that has a checksum is verified.
 */

import * as zlib from 'node:zlib'
import type { CompressionCodec, Compressors, DataReader, DecodedArray, ParquetType, SchemaTree } from 'hyparquet'
import { parquetHeader } from 'hyparquet/src/column.js'
import { DEFAULT_PARSERS } from 'hyparquet/src/convert.js'
import { decompressPage, readDataPage, readDataPageV2 } from 'hyparquet/src/datapage.js'
import { readPlain } from 'hyparquet/src/plain.js'
import { compressors as portable } from 'hyparquet-compressors'
import { messageOf } from '../../base/errors.js'
import { unzstd } from './compression.js'
import { invalidRecord } from './entry.js'
import type { Convert } from './parquet-values.js'
import { heapExcess } from './record-size.js'

/** The codecs of Node.js are faster than the portable ones, and verify checksums. */
const compressors: Compressors = {
  ...portable,
  GZIP: (page, length) => zlib.gunzipSync(page, { maxOutputLength: Math.max(length, 1) }),
  BROTLI: (page, length) => zlib.brotliDecompressSync(page, { maxOutputLength: Math.max(length, 1) }),
  ZSTD: (page) => unzstd(page),
}

type Levels = Uint8Array | Uint32Array

function readerOf(bytes: Uint8Array): DataReader {
  return { view: new DataView(bytes.buffer, bytes.byteOffset, bytes.length), offset: 0 }
}

/**
 * A column is a sequence of slots. The definition level of a slot counts the optional or repeated fields on the path to
 * the column that are present. Its repetition level tells which list the slot continues, and is 0 in a new row.
 */
export class ColumnCursor {
  readonly #name: string
  readonly #decoder: Parameters<typeof readDataPage>[2]
  readonly #chunk: Uint8Array
  readonly #reader: DataReader
  readonly #convert: Convert
  #dictionary: DecodedArray = []
  /** The entries of the dictionary that have been converted. */
  #converted: unknown[] = []
  #usesDictionary = false
  #definitions: Levels = new Uint8Array(0)
  #repetitions: Levels = new Uint8Array(0)
  #values: DecodedArray = []
  #slots = 0
  #slot = 0
  #value = 0

  /** `schemaPath` leads from the root of the schema to the column. */
  constructor(schemaPath: SchemaTree[], chunk: Uint8Array, codec: CompressionCodec, convert: Convert) {
    const { element, path } = schemaPath.at(-1) as SchemaTree
    const type = element.type as ParquetType
    this.#name = path.join('.')
    this.#decoder = { pathInSchema: path, type, element, schemaPath, codec, compressors, parsers: DEFAULT_PARSERS }
    this.#chunk = chunk
    this.#reader = readerOf(chunk)
    this.#convert = convert
  }

  get definition(): number {
    this.#requireSlot()
    return this.#definitions[this.#slot] as number
  }

  /** It is 0 after the last slot. */
  get repetition(): number {
    return this.#hasSlot() ? (this.#repetitions[this.#slot] ?? 0) : 0
  }

  /** Passes over a slot without a value. */
  skip(): void {
    this.#requireSlot()
    this.#slot++
  }

  /** Returns the value of the slot, and moves to the next one. */
  take(): unknown {
    this.skip()
    const stored = this.#values[this.#value++]
    if (!this.#usesDictionary) return this.#convert(stored ?? this.#corrupt('a page has too few values'))
    const known = this.#converted[stored]
    if (known !== undefined) return known
    const value = this.#convert(this.#dictionary[stored] ?? this.#corrupt('a value is not in its dictionary'))
    // Rows must not share an object, because `map` may change it.
    if (typeof value !== 'object') this.#converted[stored] = value
    return value
  }

  /** Throws if values remain after the last row. */
  end(): void {
    if (this.#hasSlot()) this.#corrupt('it has more values than the file has rows')
  }

  #requireSlot(): void {
    if (!this.#hasSlot()) this.#corrupt('it has fewer values than the file has rows')
  }

  #hasSlot(): boolean {
    while (this.#slot === this.#slots) {
      if (this.#reader.offset >= this.#chunk.length) return false
      try {
        this.#readPage()
      } catch (cause) {
        this.#corrupt(messageOf(cause), cause)
      }
    }
    return true
  }

  #readPage(): void {
    const { type, element, codec } = this.#decoder
    const header = parquetHeader(this.#reader)
    const start = this.#reader.offset
    const stored = this.#chunk.subarray(start, start + header.compressed_page_size)
    if (stored.length !== header.compressed_page_size) throw new Error('a page is truncated')
    this.#reader.offset += stored.length
    if (header.crc !== undefined && header.crc >>> 0 !== zlib.crc32(stored))
      throw new Error('the checksum of a page does not match')
    // The library reads values from the underlying buffer without checking the end of the view, so a corrupt length
    // would yield the bytes of other files. Each page therefore gets a buffer of its own.
    const page = (): Uint8Array => isolated(decompressPage(stored, header.uncompressed_page_size, codec, compressors))
    const { dictionary_page_header: dictionary, data_page_header: first, data_page_header_v2: second } = header
    const { num_values: slots = 0, encoding = '' } = dictionary ?? first ?? second ?? {}
    const count = slots - (second?.num_nulls ?? Number(first?.statistics?.null_count ?? 0))
    // The library makes an array of the indexes into a dictionary, and a view of each string. Numbers need no heap.
    const hasIndexes = dictionary === undefined && encoding.endsWith('_DICTIONARY')
    const views = type === 'BYTE_ARRAY' ? Math.min(count, header.uncompressed_page_size / 4) : 0
    const excess = heapExcess(`a page of ${slots} values`, hasIndexes ? 8 * count : 104 * views)
    if (excess !== undefined) throw new Error(excess)
    if (dictionary !== undefined) {
      // A column of nulls has an empty dictionary, which the LZ4 decoder rejects.
      if (dictionary.num_values === 0) return
      this.#dictionary = readPlain(readerOf(page()), type, dictionary.num_values, element.type_length)
      this.#converted = new Array(this.#dictionary.length)
      return
    }
    const data = first ?? second
    if (data === undefined || !(data.num_values >= 0)) throw new Error('a page has an unknown header')
    const decoded =
      first === undefined
        ? readDataPageV2(isolated(stored), header, this.#decoder)
        : readDataPage(page(), first, this.#decoder)
    this.#definitions = decoded.definitionLevels
    this.#repetitions = decoded.repetitionLevels
    this.#values = decoded.dataPage
    this.#usesDictionary = data.encoding.endsWith('_DICTIONARY')
    this.#slots = data.num_values
    this.#slot = 0
    this.#value = 0
  }

  #corrupt(problem: string, cause?: unknown): never {
    throw invalidRecord(`the Parquet column ${JSON.stringify(this.#name)} cannot be read: ${problem}`, cause)
  }
}

function isolated(bytes: Uint8Array): Uint8Array {
  return bytes.length === bytes.buffer.byteLength ? bytes : new Uint8Array(bytes)
}
