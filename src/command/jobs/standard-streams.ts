/**
 * Synchronous standard input and output for the filters. A reduce function can pull one value after another from a
 * pipe, and each stream keeps only one buffer in memory.
 */

import { readSync, writeSync } from 'node:fs'
import { isatty } from 'node:tty'
import { asBuffer } from '../../base/bytes.js'
import { printableLines } from '../../base/printable.js'
import { maxRecordBytes } from '../../mapreduce/formats/long-line.js'

const bufferBytes = 256 * 1024
const lineEnd = 10

/** Retries on EAGAIN, which occurs when another process has made the pipe non-blocking. */
function retryIfBusy<Result>(operation: () => Result): Result {
  for (;;) {
    try {
      return operation()
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') throw error
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
    }
  }
}

export interface LongLine {
  readonly head: Buffer
  readonly length: number
}

/**
 * Yields chunks of whole lines with their line endings, which the last line may lack. A line that is longer than the
 * buffer is a chunk of its own. Of a line that exceeds `maxBytes`, only the start is kept.
 */
export function* readLines(file = 0, maxBytes = maxRecordBytes): Generator<Buffer | LongLine> {
  /** The line that has not ended yet, and its length. */
  let parts: Buffer[] = []
  let length = 0
  const add = (part: Buffer): void => {
    length += part.length
    if (length <= maxBytes) parts.push(Buffer.from(part))
    else parts = [Buffer.concat([...parts, part], 500)]
  }
  const take = (): Buffer | LongLine => {
    const chunk = length <= maxBytes ? Buffer.concat(parts) : { head: parts[0]!, length }
    parts = []
    length = 0
    return chunk
  }
  for (const buffer = Buffer.allocUnsafe(bufferBytes); ;) {
    const count = retryIfBusy(() => readSync(file, buffer))
    if (count === 0) break
    const filled = buffer.subarray(0, count)
    const first = filled.indexOf(lineEnd) + 1
    const last = filled.lastIndexOf(lineEnd) + 1
    add(filled.subarray(0, first))
    if (first > 0 && length > bufferBytes) yield take()
    add(filled.subarray(first, last))
    if (last > 0 && length > 0) yield take()
    add(filled.subarray(last))
  }
  if (length > 0) yield take()
}

/** Buffers output. On a terminal it escapes control characters, and anywhere else it writes the exact bytes. */
export class LineWriter {
  readonly #file: number
  readonly #isTerminal: boolean
  #text: string[] = []
  #length = 0
  /** Whether the reader has closed the pipe, as `head` does. */
  isReaderGone = false

  constructor(file = 1) {
    this.#file = file
    this.#isTerminal = isatty(file)
  }

  write(text: string | Uint8Array): void {
    if (typeof text !== 'string') {
      this.flush()
      this.#send(text)
      return
    }
    this.#text.push(text)
    this.#length += text.length
    if (this.#length >= bufferBytes) this.flush()
  }

  flush(): void {
    const bytes = Buffer.from(this.#text.join(''))
    this.#text = []
    this.#length = 0
    this.#send(bytes)
  }

  #send(exact: Uint8Array): void {
    const bytes = this.#isTerminal ? Buffer.from(printableLines(asBuffer(exact).toString())) : exact
    try {
      for (let done = 0; done < bytes.length;)
        done += retryIfBusy(() => writeSync(this.#file, bytes, done, bytes.length - done))
    } catch (error) {
      this.isReaderGone = (error as NodeJS.ErrnoException).code === 'EPIPE'
      throw error
    }
  }
}
