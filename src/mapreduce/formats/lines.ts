/**
 * Reads each line of an entry as a record.
 *
 * Invariant: the line ending is not part of the record, and the last line may lack one. A final line ending does not
 * create an empty line. Invalid UTF-8 is an error only if the job reads `text`, because it may use just the bytes.
 */
import { isAscii } from 'node:buffer'
import type { Entry } from './entry.js'
import { type MapRecord, SplitRecord } from './records.js'

/** Text is decoded in chunks of about this size, which makes splitting it into lines cheap. */
const chunkBytes = 64 * 1024
const lineEnd = 10
const carriageReturn = 13

export async function readLines(entry: Entry, map: MapRecord): Promise<void> {
  const { text: bytes, offsetDelta } = entry
  for (let start = 0; start < bytes.length;) {
    const chunk = new Chunk(bytes, start)
    while (start < chunk.end) {
      const stop = chunk.lineEndFrom(start)
      const end = stop > start && bytes[stop - 1] === carriageReturn ? stop - 1 : stop
      entry.at = start
      entry.records++
      const pending = map(new SplitRecord(entry, start + offsetDelta, bytes, start, end, chunk.textOf(start, end)))
      if (pending !== undefined) await pending
      start = stop + 1
    }
  }
}

/** About `chunkBytes` of whole lines. All offsets refer to the bytes of the entry. */
class Chunk {
  readonly end: number
  readonly #bytes: Buffer
  readonly #start: number
  /** Only ASCII is decoded for many lines at once, because its characters have the same offsets as its bytes. */
  readonly #text: string | undefined

  constructor(bytes: Buffer, start: number) {
    const lastLineEnd = start + chunkBytes < bytes.length ? bytes.indexOf(lineEnd, start + chunkBytes - 1) : -1
    this.end = lastLineEnd < 0 ? bytes.length : lastLineEnd + 1
    this.#bytes = bytes
    this.#start = start
    this.#text = isAscii(bytes.subarray(start, this.end)) ? bytes.toString('latin1', start, this.end) : undefined
  }

  /** Returns the offset of the next \n, or the end of the chunk if there is none. */
  lineEndFrom(offset: number): number {
    if (this.#text === undefined) {
      const found = this.#bytes.indexOf(lineEnd, offset)
      return found < 0 ? this.end : found
    }
    const found = this.#text.indexOf('\n', offset - this.#start)
    return found < 0 ? this.end : this.#start + found
  }

  /** Returns undefined if the chunk is not decoded. The record then decodes its own bytes on demand. */
  textOf(start: number, end: number): string | undefined {
    return this.#text?.slice(start - this.#start, end - this.#start)
  }
}
