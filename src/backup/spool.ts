/**
 * Spool keeps a copy of a stream that can be read only once: in memory while it is small, and then in a temporary file.
 *
 * Invariant: the file is unlinked before anything is written to it, so its data disappears however the process ends.
 */
import { randomUUID } from 'node:crypto'
import { type FileHandle, open, unlink } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { messageOf, QuorateError } from '../base/errors.js'

const chunkBytes = 256 * 1024

export class Spool {
  readonly #maxMemoryBytes: number
  #buffered: Uint8Array[] = []
  #bufferedBytes = 0
  #file: FileHandle | undefined

  constructor(maxMemoryBytes = 4 * 1024 * 1024) {
    this.#maxMemoryBytes = maxMemoryBytes
  }

  /** Rejects with `STORAGE_FAILED` if the temporary directory is missing, read-only or full. */
  async append(chunk: Uint8Array): Promise<void> {
    // The stream may reuse its buffer.
    this.#buffered.push(Buffer.from(chunk))
    this.#bufferedBytes += chunk.length
    if (this.#bufferedBytes <= this.#maxMemoryBytes) return
    try {
      if (this.#file === undefined) {
        const path = join(tmpdir(), `quorate-restore-${randomUUID()}`)
        this.#file = await open(path, 'wx+', 0o600)
        await unlink(path)
      }
      await this.#file.writeFile(Buffer.concat(this.#buffered))
    } catch (cause) {
      const message = `The backup cannot be copied to ${tmpdir()}: ${messageOf(cause)}; set TMPDIR to a directory with enough space, or restore from a file`
      throw new QuorateError('STORAGE_FAILED', message, false, { cause })
    }
    this.#buffered = []
    this.#bufferedBytes = 0
  }

  async *read(): AsyncGenerator<Uint8Array, void> {
    if (this.#file !== undefined) yield* chunksOf(this.#file)
    yield* this.#buffered
  }

  async close(): Promise<void> {
    await this.#file?.close()
  }
}

/** Reads an open file from its start, and leaves it open. */
export async function* chunksOf(file: FileHandle): AsyncGenerator<Uint8Array, void> {
  for (let position = 0; ;) {
    const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(chunkBytes), 0, chunkBytes, position)
    if (bytesRead === 0) return
    position += bytesRead
    yield buffer.subarray(0, bytesRead)
  }
}
