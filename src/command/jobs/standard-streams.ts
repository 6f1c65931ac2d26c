/**
 * Standard input and output for filters: read and written in place, so that a reduce can take value after value from a
 * pipe, and no more is in memory than one buffer each.
 */
import { readSync, writeSync } from 'node:fs'

const bufferBytes = 256 * 1024
const lineEnd = 10

/** A pipe that somebody else has made not to block. */
function patiently<Result>(act: () => Result): Result {
  for (;;) {
    try {
      return act()
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') throw error
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
    }
  }
}

/** Whole lines, many at a time, each with its end; the last may lack it. A line longer than the buffer comes whole. */
export function* readLines(file = 0): Generator<Buffer> {
  let rest = Buffer.alloc(0)
  for (;;) {
    const buffer = Buffer.allocUnsafe(Math.max(bufferBytes, 2 * rest.length))
    rest.copy(buffer)
    const start = rest.length
    const length = patiently(() => readSync(file, buffer, start, buffer.length - start, null))
    if (length === 0) break
    const filled = buffer.subarray(0, start + length)
    const end = filled.lastIndexOf(lineEnd) + 1
    if (end > 0) yield filled.subarray(0, end)
    rest = filled.subarray(end)
  }
  if (rest.length > 0) yield rest
}

export class LineWriter {
  readonly #file: number
  #text: string[] = []
  #length = 0
  /** Whoever read it has seen enough, as `head` does. */
  isUnread = false

  constructor(file = 1) {
    this.#file = file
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

  #send(bytes: Uint8Array): void {
    try {
      for (let done = 0; done < bytes.length; )
        done += patiently(() => writeSync(this.#file, bytes, done, bytes.length - done))
    } catch (error) {
      this.isUnread = (error as NodeJS.ErrnoException).code === 'EPIPE'
      throw error
    }
  }
}
