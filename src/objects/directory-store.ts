/**
 * DirectoryStore keeps objects as files.
 *
 * Invariants:
 * 1. A file gets its name only when it is complete and synced. A crash may leave a file that ends in `.partial`.
 * 2. One operation runs at a time, so a hung network mount blocks only one of the threads that LevelDB needs too.
 * 3. A directory that has been written to is not created again, because it may be an unmounted volume.
 */
import { randomInt } from 'node:crypto'
import { mkdir, open, readdir, readFile, rename, rm, rmdir, stat } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { messageOf, QuorateError } from '../base/errors.js'
import { syncFile, syncPath } from '../base/files.js'
import { systemRuntime } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import type { ObjectStore } from './object-store.js'

const operationTimeoutMs = 30_000

export class DirectoryStore implements ObjectStore {
  readonly location: string
  #previous: Promise<unknown> = Promise.resolve()
  #mustExist = false
  #isBlocked = false

  /** The path must be absolute. */
  constructor(location: string) {
    this.location = location
  }

  put(name: string, content: Uint8Array, signal: AbortSignal): Promise<void> {
    return this.#run(name, signal, async (path) => {
      const firstCreated = await mkdir(dirname(path), { recursive: true, mode: 0o700 })
      await writeAtomically(path, content)
      for (let entry = path; entry.length >= (firstCreated ?? path).length; entry = dirname(entry))
        await syncPath(dirname(entry))
      this.#mustExist = true
    })
  }

  get(name: string, signal: AbortSignal): Promise<Uint8Array | undefined> {
    return this.#run(name, signal, (path) => readFile(path).catch(ignoreAbsence))
  }

  list(directory: string, signal: AbortSignal): Promise<string[]> {
    return this.#run(directory, signal, async (path) => {
      const entries = (await readdir(path, { withFileTypes: true }).catch(ignoreAbsence)) ?? []
      return entries.map((entry) => (entry.isDirectory() ? `${entry.name}/` : entry.name)).sort()
    })
  }

  delete(name: string, signal: AbortSignal): Promise<void> {
    return this.#run(name, signal, async (path) => {
      await rm(path, { force: true })
      // As in S3, a subdirectory ends with its last object.
      if (name.includes('/')) await rmdir(dirname(path)).catch(() => {})
    })
  }

  #run<Result>(name: string, signal: AbortSignal, operation: (path: string) => Promise<Result>): Promise<Result> {
    const perform = async () => {
      this.#isBlocked = true
      try {
        if (this.#mustExist) await checkExists(this.location)
        return await operation(join(this.location, name))
      } finally {
        this.#isBlocked = false
      }
    }
    const result = this.#previous.then(async () => {
      signal.throwIfAborted()
      try {
        const outcome = this.#isBlocked ? overdue : await waitAtMost(systemRuntime, operationTimeoutMs, perform())
        if (outcome === overdue) throw new Error(`it has not responded for ${operationTimeoutMs} ms`)
        return outcome
      } catch (cause) {
        const message = `The directory ${this.location} cannot be used: ${messageOf(cause)}`
        throw new QuorateError('STORAGE_FAILED', message, false, { cause })
      }
    })
    this.#previous = result.catch(() => {})
    return unlessAborted(result, signal)
  }
}

async function checkExists(directory: string): Promise<void> {
  if ((await stat(directory).catch(ignoreAbsence)) === undefined)
    throw new Error('it has disappeared (ENOENT). Mount its volume, or create the directory again')
}

async function writeAtomically(path: string, content: Uint8Array): Promise<void> {
  const partial = `${path}.${randomInt(2 ** 32)}.partial`
  const file = await open(partial, 'wx', 0o600)
  try {
    // `writeFile` would take a turn of the event loop for each 512 KiB.
    for (let at = 0; at < content.length;) at += (await file.write(content, at)).bytesWritten
    await syncFile(file)
    await file.close()
    await rename(partial, path)
  } catch (error) {
    await Promise.allSettled([file.close(), rm(partial)])
    throw error
  }
}

function ignoreAbsence(error: NodeJS.ErrnoException): undefined {
  if (error.code !== 'ENOENT') throw error
}
