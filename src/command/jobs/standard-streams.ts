/**
 * Synchronous standard input and output for the filters. A reduce function can pull one value after another from a
 * pipe, and each stream keeps only one buffer in memory.
 */
import { readSync, writeSync } from 'node:fs'
import { isatty } from 'node:tty'
import { asBuffer } from '../../base/bytes.js'
import { printableLines } from '../../base/printable.js'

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

/**
 * Yields chunks of whole lines with their line endings, which the last line may lack. A line that is longer than the
 * buffer is not split.
 */
export function* readLines(file = 0): Generator<Buffer> {
  let rest = Buffer.alloc(0)
  for (;;) {
    const buffer = Buffer.allocUnsafe(Math.max(bufferBytes, 2 * rest.length))
    rest.copy(buffer)
    const start = rest.length
    const length = retryIfBusy(() => readSync(file, buffer, start, buffer.length - start, null))
    if (length === 0) break
    const filled = buffer.subarray(0, start + length)
    const end = filled.lastIndexOf(lineEnd) + 1
    if (end > 0) yield filled.subarray(0, end)
    rest = filled.subarray(end)
  }
  if (rest.length > 0) yield rest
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
      for (let done = 0; done < bytes.length; )
        done += retryIfBusy(() => writeSync(this.#file, bytes, done, bytes.length - done))
    } catch (error) {
      this.isReaderGone = (error as NodeJS.ErrnoException).code === 'EPIPE'
      throw error
    }
  }
}
