/**
 * The file system calls on which commits of the Raft log wait, and their implementation on the thread pool of Node.js.
 * log-thread.ts implements them on a thread that is not shared with the application.
 */
import { close, fdatasync, open, write } from 'node:fs'
import { promisify } from 'node:util'
import { syncPath } from '../../../base/files.js'
import { withPoolThread } from '../../../base/thread-pool.js'
import { blockBytes } from './log-files.js'

export interface FileCalls {
  /** Resolves to a file descriptor. */
  open(path: string, flags: number): Promise<number>
  close(descriptor: number): Promise<void>
  /** Writes all the bytes, which must not change until the call has ended. */
  write(descriptor: number, bytes: Uint8Array, position: number): Promise<void>
  /**
   * Writes zeros block by block. Linux caches a large write in one large unit of memory (a folio), and then accounts
   * each later write of one block as a write of the whole unit.
   */
  fill(descriptor: number, position: number, length: number): Promise<void>
  /** Flushes what is needed to read the file's content. */
  sync(descriptor: number): Promise<void>
  syncDirectory(path: string): Promise<void>
}

const zeros = new Uint8Array(blockBytes)

export const pooledCalls: FileCalls = {
  open: (path, flags) => withPoolThread(() => promisify(open)(path, flags)),
  close: (descriptor) => promisify(close)(descriptor),
  write: (descriptor, bytes, position) => withPoolThread(() => writeAll(descriptor, bytes, position)),
  fill: async (descriptor, position, length) => {
    const writes: Promise<void>[] = []
    for (let done = 0; done < length; done += blockBytes) writes.push(writeAll(descriptor, zeros, position + done))
    // The descriptor must stay open until every write has ended, even if one fails.
    await Promise.allSettled(writes)
    await Promise.all(writes)
  },
  sync: (descriptor) => withPoolThread(() => promisify(fdatasync)(descriptor)),
  syncDirectory: (path) => withPoolThread(() => syncPath(path)),
}

/** Uses the callback API, because `FileHandle.write` costs several times as much. */
function writeAll(descriptor: number, bytes: Uint8Array, position: number): Promise<void> {
  return new Promise((resolve, reject) => {
    const writeFrom = (done: number) =>
      write(descriptor, bytes, done, bytes.length - done, position + done, (error, written) => {
        if (error !== null) reject(error)
        else if (done + written < bytes.length) writeFrom(done + written)
        else resolve()
      })
    writeFrom(0)
  })
}
