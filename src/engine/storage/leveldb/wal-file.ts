/** Implements the write-ahead log's file on a real disk. */
import { constants, write } from 'node:fs'
import { type FileHandle, open } from 'node:fs/promises'
import { dirname } from 'node:path'
import { syncFile, syncPath } from '../../../base/files.js'
import type { WalFile } from './wal.js'

/**
 * On Linux, O_DSYNC makes a write durable in the same call, which takes one trip to the thread pool instead of two. On
 * macOS, data written with that flag may still be in the drive's cache.
 */
const usesDsync = process.platform === 'linux'

/** Opens the file, and creates it durably if it does not exist. */
export async function openWalFile(path: string): Promise<WalFile> {
  const handle = await open(path, constants.O_RDWR | constants.O_CREAT | (usesDsync ? constants.O_DSYNC : 0))
  try {
    // A new file's name is durable only once its directory is synced. Windows cannot sync directories.
    if (process.platform !== 'win32') await syncPath(dirname(path))
  } catch (error) {
    await handle.close()
    throw error
  }
  return {
    read: () => readAll(handle),
    write: async (bytes, position) => {
      for (let done = 0; done < bytes.length; ) done += await writeSome(handle.fd, bytes, done, position + done)
      if (!usesDsync) await syncFile(handle, 'data')
    },
    close: () => handle.close(),
  }
}

async function readAll(handle: FileHandle): Promise<Uint8Array> {
  const { size } = await handle.stat()
  const bytes = Buffer.alloc(size)
  for (let done = 0; done < size; ) {
    const { bytesRead } = await handle.read(bytes, done, size - done, done)
    if (bytesRead === 0) return bytes.subarray(0, done)
    done += bytesRead
  }
  return bytes
}

/** Uses the callback API, because `FileHandle.write` costs several times as much. */
function writeSome(descriptor: number, bytes: Uint8Array, offset: number, position: number): Promise<number> {
  return new Promise((resolve, reject) => {
    write(descriptor, bytes, offset, bytes.length - offset, position, (error, written) => {
      if (error === null) resolve(written)
      else reject(error)
    })
  })
}
