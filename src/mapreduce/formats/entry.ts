/**
 * Entry is a file, a piece of a file, a value or an item while a reader divides it into records. It holds the content,
 * and the reader's position for errors.
 *
 * Invariant: lines end with \n or \r\n. In a file that has no \n, each \r is converted to \n.
 */

import { Buffer, isUtf8 } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import type { AnyJob, InputRecord } from '../api/job.js'
import { countLineEnds, formatPosition } from './record-position.js'
import { excerptOf, notUtf8 } from './records.js'
import { rejectBinaryFormats } from './text-files.js'

const lineEnd = 10
const carriageReturn = 13

/** What a job, or the filter that runs it, says about how its records are read. */
export interface ReadOptions {
  readonly input?: AnyJob['input'] | undefined
  /** The top-level fields that the job reads. Undefined means all of them. */
  readonly fields?: readonly string[] | undefined
  /** Set if the input may be a part of a larger file: the byte offset of that part, which records add to theirs. */
  readonly partOffset?: number | undefined
}

export class Entry {
  readonly key: string
  readonly keyBytes: Uint8Array
  /** The offset of the piece in its file. */
  readonly offset: number
  readonly options: ReadOptions
  readonly #maySkip: (error: unknown) => boolean
  /** The content, without the preamble of a piece. */
  text: Buffer = Buffer.alloc(0)
  /** Adding this to an offset in `text` gives the offset in the file. */
  offsetDelta: number
  /** The reader's offset in `text`. */
  at = 0
  /** The number of records read so far. */
  records = 0
  /** Describes what was detected about the file, for the error of a job that fails. */
  guesses: string | undefined
  /** Set by a reader whose positions are not lines. */
  locate: ((record: InputRecord | undefined) => string) | undefined

  constructor(keyBytes: Uint8Array, offset: number, options: ReadOptions, maySkip: (error: unknown) => boolean) {
    this.key = Buffer.from(keyBytes).toString('utf8')
    this.keyBytes = keyBytes
    this.offset = offset
    this.offsetDelta = offset + (options.partOffset ?? 0)
    this.options = options
    this.#maySkip = maySkip
  }

  /** Sets the content to the start of a file, as `toUtf8` returned it. */
  setFileText({ text, start }: { readonly text: Buffer; readonly start: number }): void {
    rejectBinaryFormats(text)
    this.text = withLineFeeds(text)
    this.offsetDelta += start
  }

  /** Skips the input at the reader's position if the job allows that, and throws otherwise. */
  reject(message: string, cause?: unknown): void {
    const error = invalidRecord(message, cause)
    if (!this.#maySkip(error)) throw error
  }

  /** Throws `INVALID_RECORD` at the first line that is not UTF-8. */
  requireUtf8(): void {
    const { text } = this
    if (isUtf8(text)) return
    this.at = 0
    for (let end = 0; end >= 0; this.at = end + 1) {
      end = text.indexOf(lineEnd, this.at)
      if (!isUtf8(text.subarray(this.at, end < 0 ? text.length : end))) break
    }
    throw invalidRecord(notUtf8)
  }

  /** Formats the position of a record or, without one, of the input that the reader is trying to parse. */
  positionOf(record: InputRecord | undefined): string {
    if (this.locate !== undefined) return this.locate(record)
    const { key, text, offset } = this
    const at = record === undefined ? this.at : record.offset - this.offsetDelta
    const line = countLineEnds(text.subarray(0, at)) + 1
    const stop = text.indexOf(lineEnd, at)
    const excerpt = record
      ? excerptOf(record)
      : text.toString('utf8', at, Math.min(stop < 0 ? text.length : stop, at + 500))
    return formatPosition({ key, line, pieceOffset: offset, text: excerpt })
  }
}

export function invalidRecord(message: string, cause?: unknown): InvalidArgumentError {
  return new InvalidArgumentError(message, 'INVALID_RECORD', cause === undefined ? undefined : { cause })
}

/** Converts text whose lines end with only \r, as old Macs and some spreadsheets write it, to \n line endings. */
export function withLineFeeds(text: Buffer): Buffer {
  if (text.includes(lineEnd) || !text.includes(carriageReturn)) return text
  return Buffer.from(text).map((byte) => (byte === carriageReturn ? lineEnd : byte)) as Buffer
}
