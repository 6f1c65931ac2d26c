/**
 * CellMatcher finds the cells of the regular rows of a CSV file. It first lists the separators, quotes and line endings
 * of a window, four bytes at a time, and then looks only at those marks.
 *
 * Invariant: if it matches a row, RowReader reads the same cells from it, as plain data of the header's width. It leaves
 * every other row to RowReader.
 */
import { Buffer, isAscii } from 'node:buffer'
import { endianness } from 'node:os'
import type { CsvRules } from './csv-rows.js'

/** A string of this size is collected with the young generation. */
const maxWindowBytes = 32 * 1024

/** Writes the offsets of the separators, quotes and control characters up to \r into `marks`, and returns their number. */
function listMarks(words: Int32Array, count: number, separator: number, quote: number, marks: Uint16Array): number {
  const separators = Math.imul(separator, 0x01010101)
  const quotes = Math.imul(quote, 0x01010101)
  let found = 0
  for (let at = 0; at < count; at++) {
    const word = words[at]!
    const low = word & 0x7f7f7f7f
    // Each sum sets the top bit of every byte that is not such a mark, and carries nothing into the next byte.
    const others = ((low ^ separators) + 0x7f7f7f7f) & ((low ^ quotes) + 0x7f7f7f7f) & (low + 0x72727272)
    for (let bits = (~(others | word) >>> 7) & 0x01010101; bits !== 0; bits &= bits - 1)
      marks[found++] = 4 * at + ((31 - Math.clz32(bits & -bits)) >> 3)
  }
  return found
}

export class CellMatcher {
  readonly #bytes: Buffer
  readonly #separator: number
  /** Without quoting it is the separator, which is always tested first. */
  readonly #quote: number
  readonly #comment: number
  /** An aligned copy of whole lines, in three forms, and its range in the bytes. */
  readonly #words: Int32Array
  readonly #window: Buffer
  #text = ''
  #windowStart = 0
  #windowEnd = 0
  #isAscii = true
  readonly #marks: Uint16Array
  #markCount = 0
  #nextMark = 0
  /** The offset in the window at which each cell of the row starts, and at which one more would. */
  readonly #starts: Uint16Array
  /** The offset after the last row that has matched. */
  end = 0

  static supports(rules: CsvRules): boolean {
    return rules.escape === '"' && endianness() === 'LE'
  }

  constructor(bytes: Buffer, { separator, quote, comment }: CsvRules, width: number) {
    this.#bytes = bytes
    this.#separator = separator.charCodeAt(0)
    this.#quote = (quote || separator).charCodeAt(0)
    this.#comment = (comment || '#').charCodeAt(0)
    this.#words = new Int32Array(Math.ceil(Math.min(bytes.length, maxWindowBytes) / 4))
    this.#window = Buffer.from(this.#words.buffer)
    this.#marks = new Uint16Array(this.#window.length)
    this.#starts = new Uint16Array(width + 1)
  }

  /** Matches the row at an offset, which is not before the end of the last match. */
  match(offset: number): boolean {
    if (offset >= this.#windowEnd) this.#moveWindow(offset)
    const window = this.#window
    const marks = this.#marks
    const count = this.#markCount
    const starts = this.#starts
    let start = offset - this.#windowStart
    let next = this.#nextMark
    while (next < count && marks[next]! < start) next++
    this.#nextMark = next
    if (window[start] === this.#comment) return false
    // The window ends with a line feed, at which each of these loops ends.
    for (let column = 0; next < count && column < starts.length - 1;) {
      starts[column++] = start
      let at = marks[next++]!
      if (at === start && this.#isQuote(at)) {
        for (at = marks[next++]!; window[at] === this.#separator;) at = marks[next++]!
        if (window[at] !== this.#quote || marks[next++] !== ++at) return false
      }
      start = at + 1
      if (window[at] === this.#separator) continue
      if (window[at] === 13) at++
      if (window[at] !== 10 || column < starts.length - 1) return false
      starts[column] = start
      this.#nextMark = next
      this.end = this.#windowStart + at + 1
      return true
    }
    return false
  }

  #isQuote(at: number): boolean {
    return this.#window[at] === this.#quote && this.#quote !== this.#separator
  }

  /** Returns a cell of the last match. */
  cell(column: number): string {
    const start = this.#starts[column]!
    const end = this.#starts[column + 1]! - 1
    if (start === end) return ''
    if (this.#isQuote(start)) return this.#decode(start + 1, end - 1)
    const text = this.#decode(start, end)
    return this.#isAscii && this.#window[start]! > 0x20 && this.#window[end - 1]! > 0x20 ? text : text.trim()
  }

  #decode(start: number, end: number): string {
    if (!this.#isAscii)
      for (let at = start; at < end; at++)
        if (this.#window[at]! > 0x7f) return this.#window.toString('utf8', start, end)
    return this.#text.slice(start, end)
  }

  #moveWindow(offset: number): void {
    const bytes = this.#bytes.subarray(offset, offset + this.#window.length)
    const length = bytes.lastIndexOf(10) + 1
    this.#window.set(bytes)
    this.#window.fill(0xff, length)
    this.#text = bytes.toString('latin1', 0, length)
    this.#isAscii = isAscii(bytes)
    this.#windowStart = offset
    this.#windowEnd = offset + (length || bytes.length)
    this.#markCount = listMarks(this.#words, (length + 3) >> 2, this.#separator, this.#quote, this.#marks)
    this.#nextMark = 0
  }
}
