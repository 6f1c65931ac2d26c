/**
 * Decides whether an open state database needs the migration to the current layout (state-migration.ts), runs it,
 * and reports its progress and its errors.
 */
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import type { Database } from '../storage/leveldb/database.js'
import { currentIdentity, identityKey } from '../storage/metadata/format-version.js'
import { StateMigration, sumRecords } from './state-migration.js'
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
