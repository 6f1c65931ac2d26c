/** Holds the bytes that a task produces, in memory or in a file. The writes are synchronous, as `emit` is. */
import { closeSync, openSync, writeSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import { closeFiles } from '../shuffle/merge.js'

/** The bytes that a task produced: in memory, or in a file in its directory. */
export type TaskBytes = { readonly bytes: Uint8Array<ArrayBuffer> } | { readonly path: string; readonly length: number }

const textBatchLength = 8 * 1024

/** The output of a reduce. It stays in memory up to a limit, beyond which all of it goes to a file. */
export class TaskOutput {
  readonly builder = new ByteBuilder(16 * 1024)
  readonly #path: string
  readonly #keepBytes: number
  #file: number | undefined
  #fileBytes = 0
  #checksum = 0
  #pairs = 0
  /** Strings that follow the bytes in `builder`. Encoding many at once is several times faster than one by one. */
  #text = ''

  constructor(path: string, keepBytes: number) {
    this.#path = path
    this.#keepBytes = Math.min(keepBytes, 64 * 1024 * 1024)
  }

  /** Appends text. An output is written either with this method or through `builder`. */
  write(text: string | Uint8Array): void {
    if (typeof text === 'string' && text.length < textBatchLength) {
      this.#text += text
      if (this.#text.length >= textBatchLength) this.#encodeText()
      return
    }
    this.#encodeText()
    if (typeof text === 'string') this.builder.utf8(text)
    else this.builder.raw(text)
  }

  #encodeText(): void {
    this.builder.utf8(this.#text)
    this.#text = ''
  }

  /** Must be called after each pair. */
  endPair(): void {
    this.#pairs++
    this.#flushIfFull()
  }

  #flushIfFull(): void {
    if (this.builder.length > (this.#file === undefined ? this.#keepBytes : 1024 * 1024)) this.#flush()
  }

  #flush(): void {
    this.#file ??= openSync(this.#path, 'wx')
    const view = this.builder.view()
    writeFully(this.#file, view)
    this.#checksum = crc32(view, this.#checksum)
    this.#fileBytes += view.length
    this.builder.reset()
  }

  finish(): { output: TaskBytes; length: number; checksum: number; pairs: number; spilledBytes: number } {
    this.#encodeText()
    this.#flushIfFull()
    if (this.#file === undefined) {
      const bytes = this.builder.take()
      return { output: { bytes }, length: bytes.length, checksum: crc32(bytes), pairs: this.#pairs, spilledBytes: 0 }
    }
    this.#flush()
    const length = this.#fileBytes
    return {
      output: { path: this.#path, length },
      length,
      checksum: this.#checksum,
      pairs: this.#pairs,
      spilledBytes: length,
    }
  }

  close(): void {
    if (this.#file !== undefined) closeFiles([this.#file])
    this.#file = undefined
  }
}

function writeFully(file: number, bytes: Uint8Array): void {
  for (let done = 0; done < bytes.length;) done += writeSync(file, bytes, done, bytes.length - done)
}

export function writeFile(path: string, bytes: Uint8Array): void {
  const file = openSync(path, 'wx')
  try {
    writeFully(file, bytes)
  } finally {
    closeSync(file)
  }
}
