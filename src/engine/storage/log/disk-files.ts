/** Implements the Raft log's files on a real disk, as `segment-1`, `segment-2` and so on in one directory. */
import { constants, read } from 'node:fs'
import { readdir, rm, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { ClosedError } from '../../../base/errors.js'
import { type FileCalls, pooledCalls } from './file-calls.js'
import type { LogFile, LogFiles } from './log-files.js'

/**
 * On Linux, O_DSYNC makes a write durable in the same call, which takes one trip to another thread instead of two. On
 * macOS, data written with that flag may still be in the drive's cache.
 */
const usesDsync = process.platform === 'linux'
/** A new file is filled and synced in portions of this size, so that a commit never queues behind much of it. */
const fillBytes = 256 * 1024

export function diskFiles(directory: string, calls: FileCalls = pooledCalls): LogFiles {
  const pathOf = (id: number) => join(directory, `segment-${id}`)
  return {
    list: async () => {
      const ids = (await readdir(directory)).flatMap((name) => /^segment-([1-9]\d{0,14})$/.exec(name)?.[1] ?? [])
      return Promise.all(ids.map(Number).map(async (id) => ({ id, bytes: (await stat(pathOf(id))).size })))
    },
    create: (id, bytes) => createFile(calls, pathOf(id), bytes),
    open: (id) => openFile(calls, pathOf(id)),
    remove: (id) => rm(pathOf(id), { force: true }),
    sync: () => calls.syncDirectory(directory),
  }
}

async function createFile(calls: FileCalls, path: string, bytes: number): Promise<void> {
  const descriptor = await calls.open(path, constants.O_WRONLY | constants.O_CREAT | constants.O_TRUNC)
  try {
    for (let start = 0; start < bytes; start += fillBytes) {
      await calls.fill(descriptor, start, Math.min(fillBytes, bytes - start))
      await calls.sync(descriptor)
    }
  } finally {
    await calls.close(descriptor)
  }
}

async function openFile(calls: FileCalls, path: string): Promise<LogFile> {
  const descriptor = await calls.open(path, constants.O_RDWR | (usesDsync ? constants.O_DSYNC : 0))
  let inFlight = 0
  let closing: Promise<void> | undefined
  const unused = Promise.withResolvers<void>()
  const onSettled = () => {
    if (--inFlight === 0 && closing !== undefined) unused.resolve()
  }
  /** The number of a closed descriptor may belong to another file, so no call may overlap or follow `close`. */
  const whileOpen = <Result>(call: () => Promise<Result>): Promise<Result> => {
    if (closing !== undefined) return Promise.reject(new ClosedError(`${path} is closed`))
    const result = call()
    inFlight++
    result.then(onSettled, onSettled)
    return result
  }
  return {
    // A read may be large and slow, so it stays in the thread pool, where no commit waits behind it.
    read: (position, length) => whileOpen(() => readAll(descriptor, position, length)),
    write: (bytes, position) =>
      whileOpen(() => {
        const written = calls.write(descriptor, bytes, position)
        return usesDsync ? written : written.then(() => calls.sync(descriptor))
      }),
    // With O_DSYNC, a full disk could not be told from a failed sync, so this takes a descriptor of its own.
    extend: (position, length) =>
      whileOpen(async () => {
        const unsynced = await calls.open(path, constants.O_WRONLY)
        await calls.fill(unsynced, position, length).finally(() => calls.close(unsynced))
      }),
    sync: () => whileOpen(() => calls.sync(descriptor)),
    close: () =>
      (closing ??= (inFlight === 0 ? Promise.resolve() : unused.promise).then(() => calls.close(descriptor))),
  }
}

async function readAll(descriptor: number, position: number, length: number): Promise<Uint8Array> {
  const bytes = Buffer.allocUnsafe(length)
  for (let done = 0; done < length;) {
    const bytesRead = await new Promise<number>((resolve, reject) =>
      read(descriptor, bytes, done, length - done, position + done, (error, count) =>
        error === null ? resolve(count) : reject(error),
      ),
    )
    if (bytesRead === 0) return bytes.subarray(0, done)
    done += bytesRead
  }
  return bytes
}
