/**
 * Fits a database to its volume: its write buffer is small where space is, and its batches wait for room.
 *
 * Invariants:
 * 1. Batches reach the database in the order in which `write` was called. Only one that waits for space and has
 *    `whileWaiting` is overtaken, because the batches behind it may be what frees the space.
 * 2. A batch that waits holds no lock, so reads go on.
 * 3. LevelDB's log file stays a small share of the free space, because flushing it, opening the database and making a
 *    checkpoint each need as much space again.
 */
import type { Database, DatabaseOptions } from '../storage/leveldb/database.js'
import { isUnwritten } from '../storage/leveldb/file-names.js'
import { maxTableBytes } from '../storage/leveldb/open-level.js'
import { lastBytes, type SpaceKeeper } from './space-keeper.js'

const mebibyte = 1024 * 1024
/** The type and the two lengths of a record in a batch. */
const recordOverheadBytes = 6
/** Compacting no keys turns the write buffer into a table. */
const noKeys = { gte: new Uint8Array(0), lt: new Uint8Array(0) }

/** A compaction takes up to about eight write buffers, or thirteen tables. */
export function fitOptions(
  options: DatabaseOptions,
  totalBytes = Number.POSITIVE_INFINITY,
): DatabaseOptions & { readonly tableBytes: number } {
  const share = (divisor: number) => Math.max(mebibyte, Math.floor(totalBytes / divisor))
  return {
    ...options,
    writeBufferBytes: Math.min(options.writeBufferBytes, share(64)),
    tableBytes: Math.min(maxTableBytes, share(128)),
  }
}

/** `reservesSpace` says that a batch which does not fit fails without effect (see `isUnwritten`). */
export function fitDatabase(
  database: Database,
  options: DatabaseOptions,
  space: SpaceKeeper,
  reservesSpace: boolean,
): Database {
  const { volume } = space
  let lastWrite: Promise<unknown> = Promise.resolve()
  /** An estimate of the size of LevelDB's log file. */
  let bufferedBytes = 0
  let flushing: Promise<void> | undefined

  const flush = async () => {
    const bytes = Math.min(1.25 * bufferedBytes, space.openingBytes + space.floorBytes)
    bufferedBytes = 0
    // The stock binary does not survive a table that does not fit.
    if ((await space.makeRoom(bytes + lastBytes)) || reservesSpace) await database.compact?.(noKeys)
  }

  const flushIfLarge = () => {
    if (flushing !== undefined || bufferedBytes <= Math.max(mebibyte, volume.freeBytes / 16)) return
    const done = () => {
      flushing = undefined
    }
    // If the database has failed, the next write reports it.
    flushing = flush().then(done, done)
  }

  const roomFor = (bytes: number) => {
    // The node's metadata may take the last bytes, because serving through other members depends on it.
    if (options.isJournaled) return reservesSpace ? 0 : bytes + lastBytes / 4
    // A large batch must leave the space to open the database again.
    return bytes < lastBytes / 4 ? bytes + lastBytes : 2 * bytes + space.openingBytes + lastBytes
  }

  return {
    ...database,
    batch: () => {
      const batch = database.batch()
      let bytes = 0
      return {
        put: (key, value) => {
          bytes += key.length + value.length + recordOverheadBytes
          batch.put(key, value)
        },
        del: (key) => {
          bytes += key.length + recordOverheadBytes
          batch.del(key)
        },
        write: ({ whileWaiting, ...how }) => {
          let startNext = () => {}
          const stepAside = () => {
            startNext()
            whileWaiting!()
          }
          const written = lastWrite.then(async () => {
            await space.whenRoom(
              () => roomFor(bytes),
              () => batch.write(how),
              isUnwritten,
              whileWaiting && stepAside,
            )
            space.consume(bytes)
            bufferedBytes = Math.min(bufferedBytes, options.writeBufferBytes) + bytes
            flushIfLarge()
          })
          lastWrite = new Promise<void>((resolve) => {
            startNext = resolve
          })
          written.then(startNext, startNext)
          return written
        },
      }
    },
    ...(database.compact && {
      compact: async (...request) => {
        await space.beforeCompaction()
        return database.compact!(...request)
      },
    }),
    ...(database.copy && {
      copy: async (location) => {
        await space.makeRoom(2 * space.openingBytes + lastBytes)
        flushIfLarge()
        await flushing
        return database.copy!(location)
      },
    }),
  }
}
