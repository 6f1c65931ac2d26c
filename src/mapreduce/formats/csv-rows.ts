/**
 * RowReader decides what each row of a CSV file is: data, a comment, or malformed. A file's dialect is guessed from its
 * start, so a later row may contradict the guess. Such a row is read in the dialect in which it is a complete row.
 *
 * Invariants:
 * 1. A row that is valid and has the header's width is read in the file's dialect. The exception is a quoted cell that
 *    would swallow lines that are complete rows themselves, in a file with tabs or another unusual separator.
 * 2. A malformed row is one line, so that a stray quote never takes other rows with it.
 */
import type { Buffer } from 'node:buffer'
import { type CsvDialect, RowParser } from './csv-parser.js'

export interface CsvRules extends CsvDialect {
  /** The character that starts a comment line, or the empty string for none. Undefined: comments are guessed. */
  readonly comment?: string | undefined
  /** Whether the quoting and the escapes are only guessed, so that a row may be read in another way. */
  readonly guessesQuote: boolean
  readonly guessesEscape: boolean
}

/**
 * `backslash` and `unquoted` are data in another dialect than the file's. `swallowing` is data with a quoted cell whose
 * lines look like rows.
 */
export type RowKind = 'data' | 'backslash' | 'unquoted' | 'swallowing' | 'comment' | 'malformed'

/** If this many lines after an opening quote are complete rows, the closing quote no longer matters. */
const maxExaminedLines = 100
const numberSign = 0x23

export class RowReader {
  readonly #bytes: Buffer
  readonly #rules: CsvRules
  readonly #width: number
  readonly #commentByte: number
  readonly #standard: RowParser
  #backslash: RowParser | undefined
  #unquoted: RowParser | undefined
  /** The parser that holds the cells of the last row. */
  row: RowParser
  /** The offset after the last row. */
  end = 0
  /** The offset up to which the bytes had to be examined to read the last row. */
  examined = 0

  /** `width` is the number of cells in the header, or 0 if that is not known yet. */
  constructor(bytes: Buffer, rules: CsvRules, width: number) {
    this.#bytes = bytes
    this.#rules = rules
    this.#width = width
    this.#commentByte = rules.comment === '' ? -1 : (rules.comment?.charCodeAt(0) ?? numberSign)
    this.#standard = new RowParser(bytes, rules)
    this.row = this.#standard
  }

  read(start: number): RowKind {
    this.examined = 0
    if (this.#bytes[start] === this.#commentByte && this.#isComment(start)) return 'comment'
    const row = this.#use(this.#standard.parse(start))
    if (!row.hasQuotes || (row.count === this.#width && row.fault === undefined && !row.spansLines)) return 'data'
    return this.#readIrregular(start, row)
  }

  #use(row: RowParser): RowParser {
    this.row = row
    this.end = row.end
    if (row.end > this.examined) this.examined = row.end
    return row
  }

  /** Parses one line with its quotes as text. */
  #line(start: number): RowParser {
    this.#unquoted ??= new RowParser(this.#bytes, { ...this.#rules, quote: '' })
    return this.#unquoted.parse(start)
  }

  /** A row of data may start with `#` too, as in `#1,Ann` or `#fff,white`. */
  #isComment(start: number): boolean {
    const { count } = this.#use(this.#line(start))
    if (this.#rules.comment !== undefined) return true
    const isProse = this.#bytes[start + 1] === 0x20 || this.#bytes[start + 1] === numberSign
    if (this.#width < 2 || count === this.#width || (count > 1 && !isProse)) return false
    const row = this.#standard.parse(start)
    this.examined = Math.max(this.examined, row.end)
    return row.fault !== undefined || row.count !== this.#width
  }

  #readIrregular(start: number, row: RowParser): RowKind {
    const { separator, escape: style, guessesQuote, guessesEscape } = this.#rules
    const width = this.#width
    const isInvalid = row.fault !== undefined || (width > 0 && row.count !== width)
    // Programs that write commas or semicolons quote their cells, because these characters are common in text.
    const mayLackQuoting = guessesQuote && width > 1 && separator !== ',' && separator !== ';'
    const lines = guessesQuote && width > 1 && row.spansLines ? this.#countCompleteLines(start, row.end) : 0
    if (mayLackQuoting && lines === maxExaminedLines) {
      this.examined = this.#unquoted!.end
      return this.#readUnquoted(start)
    }
    if (isInvalid && guessesEscape && style === '"' && this.#bytes.subarray(start, row.end).includes('\\"')) {
      this.#backslash ??= new RowParser(this.#bytes, { ...this.#rules, escape: '\\' })
      const { fault, count } = this.#use(this.#backslash.parse(start))
      if (fault === undefined && (width === 0 || count === width)) return 'backslash'
    }
    if (mayLackQuoting && (lines > 1 || (isInvalid && this.#line(start).count === width)))
      return this.#readUnquoted(start)
    this.#use(row)
    if (row.fault === undefined) return lines > (width > 2 ? 1 : 2) ? 'swallowing' : 'data'
    if (row.fault === 'stray' && !row.spansLines) return 'data'
    this.end = this.#line(start).end
    return 'malformed'
  }

  #readUnquoted(start: number): RowKind {
    this.#use(this.#line(start))
    return 'unquoted'
  }

  /** Counts the lines in a range if each of them has the header's width, and returns 0 otherwise. */
  #countCompleteLines(start: number, end: number): number {
    let lines = 0
    for (let at = start; at < end && lines < maxExaminedLines; lines++) {
      const line = this.#line(at)
      // In a table of two columns, a line of a cell that is indented by a tab has the header's width too.
      if (line.count !== this.#width || (this.#width === 2 && line.cell(0) === '')) return 0
      at = line.end
    }
    return lines
  }
}
