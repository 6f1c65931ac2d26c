/**
 * Creates checkpoints: read-only copies of an open LevelDB at one point in time, each in its own directory. Tables are
 * hard-linked, so a checkpoint is quick to create and uses disk space only for data that the database has since
 * rewritten. On Windows they are copied, because no link to a table can be deleted there while LevelDB has it open.
 *
 * Invariants:
 * 1. Only tables listed in MANIFEST are linked, because LevelDB never writes to those again. A table that is still
 *    being written would be shared with a file that the checkpoint's own LevelDB may overwrite.
 * 2. The checkpoint's LevelDB numbers its own files above all linked files, so it never opens one of those for writing.
 * 3. The checkpoint's LevelDB never compacts, because all databases in the process share one compaction thread.
 * 4. A checkpoint does not outlive the process that created it. It is not synced, and after a power loss the database
 *    may write to a linked table again.
 */
import { constants, createWriteStream, existsSync } from 'node:fs'
import { copyFile, type FileHandle, link, mkdir, open, readdir, rm, rmdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { CorruptionError } from '../../../base/errors.js'
import { type CheckpointDisk, copyDatabaseFiles, type PauseWrites } from './checkpoint-files.js'
import { checkFirstLog, inDatabase, scanLog } from './corruption/verify-files.js'
import { createPrivateDirectory } from './directories.js'
import { isMissing, logName, logsAmong, tableName } from './file-names.js'
import { Manifest, openManifest, writeManifest } from './manifest.js'

/** Log files are copied in chunks of this size. */
const logChunkBytes = 1024 * 1024
/** File numbers left free for the tables that LevelDB creates from log files: more than it can ever need. */
const reservedFileNumbers = 1_000_000

export interface CheckpointOptions {
  /** The directory of the database, which must be open in this process. */
  readonly from: string
  /** The directory of the checkpoint, on the same file system. Its existing contents are removed. */
  readonly to: string
  /** Called once, to pause writes for a few milliseconds. */
  readonly pauseWrites: PauseWrites
  /** Creates a hard link. Tests replace it. */
  readonly linkFile?: (from: string, to: string) => Promise<void>
}

/** Creates a checkpoint of an open LevelDB. The checkpoint can be opened like any other LevelDB. */
export async function createCheckpoint({ from, to, pauseWrites, linkFile = link }: CheckpointOptions): Promise<void> {
  await removeCheckpoint(to)
  createPrivateDirectory(to)
  try {
    await inDatabase(from, async () => {
      const manifest = await openManifest(from)
      const disk = new LevelCheckpointDisk(from, to, manifest, linkFile)
      await copyDatabaseFiles(disk, pauseWrites).finally(() => manifest.close())
    })
  } catch (error) {
    await removeCheckpoint(to)
    throw error
  }
}

/** Removes a complete or partial checkpoint, if it exists. */
export async function removeCheckpoint(directory: string): Promise<void> {
  let names: string[]
  try {
    names = await readdir(directory)
  } catch (error) {
    if (isMissing(error)) return
    throw error
  }
  // Remove files one at a time, because the databases share the same small thread pool. Retry because Windows may not
  // release a file immediately.
  for (const name of names) await rm(join(directory, name), { recursive: true, force: true, maxRetries: 10 })
  await rmdir(directory)
}

class LevelCheckpointDisk implements CheckpointDisk {
  readonly #from: string
  readonly #to: string
  readonly #manifestFile: FileHandle
  readonly #linkFile: (from: string, to: string) => Promise<void>
  readonly #manifest = new Manifest()
  readonly #buffer = Buffer.allocUnsafe(logChunkBytes)
  /** The number of bytes copied so far, by log file number. */
  readonly #copiedLogBytes = new Map<number, number>()
  readonly #missingTables: number[] = []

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

  async listFiles() {
    // List the directory before reading MANIFEST, so that the listing includes every log file that MANIFEST still
    // needs. In the opposite order, a log file could be deleted unnoticed in between.
    const names = await readdir(this.#from)
    const { tables, firstLog } = await checkFirstLog(this.#from, async () => {
      await this.#manifest.readFrom(this.#manifestFile)
      return this.#manifest
    })
    // A compaction removes a table from MANIFEST before it deletes the file.
    for (const table of this.#missingTables)
      if (tables.has(table)) throw new CorruptionError(`its table ${tableName(table)} is missing`)
    return { tables: [...tables.keys()], logs: logsAmong(names, firstLog) }
  }

  async linkTable(table: number): Promise<boolean> {
    const name = tableName(table)
    const [from, to] = [join(this.#from, name), join(this.#to, name)]
    const copy = () => copyFile(from, to, constants.COPYFILE_FICLONE)
    try {
      if (process.platform === 'win32') await copy()
      // Fall back to copying: some file systems have no hard links, or limit their number per file.
      else await this.#linkFile(from, to).catch((error) => (isMissing(error) ? Promise.reject(error) : copy()))
      return true
    } catch (error) {
      if (!isMissing(error)) throw error
      // The checkpoint's own directory may be what is missing.
      if (!existsSync(from)) this.#missingTables.push(table)
      return false
    }
  }

  async copyLog(log: number, betweenWrites: PauseWrites): Promise<boolean> {
    const name = logName(log)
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
        let copiedBytes = this.#copiedLogBytes.get(log) ?? 0
        const { size } = await betweenWrites(() => from.stat())
        for (;;) {
          const length = Math.min(logChunkBytes, Math.max(0, size - copiedBytes))
          const { bytesRead } = await from.read(this.#buffer, 0, length, copiedBytes)
          if (bytesRead === 0) break
          await to.appendFile(this.#buffer.subarray(0, bytesRead))
          copiedBytes += bytesRead
        }
        this.#copiedLogBytes.set(log, copiedBytes)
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
    // On opening the checkpoint, LevelDB would skip corrupt records without an error.
    for (const log of this.#copiedLogBytes.keys())
      if (log >= firstLog && (await scanLog(join(this.#to, logName(log)))) !== 'intact')
        throw new CorruptionError(`its log file ${logName(log)} does not match its checksums`)
    const name = 'MANIFEST-000001'
    // Not `writeFile`, which takes no iterable under Yarn's Plug'n'Play.
    await pipeline(
      writeManifest({ tables, firstLog, nextNumber, lastSequence }),
      createWriteStream(join(this.#to, name)),
    )
    await writeFile(join(this.#to, 'CURRENT'), `${name}\n`)
    // This disables compaction. LevelDB numbers files sequentially. On opening the checkpoint it converts the log files
    // to tables and continues numbering after the last log file, which is this empty one. The next number goes to its
    // own log file, and the one after that to the first table of a compaction. A directory occupies that name, so the
    // compaction fails, and LevelDB never starts another.
    const lastLog = nextNumber + reservedFileNumbers
    await writeFile(join(this.#to, logName(lastLog)), '')
    await mkdir(join(this.#to, tableName(lastLog + 2)))
  }
}
