/** Implements the Raft log's files on a real disk, as `segment-1`, `segment-2` and so on in one directory. */
import { constants, write } from 'node:fs'
import { open, readdir, rm, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { syncFile, syncPath } from '../../../base/files.js'
import { blockBytes, type LogFile, type LogFiles } from './log-files.js'

/**
 * On Linux, O_DSYNC makes a write durable in the same call, which takes one trip to the thread pool instead of two. On
 * macOS, data written with that flag may still be in the drive's cache.
 */
const usesDsync = process.platform === 'linux'
/** A new file is filled and synced in portions of this size, so that a commit never queues behind much of it. */
const fillBytes = 256 * 1024
const zeros = new Uint8Array(blockBytes)

export function diskFiles(directory: string): LogFiles {
  const pathOf = (id: number) => join(directory, `segment-${id}`)
  return {
    list: async () => {
      const ids = (await readdir(directory)).flatMap((name) => /^segment-([1-9]\d{0,14})$/.exec(name)?.[1] ?? [])
      return Promise.all(ids.map(Number).map(async (id) => ({ id, bytes: (await stat(pathOf(id))).size })))
    },
    create: (id, bytes) => createFile(pathOf(id), bytes),
    open: (id) => openFile(pathOf(id)),
    remove: (id) => rm(pathOf(id), { force: true }),
    sync: () => syncPath(directory),
  }
}

/**
 * Writes the zeros block by block. Linux caches a large write in one large unit of memory (a folio), and then accounts
 * each later write of one block as a write of the whole unit.
 */
async function createFile(path: string, bytes: number): Promise<void> {
  const handle = await open(path, 'w')
  try {
    for (let start = 0; start < bytes; start += fillBytes) {
      const writes: Promise<void>[] = []
      for (let position = start; position < Math.min(start + fillBytes, bytes); position += blockBytes)
        writes.push(writeAll(handle.fd, zeros, position))
      // The descriptor must stay open until every write has ended, even if one fails.
      await Promise.allSettled(writes)
      await Promise.all(writes)
      await syncFile(handle, 'data')
    }
  } finally {
    await handle.close()
  }
}

async function openFile(path: string): Promise<LogFile> {
  const handle = await open(path, constants.O_RDWR | (usesDsync ? constants.O_DSYNC : 0))
  return {
    read: async (position, length) => {
      const bytes = Buffer.allocUnsafe(length)
      for (let done = 0; done < length; ) {
        const { bytesRead } = await handle.read(bytes, done, length - done, position + done)
        if (bytesRead === 0) return bytes.subarray(0, done)
        done += bytesRead
      }
      return bytes
    },
    write: async (bytes, position) => {
      await writeAll(handle.fd, bytes, position)
      if (!usesDsync) await syncFile(handle, 'data')
    },
    sync: () => syncFile(handle, 'data'),
    close: () => handle.close(),
  }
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
