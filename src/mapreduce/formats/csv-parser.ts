/**
 * RowParser parses one row of CSV in one dialect. It only notes where the cells are, and decodes a cell on request. The
 * planner can therefore find row boundaries with the same code that tasks read the rows with.
 *
 * Invariants:
 * 1. A row ends with \n, \r\n, \r\r\n or \r outside of quotes.
 * 2. A quote is special only at the start of a cell. Whitespace around a cell is not part of it, unless it is quoted.
 * 3. Parsing never fails. A row with invalid quotes has a `fault`, and its cell keeps the quotes as text.
 */

import type { Buffer } from 'node:buffer'
import { stringBytes } from './record-size.js'

export type CsvEscape = '"' | '\\' | 'mysql'

export interface CsvDialect {
  readonly separator: string
  /** The empty string if cells are never quoted. */
  readonly quote: string
  readonly escape: CsvEscape
  /** By default, a line break in a cell becomes \n, so that it does not depend on the system that saved the file. */
  readonly keepsLineBreaks?: boolean | undefined
}

// The classes of bytes. They are plain numbers because every byte of a file is compared with them. Their order matters:
// the classes from `separatorMark` on end a cell.
const plain = 0
const blank = 1
const nonAscii = 2
const quoteMark = 3
const backslash = 4
const separatorMark = 5
const lineFeed = 6
const carriageReturn = 7

/** The most cells of a row that are noted. The last one also stands for any later cell that is not empty. */
export const maxCells = 2 ** 22

/** A call to decode bytes costs about as much as decoding this many. */
const decodeCallBytes = 256

// The flags of a cell.
const isQuoted = 1
const needsDecoding = 2
const needsUnescaping = 4

/** `\N` stands for NULL. It stays as it is, because cells are strings, and the empty string is a different value. */
const mysqlEscapes: Readonly<Record<string, string>> = {
  t: '\t',
  n: '\n',
  r: '\r',
  0: '\0',
  b: '\b',
  f: '\f',
  v: '\v',
  Z: '\x1a',
  N: '\\N',
}

export class RowParser {
  readonly #bytes: Buffer
  readonly #dialect: CsvDialect
  readonly #classes = new Uint8Array(256).fill(nonAscii, 0x80)
  /** The start, end and flags of each cell. */
  #cells = new Int32Array(3 * 16)
  /** The bytes with one character for each, because slicing a string is faster than decoding a buffer. */
  #source: string | undefined
  #decodedBytes = 0
  /** The number of cells in the row. */
  count = 0
  /** The offset after the row's line ending. */
  end = 0
  hasQuotes = false
  /** Whether a quoted cell contains a line break. */
  spansLines = false
  /** `stray`: text follows a closing quote. `escaped`: the same, and a backslash precedes that quote. */
  fault: 'unclosed' | 'stray' | 'escaped' | undefined

  constructor(bytes: Buffer, dialect: CsvDialect) {
    this.#bytes = bytes
    this.#dialect = dialect
    const classes = this.#classes
    for (const byte of [0x20, 9, 11, 12]) classes[byte] = blank
    classes[10] = lineFeed
    classes[13] = carriageReturn
    if (dialect.escape !== '"') classes[0x5c] = backslash
    if (dialect.quote !== '') classes[dialect.quote.charCodeAt(0)] = quoteMark
    classes[dialect.separator.charCodeAt(0)] = separatorMark
  }

  /** Parses the row that starts at the offset `start`. */
  parse(start: number): this {
    const bytes = this.#bytes
    const classes = this.#classes
    const { length } = bytes
    this.count = 0
    this.hasQuotes = false
    this.spansLines = false
    this.fault = undefined
    let at = start
    for (; ; at++) {
      while (at < length && classes[bytes[at]!] === blank) at++
      const startsWithQuote = at < length && classes[bytes[at]!] === quoteMark
      at = startsWithQuote ? this.#parseQuoted(at) : this.#parseUnquoted(at, at, 0)
      if (at >= length || classes[bytes[at]!] !== separatorMark) break
    }
    // On Windows, text mode turns a program's \r\n into \r\r\n. That is one line ending, and not an empty row.
    if (at + 2 < length && bytes[at] === 13 && bytes[at + 1] === 13 && bytes[at + 2] === 10) at++
    const isCrLf = at + 1 < length && bytes[at] === 13 && bytes[at + 1] === 10
    this.end = Math.min(isCrLf ? at + 2 : at + 1, length)
    return this
  }

  /**
   * Adds the cell at `start`, which ends at the first separator or line ending from the offset `from` on, and returns
   * the offset of that byte. `flags` describes the bytes before `from`.
   */
  #parseUnquoted(start: number, from: number, flags: number): number {
    const bytes = this.#bytes
    const classes = this.#classes
    const { length } = bytes
    let at = from
    for (; at < length; at++) {
      const kind = classes[bytes[at]!]!
      if (kind === plain) continue
      if (kind >= separatorMark) break
      if (kind === nonAscii) flags |= needsDecoding
      else if (kind === backslash && this.#dialect.escape === 'mysql' && at + 1 < length) {
        flags |= needsDecoding | needsUnescaping
        at++
      }
    }
    let end = at
    while (end > start && classes[bytes[end - 1]!] === blank) end--
    this.#add(start, end, flags)
    return at
  }

  /** Adds the cell whose opening quote is at `start`, and returns the offset of the separator or line ending after it. */
  #parseQuoted(start: number): number {
    const bytes = this.#bytes
    const classes = this.#classes
    const { length } = bytes
    let flags = isQuoted
    let at = start + 1
    this.hasQuotes = true
    for (; at < length; at++) {
      const kind = classes[bytes[at]!]!
      if (kind <= blank || kind === separatorMark) continue
      if (kind === nonAscii) flags |= needsDecoding
      else if (kind === lineFeed) this.spansLines = true
      else if (kind === quoteMark && (at + 1 === length || bytes[at + 1] !== bytes[at])) break
      else {
        flags |= needsDecoding | needsUnescaping
        if (kind !== carriageReturn) at++
      }
    }
    if (at >= length) {
      this.fault = 'unclosed'
      return this.#parseUnquoted(start, length, needsDecoding)
    }
    const closing = at++
    while (at < length && classes[bytes[at]!] === blank) at++
    if (at < length && classes[bytes[at]!]! < separatorMark) {
      this.fault ??= bytes[closing - 1] === 0x5c ? 'escaped' : 'stray'
      return this.#parseUnquoted(start, at, needsDecoding)
    }
    this.#add(start + 1, closing, flags)
    return at
  }

  #add(start: number, end: number, flags: number): void {
    let index = 3 * this.count++
    if (this.count > maxCells) {
      if (start === end) return
      index = 3 * (maxCells - 1)
    } else if (index === this.#cells.length) {
      const grown = new Int32Array(2 * index)
      grown.set(this.#cells)
      this.#cells = grown
    }
    const cells = this.#cells
    cells[index] = start
    cells[index + 1] = end
    cells[index + 2] = flags
  }

  /** Returns a cell of the row. Cells beyond the row's end are empty. */
  cell(index: number): string {
    if (index >= this.count || index >= maxCells) return ''
    const cells = this.#cells
    const start = cells[3 * index]!
    const end = cells[3 * index + 1]!
    const flags = cells[3 * index + 2]!
    if (flags <= isQuoted) {
      return this.#source?.slice(start, end) ?? this.#decodePlain(start, end)
    }
    const text = this.#bytes.toString('utf8', start, end)
    if (flags & needsUnescaping) return this.#unescape(text, (flags & isQuoted) !== 0)
    return flags & isQuoted ? text : text.trim()
  }

  /** Decodes all bytes at once, but only when so many cells are read that this is cheaper. */
  #decodePlain(start: number, end: number): string {
    this.#decodedBytes += decodeCallBytes + end - start
    if (this.#decodedBytes < Math.min(this.#bytes.length, 2 ** 20)) return this.#bytes.toString('latin1', start, end)
    this.#source = this.#bytes.toString('latin1')
    return this.#source.slice(start, end)
  }

  /** Estimates the heap that `cell` needs. A plain cell is a slice of a string that Node.js keeps outside the heap. */
  heapBytes(index: number): number {
    const flags = this.#cells[3 * index + 2]!
    if (index >= this.count || flags <= isQuoted) return 0
    const bytes = this.#bytes.subarray(this.#cells[3 * index], this.#cells[3 * index + 1])
    if (!(flags & needsUnescaping)) return stringBytes(bytes)
    let marks = 0
    for (let at = 0; at < bytes.length; at++) {
      const kind = this.#classes[bytes[at]!]
      if (kind === quoteMark || kind === backslash) marks++
    }
    // Until it is flattened, the result is a tree of strings, with nodes for each escape.
    return stringBytes(bytes) + (this.#dialect.escape === '"' ? 32 : 16) * marks
  }

  cells(): string[] {
    return Array.from({ length: this.count }, (_, index) => this.cell(index))
  }

  /** Whether the cell at `from` or a later one is not empty. */
  hasContent(from: number): boolean {
    for (let index = from; index < this.count; index++) if (this.cell(index) !== '') return true
    return false
  }

  #unescape(text: string, isInQuotes: boolean): string {
    const { quote, escape: style, keepsLineBreaks } = this.#dialect
    const normalized = !keepsLineBreaks && text.includes('\r') ? text.replace(/\r\n?/g, '\n') : text
    if (style === '"') return normalized.replaceAll(quote + quote, () => quote)
    return normalized.replace(/\\(.)|(["'`])\2/gs, (match, escaped: string | undefined) => {
      if (escaped === undefined) return isInQuotes && match[0] === quote ? quote : match
      if (style === 'mysql') return mysqlEscapes[escaped] ?? escaped
      return escaped === quote || escaped === '\\' ? escaped : match
    })
  }
}
