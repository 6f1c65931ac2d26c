/**
 * Converts a state database of a release before 0.2.0, which stores the transfer form without checksums, to the current
 * layout (state-layout.ts), and reports the progress and the errors of that. Each group is copied into its standby
 * area, as a Raft snapshot would be.
 *
 * Invariants:
 * 1. One synced batch switches all groups to their copies and replaces the database's identity. Before that batch, the
 *    old state is complete, and that release can still open it: it treats the copies as leftovers.
 * 2. Every attempt starts by deleting the copies of the previous one, because that release may have run since.
 * 3. It reads through iterators only, and holds one page and one batch in memory.
 */

import { fromLatin1, keyAfter } from '../../base/bytes.js'
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import { type Database, type DatabaseRange, readPage } from '../storage/leveldb/database.js'
import { currentIdentity, identityKey } from '../storage/metadata/format-version.js'
import { AreaWriter } from '../storage/state/area-writer.js'
import {
  type Area,
  areaPrefix,
  clearArea,
  decodePointer,
  groupPrefix,
  pointerKey,
  setCurrentArea,
} from '../storage/state/state-area.js'
import { appliedKey } from '../storage/state/state-capture.js'
import { RecordBatch } from '../storage/state/stored-record.js'
import { checkFreeSpace } from './upgrade.js'
import { type OnUpgrade, reportProgress } from './upgrade-progress.js'

const mebibyte = 1024 * 1024
/** The write buffer of a database that is being migrated. The estimate of the disk space depends on it. */
export const migrationWriteBufferBytes = 16 * mebibyte
/** LevelDB keeps up to two write buffers, uncompressed, in its log files. */
const bufferBytes = 2 * migrationWriteBufferBytes + mebibyte
/** A compaction holds its input and its output on disk. The largest merges twelve write buffers into the next level. */
const maxCompactionBytes = 256 * mebibyte
/** The Raft log's last segment file and the next one are allocated in full. */
const spareSegmentBytes = 16 * mebibyte

export interface MigrateStateOptions {
  readonly database: Database
  readonly name: 'state' | 'local'
  /** The database's directory. */
  readonly location: string
  /** False if the caller supplied its own `openDatabase`, so that the directory need not exist. */
  readonly isOnDisk: boolean
  /** Applies if the database has no identity, because a crash came right after that of the log was written. */
  readonly logIdentity?: Uint8Array | undefined
  /**
   * A node's log database, which is migrated next. No release opens the directory in between, so its space counts too.
   */
  readonly log?: Database | undefined
  readonly onUpgrade?: OnUpgrade | undefined
}

/**
 * Migrates the database unless it is new, current, or of an unknown version. Rejects with QuorateError `OPEN_FAILED` if
 * there is too little disk space or a write fails, and with CorruptionError. No data is lost in either case.
 */
export async function migrateState(options: MigrateStateOptions): Promise<void> {
  const { database, name, location, isOnDisk, logIdentity, log, onUpgrade } = options
  const found = database.getSync(identityKey)
  const identity =
    found === undefined ? logIdentity && (currentIdentity(logIdentity) ?? logIdentity) : currentIdentity(found)
  if (identity === undefined) return
  const checkSpace = async (oldBytes: number, copyBytes: number) => {
    const everything = { gte: identityKey, lt: Uint8Array.of(0xff) }
    const logBytes = log === undefined ? 0 : (await sumRecords(log, everything, 0)) + spareSegmentBytes
    const compactionBytes = Math.min(oldBytes + copyBytes, maxCompactionBytes)
    await checkFreeSpace(location, copyBytes + compactionBytes + bufferBytes + logBytes)
  }
  const migration = new StateMigration({
    database,
    identity: [identityKey, identity],
    checkSpace: isOnDisk && found !== undefined ? checkSpace : undefined,
    onProgress: (doneBytes, totalBytes) => {
      if (found !== undefined) reportProgress(onUpgrade, { database: name, doneBytes, totalBytes })
    },
  })
  try {
    await migration.run()
  } catch (cause) {
    if (cause instanceof CorruptionError || (cause as { code?: unknown }).code === 'OPEN_FAILED') throw cause
    const message = `${location} could not be converted to the format of this release: ${messageOf(cause)}`
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  }
}

const pageRecords = 1000
/** Smaller remains of an earlier attempt are not worth a compaction. */
const minCompactedBytes = 1024 * 1024
/** The lengths that the area pointer and the applied index have without a checksum. */
const oldPointerBytes = 2
const oldAppliedBytes = 8
/** What a record adds besides a second copy of its key: two checksums, and LevelDB's header of the index entry. */
const addedBytesPerRecord = 16
/** Sorts after the keys of all groups. */
const afterAllGroups = Buffer.from([0xff, 0xff, 0xff, 0xff])

interface StateMigrationOptions {
  readonly database: Database
  /** The database's new identity record. */
  readonly identity: readonly [key: Uint8Array, value: Uint8Array]
  /**
   * Called before anything is copied, with the size of the old state on disk and the most that its copy takes. It may
   * reject to stop the migration.
   */
  readonly checkSpace?: ((oldBytes: number, copyBytes: number) => Promise<void>) | undefined
  /** Receives approximate sizes on disk. */
  readonly onProgress: (doneBytes: number, totalBytes: number) => void
}

interface OldGroup {
  readonly group: number
  readonly area: Area
}

export class StateMigration {
  readonly #options: StateMigrationOptions
  #doneBytes = 0
  #totalBytes = 0

  constructor(options: StateMigrationOptions) {
    this.#options = options
  }

  async run(): Promise<void> {
    const { database, checkSpace, onProgress } = this.#options
    const groups = await this.#oldGroups()
    for (const { group, area } of groups) {
      await this.clearCopy(group, 1 - area)
      this.#totalBytes += await storedBytes(database, areaPrefix(group, area), fromLatin1(areaPrefix(group, area + 1)))
    }
    onProgress(0, this.#totalBytes)
    await checkSpace?.(this.#totalBytes, this.#totalBytes + (await this.#addedBytes(groups)))
    for (const { group, area } of groups) await this.copy(group, area)
    await this.commit(groups)
    onProgress(this.#totalBytes, this.#totalBytes)
  }

  /**
   * Lists the groups that are in the old layout. Each group's own records decide that, so that a current database that
   * has lost its identity is not converted a second time.
   */
  async #oldGroups(): Promise<OldGroup[]> {
    const { database } = this.#options
    const groups: OldGroup[] = []
    for (let from = 0; from <= 0xffff;) {
      const range = { gte: fromLatin1(groupPrefix(from)), lt: afterAllGroups, keysOnly: true }
      const [first] = await readPage(database, range, 1)
      if (first === undefined) break
      const group = first[0][0]! * 256 + first[0][1]!
      const pointer = await readExactly(database, pointerKey(group))
      const isOld =
        pointer === undefined
          ? (await readExactly(database, areaPrefix(group, 0) + appliedKey))?.length === oldAppliedBytes
          : pointer.length === oldPointerBytes
      if (isOld) groups.push({ group, area: decodePointer(group, pointer) })
      from = group + 1
    }
    return groups
  }

  /** Returns the most that index entries and checksums add. With long keys or short values, that doubles the state. */
  async #addedBytes(groups: readonly OldGroup[]): Promise<number> {
    let bytes = 0
    for (const { group, area } of groups) {
      const range = { gte: fromLatin1(areaPrefix(group, area)), lt: fromLatin1(areaPrefix(group, area + 1)) }
      bytes += await sumRecords(this.#options.database, { ...range, keysOnly: true }, addedBytesPerRecord)
    }
    return bytes
  }

  /** Deletes what an earlier attempt, or an unfinished Raft snapshot, left in an area. */
  async clearCopy(group: number, area: Area): Promise<void> {
    const { database } = this.#options
    await clearArea(database, group, area, async () => true)
    // The copy needs this space now, and cannot wait until it is reclaimed in the background.
    const range = { gte: fromLatin1(areaPrefix(group, area)), lt: fromLatin1(areaPrefix(group, area + 1)) }
    if (((await database.storedBytes?.(range)) ?? 0) >= minCompactedBytes) await database.compact?.(range)
  }

  /** Copies a group's records from an area into the other one. */
  async copy(group: number, area: Area): Promise<void> {
    const { database, onProgress } = this.#options
    const prefix = areaPrefix(group, area)
    const end = fromLatin1(areaPrefix(group, area + 1))
    const writer = new AreaWriter(database, areaPrefix(group, 1 - area))
    const bytesBefore = this.#doneBytes
    for (let from = fromLatin1(prefix); ;) {
      const page = await readPage(database, { gte: from, lt: end }, pageRecords)
      if (page.length === 0) return writer.finish()
      await writer.add(page.map(([key, value]) => [key.subarray(prefix.length), value]))
      from = keyAfter(page.at(-1)![0])
      // Compactions change the estimate at any time.
      const doneBytes = bytesBefore + (await storedBytes(database, prefix, from))
      this.#doneBytes = Math.min(Math.max(this.#doneBytes, doneBytes), this.#totalBytes)
      onProgress(this.#doneBytes, this.#totalBytes)
    }
  }

  /** Switches to the copies. Each group's store deletes its old area in the background when it opens. */
  commit(groups: readonly OldGroup[]): Promise<void> {
    const { database, identity } = this.#options
    const batch = database.batch()
    batch.put(...identity)
    const records = new RecordBatch(batch)
    for (const { group, area } of groups) setCurrentArea(records, group, 1 - area)
    return records.write()
  }
}

/** Returns the uncompressed size of the records in a range, with `overheadBytes` added to each. */
async function sumRecords(database: Database, range: DatabaseRange, overheadBytes: number): Promise<number> {
  let bytes = 0
  for (let { gte } = range; ;) {
    const page = await readPage(database, { ...range, gte }, pageRecords)
    if (page.length === 0) return bytes
    for (const [key, value] of page) bytes += key.length + (range.keysOnly ? 0 : value.length) + overheadBytes
    gte = keyAfter(page.at(-1)![0])
  }
}

async function readExactly(database: Database, key: string): Promise<Uint8Array | undefined> {
  const [found] = await readPage(database, { gte: fromLatin1(key), lt: fromLatin1(`${key}\0`) }, 1)
  return found?.[1]
}

async function storedBytes(database: Database, gte: string, lt: Uint8Array): Promise<number> {
  return (await database.storedBytes?.({ gte: fromLatin1(gte), lt })) ?? 0
}
