/**
 * Chooses the options with which to read CSV that may be only a part of a file, cut at a line ending by another program.
 *
 * Invariants:
 * 1. A row that has the names of `columns` is the header. Any other row is taken for the header only if the part is known
 *    to start the file, if the job names one of its cells as a field, or with a warning.
 * 2. A guess about the dialect that other parts of the file may make differently comes with a warning.
 */
import type { Buffer } from 'node:buffer'
import { quote } from '../../base/values/raw-text.js'
import type { CsvOptions } from '../api/input.js'
import { looksLikeData, type Row, sampleBytes, sampleOf, separators, usedWidth } from './csv-header.js'
import { type DetectedCsv, detectHeader } from './csv-layout.js'
import { RowParser } from './csv-parser.js'
import { invalidRecord } from './entry.js'

export interface CsvPartOptions {
  readonly csv: CsvOptions
  /** The byte offset of the part in its file, if it is known. */
  readonly offset: number | undefined
  /** The columns that the job says it reads. */
  readonly fields: readonly string[] | undefined
  readonly warn: (text: string) => void
}

const sayWhole = 'if the input starts its file, set --file-offset 0'

export class CsvPart {
  /** The options that read this part. */
  readonly csv: CsvOptions
  readonly #head: Buffer
  readonly #options: CsvPartOptions
  readonly #separator: string | undefined

  /** `head` is the start of the part, in UTF-8. Throws `INVALID_RECORD` if the names of its columns cannot be known. */
  constructor(head: Buffer, options: CsvPartOptions) {
    this.#head = head
    this.#options = options
    this.csv = options.csv.columns === undefined ? this.#withOwnHeader() : this.#withColumns(options.csv.columns)
    this.#separator = detectHeader(head, this.csv)?.layout.separator
    if (options.offset !== 0 && this.#startsInsideCell())
      options.warn('a quote ends a cell that no quote has started: the input may have been cut inside a quoted cell')
  }

  /** Warns about characters in a chunk of the part whose meaning is guessed from the rows around them. */
  inspect(chunk: Buffer): void {
    const { csv, warn } = this.#options
    if (csv.escape === undefined && chunk.includes('\\'))
      warn('the meaning of backslashes is guessed, and may differ between the parts of a file: set `escape`')
    if (csv.quote === undefined && !',;'.includes(this.#separator ?? ',') && chunk.includes('"'))
      warn('the meaning of quotes is guessed, and may differ between the parts of a file: set `quote`')
  }

  #withOwnHeader(): CsvOptions {
    const { csv, offset, fields, warn } = this.#options
    if (offset === 0) return csv
    if (offset !== undefined)
      throw invalidRecord('this part of the file has no header: name its columns with `columns`')
    const found = detectHeader(this.#head, csv)
    if (found !== undefined && !fields?.some((field) => found.layout.header.includes(field)))
      warn(`${this.#describe(found)} is used as the header: ${sayWhole}; for parts of a file, set \`columns\``)
    return csv
  }

  #withColumns(columns: readonly string[]): CsvOptions {
    const { csv, offset, warn } = this.#options
    const candidates = csv.separator === undefined ? separators : [csv.separator]
    const headerLine = csv.headerLine ?? 1
    const isNamed = (separator: string): boolean => {
      const cells = this.#rowAt(headerLine, separator)?.layout.header
      return columns.every((name, at) => name.toLowerCase() === cells?.[at]?.toLowerCase())
    }
    const named = (offset ?? 0) === 0 ? candidates.find(isNamed) : undefined
    if (named !== undefined && columns.length > 1) {
      // A file may repeat its header, and the repetition may happen to be in that line of a later part.
      if (offset === undefined && headerLine > 1 && this.#rowAt(1, named)?.layout.header.length === columns.length)
        warn(`the lines before line ${headerLine} look like rows, but are skipped as titles: ${sayWhole}`)
      return { ...csv, separator: named, headerLine }
    }
    const options = { ...csv, separator: csv.separator ?? this.#fittingSeparator(columns.length) }
    if (named !== undefined) {
      // In a single column, a value may well equal the name.
      if (offset === undefined) warn(`${quote(columns[0]!)} is skipped as the header: ${sayWhole}`)
      return { ...options, headerLine }
    }
    if (offset === 0 || csv.headerLine === undefined) return options
    return offset === undefined && this.#hasRenamedHeader(options) ? options : { ...options, headerLine: undefined }
  }

  /** Guesses whether `headerLine` has a header whose names `columns` replaces, or a row from the middle of the file. */
  #hasRenamedHeader({ headerLine, separator }: CsvOptions): boolean {
    const found = this.#rowAt(headerLine!, separator)
    const [row, ...below] = found === undefined ? [] : sampleOf(this.#sample(found.headerStart), found.layout)
    const isHeader = row !== undefined && (isNumbered(row) || !looksLikeData(row, below))
    const subject = found === undefined ? `line ${headerLine}` : this.#describe(found)
    this.#options.warn(
      `${subject} does not have the names of \`columns\`, and ${isHeader ? 'is skipped as the header' : 'no header is skipped'}: ` +
        `${sayWhole}; for parts of a file, give \`columns\` the names in its header, without \`headerLine\``,
    )
    return isHeader
  }

  /** Returns the separator with which most rows have the given width, or undefined to leave that to the detection. */
  #fittingSeparator(width: number): string | undefined {
    const { csv, warn } = this.#options
    if (width === 1) return undefined
    const { layout } = detectHeader(this.#head, { ...csv, headerLine: undefined })!
    const mayBeWider = (csv.extraCells ?? 'fail') !== 'fail'
    const fits = (row: Row): boolean => row.cells.length >= width && (mayBeWider || usedWidth(row) <= width)
    const sample = this.#sample(0)
    const counts = separators.map((separator) => {
      if (!sample.includes(separator)) return 0
      const rules = { ...layout, separator }
      const rows = sampleOf(sample, rules)
      // A row that was cut inside a quoted cell counts too, so that it fails instead of being read in another way.
      const isCut = new RowParser(sample, rules).parse(rows.at(-1)?.end ?? 0).fault === 'unclosed'
      return rows.filter(fits).length + Number(isCut)
    })
    const best = separators.filter((_, at) => counts[at]! > 0 && counts[at] === Math.max(...counts))
    if (best.length > 1)
      warn(
        `the rows fit the separators ${best.map((each) => JSON.stringify(each)).join(' and ')} alike: set \`separator\``,
      )
    return best.some((each) => each === layout.separator) ? layout.separator : best[0]
  }

  /** Whether the first quote that is not doubled is at the end of a cell, and not at its start. */
  #startsInsideCell(): boolean {
    const { quote: mark = '"' } = this.csv
    if (mark === '') return false
    const text = this.#sample(0)
      .toString('latin1')
      .replaceAll(mark + mark, '')
    const at = text.indexOf(mark)
    const isBoundary = (character = '\n'): boolean => `${this.#separator ?? ''}\r\n`.includes(character)
    return at > 0 && !isBoundary(text[at - 1]) && isBoundary(text[at + 1])
  }

  #rowAt(headerLine: number, separator: string | undefined): DetectedCsv | undefined {
    return detectHeader(this.#head, { ...this.#options.csv, columns: undefined, separator, headerLine })
  }

  #sample(start: number): Buffer {
    return this.#head.subarray(start, start + sampleBytes)
  }

  #describe({ headerStart, headerEnd }: DetectedCsv): string {
    return `the row ${quote(this.#head.toString('utf8', headerStart, headerEnd).trimEnd())}`
  }
}

/** Whether the cells count up from 0, 1 or a year, as in a header that numbers its columns. */
function isNumbered({ cells }: Row): boolean {
  const first = Number(/^(?:[01]|(?:19|20)\d\d)$/.exec(cells[0]!)?.[0])
  return cells.length > 1 && cells.every((cell, at) => cell === `${first + at}`)
}
