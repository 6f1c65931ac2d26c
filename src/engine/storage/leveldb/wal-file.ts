/** The journal's file on a real disk. */
import { constants, write } from 'node:fs'
import { type FileHandle, open } from 'node:fs/promises'
import { dirname } from 'node:path'
import { syncPath } from '../../../base/files.js'
import type { JournalFile } from './wal.js'

/**
 * Linux makes a write durable in the same call: one trip to the thread pool in place of two. (What macOS means by the
 * flag may still be in the drive's cache.)
 */
const syncsItself = process.platform === 'linux'

/** Opens the file, made when it is not there, and durably so. */
export async function openJournalFile(path: string): Promise<JournalFile> {
  const handle = await open(path, constants.O_RDWR | constants.O_CREAT | (syncsItself ? constants.O_DSYNC : 0))
  try {
    // The name of a new file is durable only with its folder. Windows has no such thing.
    if (process.platform !== 'win32') await syncPath(dirname(path))
  } catch (error) {
    await handle.close()
    throw error
  }
  return {
    read: () => readFrom(handle),
    write: async (bytes, position) => {
      for (let done = 0; done < bytes.length; ) done += await writeSome(handle.fd, bytes, done, position + done)
      if (!syncsItself) await handle.datasync()
    },
    close: () => handle.close(),
  }
}

async function readFrom(handle: FileHandle): Promise<Uint8Array> {
  const { size } = await handle.stat()
  const bytes = Buffer.alloc(size)
  for (let done = 0; done < size; ) {
    const { bytesRead } = await handle.read(bytes, done, size - done, done)
    if (bytesRead === 0) return bytes.subarray(0, done)
    done += bytesRead
  }
  return bytes
}

/** A handle's own `write` costs several times as much. */
function writeSome(descriptor: number, bytes: Uint8Array, offset: number, position: number): Promise<number> {
  return new Promise((resolve, reject) => {
    write(descriptor, bytes, offset, bytes.length - offset, position, (error, written) => {
      if (error === null) resolve(written)
      else reject(error)
    })
  })
}
