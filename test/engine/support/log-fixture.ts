/** Builds work for the Raft log store, and opens, inspects and damages logs in real files. */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { type Anchor, readAnchor } from '../../../src/engine/storage/log/anchor.js'
import { databaseFiles } from '../../../src/engine/storage/log/database-files.js'
import { diskFiles } from '../../../src/engine/storage/log/disk-files.js'
import { bytesOf, type Frame, findFrames, RecordKind } from '../../../src/engine/storage/log/frames.js'
import type { LogFiles } from '../../../src/engine/storage/log/log-files.js'
import { decodeRunEntries } from '../../../src/engine/storage/log/log-records.js'
import { type LogBase, LogStore } from '../../../src/engine/storage/log/log-store.js'
import { type Configuration, type Entry, EntryKind, type PersistWork } from '../../../src/raft/types.js'
import { withTempDirectory } from '../../support/directories.js'

export const initialConfiguration: Configuration = { voters: ['a', 'b', 'c'], learners: [], votersOutgoing: [] }

export function baseAt(index: number, term: number): LogBase {
  return { index, term, configuration: initialConfiguration }
}

export function entry(index: number, term: number, text = `${term}.${index}`): Entry {
  return { index, term, kind: EntryKind.command, data: Buffer.from(text) }
}

export function work(entries: readonly Entry[], more: Partial<PersistWork> = {}): PersistWork {
  return { sequence: 1, hardState: null, reset: null, truncateFrom: null, entries, ...more }
}

export function describeEntries(entries: readonly Entry[]): string[] {
  return entries.map(({ index, term, data }) => `${index}:${term}:${Buffer.from(data).toString('latin1')}`)
}

/** A free file may be deleted at any time, and then counts as empty. */
function contentOf(path: string): Uint8Array {
  try {
    return readFileSync(path)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error
    return new Uint8Array(0)
  }
}

/** A log in real files. Its anchor is kept in memory. */
export class LogFixture {
  readonly directory: string
  readonly groups: readonly number[]
  files: LogFiles
  segmentBytes = 64 * 1024
  anchor: Anchor | undefined
  store!: LogStore

  constructor(directory: string, groups: readonly number[]) {
    this.directory = directory
    this.groups = groups
    this.files = diskFiles(directory)
  }

  async open(replicas = this.groups): Promise<LogStore> {
    const { files, segmentBytes, anchor } = this
    const storeAnchor = async (latest: Anchor) => {
      this.anchor = latest
    }
    const { randomBytes } = systemRuntime
    this.store = await LogStore.open({ files, segmentBytes, randomBytes, anchor, storeAnchor, replicas })
    return this.store
  }

  /** Closes the files, but leaves the anchor behind as a crash would. */
  async crash(): Promise<void> {
    const { anchor } = this
    await this.store.close()
    this.anchor = anchor
  }

  async reopen(): Promise<LogStore> {
    await this.store.close()
    return this.open()
  }

  /** Returns the groups whose logs cannot be loaded. */
  async corruptGroups(): Promise<number[]> {
    const loads = await Promise.allSettled(this.groups.map((group) => this.store.load(group)))
    return this.groups.filter((_, at) => loads[at]!.status === 'rejected')
  }

  get paths(): string[] {
    return readdirSync(this.directory).map((name) => join(this.directory, name))
  }

  get diskBytes(): number {
    return this.paths.reduce((sum, path) => sum + (statSync(path, { throwIfNoEntry: false })?.size ?? 0), 0)
  }

  /** Returns the frames of all files, oldest first. */
  frames(): (Frame & { readonly path: string })[] {
    return this.paths
      .flatMap((path) => findFrames(contentOf(path), this.anchor!.salt).map((frame) => ({ ...frame, path })))
      .sort((one, other) => one.segment - other.segment || one.ordinal - other.ordinal)
  }
}

/** Runs a test on a new log that has an empty log for each of the groups. */
export function withLog(
  groups: readonly number[],
  run: (log: LogFixture) => Promise<void>,
  prepare: (log: LogFixture) => void = () => {},
): Promise<void> {
  return withTempDirectory(async (directory) => {
    const log = new LogFixture(directory, groups)
    prepare(log)
    await log.open([])
    try {
      for (const group of groups) await log.store.create(group, baseAt(0, 0))
      await run(log)
    } finally {
      await log.store.close()
    }
  })
}

/** Flips a bit in the record that holds an entry, in the data directory of a stopped node. A second call undoes it. */
export async function flipBitOfEntry(location: string, group: number, index: number): Promise<void> {
  const directory = join(location, 'log')
  const database: Database = await openLevel(directory, { cacheBytes: 1024 * 1024, writeBufferBytes: 64 * 1024 })
  try {
    const files = (await databaseFiles(database).list()).length > 0 ? databaseFiles(database) : diskFiles(directory)
    for (const { id, bytes: size } of await files.list()) {
      const file = await files.open(id)
      const bytes = await file.read(0, size)
      for (const { offset, end, directory } of findFrames(bytes, readAnchor(database)!.salt)) {
        const record = directory?.records.find(
          (each) =>
            each.group === group &&
            each.kind === RecordKind.entries &&
            decodeRunEntries(bytesOf(bytes, each)).entries.some((found) => found.index === index),
        )
        if (record === undefined) continue
        bytes[record.offset + record.bytes - 1]! ^= 1
        await file.write(bytes.subarray(offset, end), offset)
      }
      await file.close()
    }
  } finally {
    await database.close()
  }
}
