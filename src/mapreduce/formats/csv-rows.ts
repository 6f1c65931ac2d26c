/**
 * RowReader decides what each row of a CSV file is: data, a comment, or malformed.
 *
 * Invariants:
 * 1. All rows of a file are read in one dialect.
 * 2. A malformed row is one line, so that a stray quote never takes other rows with it.
 */
import type { Buffer } from 'node:buffer'
import { type CsvDialect, RowParser } from './csv-parser.js'

export interface CsvRules extends CsvDialect {
  /** The character that starts a comment line. Without one, no line is a comment. */
  readonly comment?: string | undefined
}

export type RowKind = 'data' | 'comment' | 'malformed'

export class RowReader {
  readonly #bytes: Buffer
  readonly #rules: CsvRules
  readonly #commentByte: number
  #unquoted: RowParser | undefined
  /** The parser that holds the cells of the last row that was not a comment. */
  readonly row: RowParser
  /** The offset after the last row. */
  end = 0
  /** The offset up to which the bytes had to be examined to read the last row. */
  examined = 0

  constructor(bytes: Buffer, rules: CsvRules) {
    this.#bytes = bytes
    this.#rules = rules
    this.#commentByte = rules.comment ? rules.comment.charCodeAt(0) : -1
    this.row = new RowParser(bytes, rules)
  }

  read(start: number): RowKind {
    if (this.#bytes[start] === this.#commentByte) {
      this.end = this.examined = this.lineAt(start).end
      return 'comment'
    }
    const { end, fault, spansLines } = this.row.parse(start)
    this.end = this.examined = end
    if (fault === undefined || (fault === 'stray' && !spansLines)) return 'data'
    this.end = this.lineAt(start).end
    return 'malformed'
  }

  /** Parses one line with its quotes as text. */
  lineAt(start: number): RowParser {
    this.#unquoted ??= new RowParser(this.#bytes, { ...this.#rules, quote: '' })
    return this.#unquoted.parse(start)
  }

  /** Whether the last row, which starts at `start`, has several lines that would each be a row of `width` cells. */
  swallowsRows(start: number, width: number): boolean {
    if (!this.row.spansLines || width < 2) return false
    for (let at = start; at < this.end;) {
      const line = this.lineAt(at)
      // In a table of two columns, a line of a cell that is indented by a tab has the header's width too.
      if (line.count !== width || (width === 2 && line.cell(0) === '')) return false
      at = line.end
    }
    return true
  }
}
