/**
 * Frozen copies: the folder of an open LevelDB as it is at one moment, in a folder of its own that stays as it is.
 * Tables are hard links, so a copy costs little time, and disk only for what the database has rewritten since.
 *
 * Invariants:
 * 1. Only tables that MANIFEST names are linked: LevelDB never writes to these again. One that is still being written
 *    would be shared with a file that the copy's own LevelDB may overwrite.
 * 2. The copy's LevelDB numbers its own files above all that were linked, so it never opens one of those to write.
 * 3. The copy's LevelDB compacts nothing: it shares one thread for that with all databases of the process.
 * 4. A copy does not outlive the process that made it: it is not synced, and after a power loss the database may write
 *    once more to a table that is linked.
 */
import { constants } from 'node:fs'
import { copyFile, type FileHandle, link, mkdir, open, readdir, readFile, rm, rmdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { CorruptionError } from '../../../base/errors.js'
import { type CopyDisk, copyParts, type Hold } from './checkpoint-files.js'
import { Manifest, writeManifest } from './manifest.js'

/** Of a log file; copied at once. */
const pieceBytes = 1024 * 1024
/** Of MANIFEST, which takes some ten nanoseconds a byte: the event loop must not be held up. */
const manifestPieceBytes = 64 * 1024
/** For the tables that LevelDB makes of log files: more than there can be. */
const numbersLeftOut = 1_000_000

export interface CopyOptions {
  /** Folder of the database, which is open in this process. */
  readonly from: string
  /** Folder of the copy, on the same file system. What is there is removed. */
  readonly to: string
  /** Called once, for some milliseconds. */
  readonly hold: Hold
  /** Makes a hard link; for tests. */
  readonly linkFile?: (from: string, to: string) => Promise<void>
}

/** Makes a copy of an open LevelDB, to be opened like any other. */
export async function copyLevel({ from, to, hold, linkFile = link }: CopyOptions): Promise<void> {
  await removeCopy(to)
  await mkdir(to, { recursive: true })
  const manifest = await open(join(from, (await readFile(join(from, 'CURRENT'), 'latin1')).trim()))
  try {
    await copyParts(new LevelDisk(from, to, manifest, linkFile), hold)
  } catch (error) {
    await removeCopy(to)
    throw error
  } finally {
    await manifest.close()
  }
}

/** Removes a copy, whole or in part, if there is one. */
export async function removeCopy(folder: string): Promise<void> {
  let names: string[]
  try {
    names = await readdir(folder)
  } catch (error) {
    if (isMissing(error)) return
    throw error
  }
  // One after another: the databases need the same few threads. Windows may not let go of a file at once.
  for (const name of names) await rm(join(folder, name), { recursive: true, force: true, maxRetries: 10 })
  await rmdir(folder)
}

class LevelDisk implements CopyDisk {
  readonly #from: string
  readonly #to: string
  readonly #manifestFile: FileHandle
  readonly #linkFile: (from: string, to: string) => Promise<void>
  readonly #manifest = new Manifest()
  readonly #piece = Buffer.allocUnsafe(pieceBytes)
  /** Bytes that were copied of each log file. */
  readonly #logs = new Map<number, number>()

  constructor(
    from: string,
    to: string,
    manifestFile: FileHandle,
    linkFile: (from: string, to: string) => Promise<void>,
  ) {
    this.#from = from
    this.#to = to
    this.#manifestFile = manifestFile
    this.#linkFile = linkFile
  }

  async look() {
    // Before MANIFEST is read: a log file that it still needs is then among the names. The other way round one could go
    // unnoticed in between.
    const names = await readdir(this.#from)
    await this.#readManifest()
    const { tables, firstLog } = this.#manifest
    const logs = names.filter((name) => name.endsWith('.log')).map((name) => Number.parseInt(name, 10))
    return { tables: [...tables.keys()], logs: logs.filter((log) => log >= firstLog) }
  }

  async #readManifest(): Promise<void> {
    try {
      for (let before = -1; this.#manifest.position > before; ) {
        before = this.#manifest.position
        const { bytesRead } = await this.#manifestFile.read(this.#piece, 0, manifestPieceBytes, before)
        this.#manifest.read(this.#piece.subarray(0, bytesRead))
      }
      if (this.#manifest.nextNumber === 0) throw new CorruptionError('MANIFEST ends early')
    } catch (cause) {
      throw cause instanceof CorruptionError
        ? new CorruptionError(`${this.#from} is damaged: ${cause.message}`, 'CORRUPTION', { cause })
        : cause
    }
  }

  async linkTable(table: number): Promise<boolean> {
    const name = nameOf(table, 'ldb')
    const [from, to] = [join(this.#from, name), join(this.#to, name)]
    try {
      // Some file systems have no hard links, or not so many of one file.
      await this.#linkFile(from, to).catch((error) => {
        if (isMissing(error)) throw error
        return copyFile(from, to, constants.COPYFILE_FICLONE)
      })
      return true
    } catch (error) {
      if (isMissing(error)) return false
      throw error
    }
  }

  async copyLog(log: number): Promise<boolean> {
    const name = nameOf(log, 'log')
    let from: FileHandle
    try {
      from = await open(join(this.#from, name))
    } catch (error) {
      if (isMissing(error)) return false
      throw error
    }
    try {
      const to = await open(join(this.#to, name), 'a')
      try {
        let done = this.#logs.get(log) ?? 0
        for (;;) {
          const { bytesRead } = await from.read(this.#piece, 0, pieceBytes, done)
          if (bytesRead === 0) break
          await to.appendFile(this.#piece.subarray(0, bytesRead))
          done += bytesRead
        }
        this.#logs.set(log, done)
      } finally {
        await to.close()
      }
    } finally {
      await from.close()
    }
    return true
  }

  async finish(): Promise<void> {
    const { tables, firstLog, nextNumber, lastSequence } = this.#manifest
    const name = 'MANIFEST-000001'
    await writeFile(join(this.#to, name), writeManifest({ tables, firstLog, nextNumber, lastSequence }))
    await writeFile(join(this.#to, 'CURRENT'), `${name}\n`)
    // LevelDB numbers files in turn. When it opens the copy it makes tables of the log files, and goes on after the
    // last of these, which is an empty one: first with a log file of its own, then with the first table of a
    // compaction. A folder has that name, so the compaction fails, and LevelDB begins no other one.
    const lastLog = nextNumber + numbersLeftOut
    await writeFile(join(this.#to, nameOf(lastLog, 'log')), '')
    await mkdir(join(this.#to, nameOf(lastLog + 2, 'ldb')))
  }
}

const nameOf = (number: number, extension: string) => `${String(number).padStart(6, '0')}.${extension}`

const isMissing = (error: unknown) => (error as NodeJS.ErrnoException).code === 'ENOENT'
