/** OpenFile is an input file while the planner looks for the boundaries of its records. */
import { Buffer } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import { maxRecordBytes } from '../formats/long-line.js'
import { changed, unreadable } from './file-access.js'
import type { FileState } from './file-sources.js'
import { openFile, type ReadHandle } from './file-system.js'

export function checkPieceSize(path: string, length: number, advice?: string): void {
  if (length <= maxRecordBytes) return
  throw new InvalidArgumentError(
    `${path} has a record that exceeds the limit of ${maxRecordBytes} bytes${advice === undefined ? '' : `: ${advice}`}`,
    'RECORD_TOO_LARGE',
  )
}

export class OpenFile {
  readonly path: string
  /** The size that the file had when it was listed. */
  readonly size: number
  readonly #handle: ReadHandle
  readonly #signal: AbortSignal
  /** The length of the byte order mark. */
  textStart = 0

  private constructor({ path, size }: FileState, handle: ReadHandle, signal: AbortSignal) {
    this.path = path
    this.size = size
    this.#handle = handle
    this.#signal = signal
  }

  /** Opens the file while `divide` runs. */
  static async *use<Piece>(
    state: FileState,
    signal: AbortSignal,
    divide: (file: OpenFile) => AsyncGenerator<Piece>,
  ): AsyncGenerator<Piece> {
    await using handle = await openFile(state).catch((cause) => unreadable(state.path, cause))
    const file = new OpenFile(state, handle, signal)
    if ((await file.read(0, 3)).toString() === '\ufeff') file.textStart = 3
    yield* divide(file)
  }

  /** Reads `length` bytes, or up to the end of the file. The result is a view of `spare`, if that is large enough. */
  async read(start: number, length: number, spare?: Buffer): Promise<Buffer> {
    this.#signal.throwIfAborted()
    const size = Math.max(0, Math.min(length, this.size - start))
    const bytes = spare !== undefined && spare.length >= size ? spare.subarray(0, size) : Buffer.allocUnsafe(size)
    for (let done = 0; done < bytes.length;) {
      const { bytesRead } = await this.#handle
        .read(bytes, done, bytes.length - done, start + done)
        .catch((cause) => unreadable(this.path, cause))
      if (bytesRead === 0) changed(this.path)
      done += bytesRead
    }
    return bytes
  }

  /** Returns the offset after the first line ending at or after `from`, or the size of the file. */
  async afterLineEnd(from: number): Promise<number> {
    for (let at = from; at < this.size;) {
      // The first read is small: most lines are short, and a large input allocates thousands of these buffers before any
      // garbage is collected.
      const window = await this.read(at, at === from ? 1024 : 64 * 1024)
      const found = window.indexOf(10)
      if (found >= 0) return at + found + 1
      at += window.length
    }
    return this.size
  }
}
