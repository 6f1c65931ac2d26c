/**
 * StoredFile keeps a file of any size in the store, as one key for each piece. A key ends with the offset of its piece.
 *
 * Invariant: every piece has a time to live, so a file whose owner has died does not stay forever.
 */
import { appendFile, writeFile } from 'node:fs/promises'
import type { KV } from '../../kv/kv.js'
import type { Retry } from './view-writer.js'

export const pieceBytes = 256 * 1024

export class StoredFile {
  readonly #kv: KV
  readonly #prefix: string
  readonly #retry: Retry

  constructor(kv: KV, prefix: string, retry: Retry) {
    this.#kv = kv
    this.#prefix = prefix
    this.#retry = retry
  }

  /** Resolves to the size of the file. */
  async upload(chunks: AsyncIterable<Uint8Array>, maxValueBytes: number, ttlMs: number): Promise<number> {
    const maxBytes = Math.min(pieceBytes, maxValueBytes)
    let offset = 0
    for await (const chunk of chunks)
      for (let start = 0; start < chunk.length; start += maxBytes) {
        const piece = chunk.subarray(start, start + maxBytes)
        await this.#retry((signal) => this.#kv.put(`${this.#prefix}${offset}`, piece, { ttlMs, signal }))
        offset += piece.length
      }
    return offset
  }

  /** Copies the file to `path`. Resolves to false if a piece is missing. */
  async download(bytes: number, path: string): Promise<boolean> {
    await writeFile(path, '')
    for (let offset = 0; offset < bytes;) {
      const piece = await this.#retry((signal) => this.#kv.get(`${this.#prefix}${offset}`, { signal }))
      if (piece === undefined) return false
      await appendFile(path, piece.value)
      offset += piece.value.length
    }
    return true
  }
}
