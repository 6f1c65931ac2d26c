/**
 * Wraps databases and the files of the Raft log, so that they report their writes to a `StallClock`.
 *
 * Invariant: only calls that take a few syncs are reported. A compaction or the creation of a segment file may take
 * long on a working disk, and would look like a stall.
 */
import type { Database } from './leveldb/database.js'
import type { FileCalls } from './log/file-calls.js'
import type { LogEnvironment, LogFiles } from './log/log-files.js'
import type { StallClock, WriteKind } from './stall-clock.js'

/** The log database of a simulated disk brings the files of the Raft log. */
type AnyDatabase = Database & { readonly logEnvironment?: LogEnvironment }

export function watchDatabase(database: AnyDatabase, clock: StallClock, kind: WriteKind): AnyDatabase {
  const { logEnvironment } = database
  // The type lists the optional members too, so that a new one cannot be left out.
  const watched: { [Name in keyof Required<AnyDatabase>]: AnyDatabase[Name] } = {
    batch: () => {
      const batch = database.batch()
      return {
        put: (key, value) => batch.put(key, value),
        del: (key) => batch.del(key),
        write: (options) => clock.track(kind, batch.write(options)),
      }
    },
    getSync: (key) => database.getSync(key),
    iterate: (range) => database.iterate(range),
    snapshot: () => database.snapshot(),
    close: () => database.close(),
    compact: database.compact?.bind(database),
    readSmallPage: database.readSmallPage?.bind(database),
    copy: database.copy?.bind(database),
    storedBytes: database.storedBytes?.bind(database),
    verifyFiles: database.verifyFiles?.bind(database),
    logEnvironment: logEnvironment && { ...logEnvironment, files: watchSimulatedFiles(logEnvironment.files, clock) },
  }
  return watched as AnyDatabase
}

export function watchFileCalls(calls: FileCalls, clock: StallClock): FileCalls {
  return {
    open: (path, flags) => clock.track('log', calls.open(path, flags)),
    close: (descriptor) => clock.track('log', calls.close(descriptor)),
    write: (descriptor, bytes, position) => clock.track('log', calls.write(descriptor, bytes, position)),
    fill: (descriptor, position, length) => clock.track('log', calls.fill(descriptor, position, length)),
    sync: (descriptor) => clock.track('log', calls.sync(descriptor)),
    syncDirectory: (path) => clock.track('log', calls.syncDirectory(path)),
  }
}

/** A simulated disk has no `FileCalls`, and creates a file in one step. */
function watchSimulatedFiles(files: LogFiles, clock: StallClock): LogFiles {
  return {
    ...files,
    create: (id, bytes) => clock.track('log', files.create(id, bytes)),
    sync: () => clock.track('log', files.sync()),
    open: async (id) => {
      const file = await files.open(id)
      return { ...file, write: (bytes, position) => clock.track('log', file.write(bytes, position)) }
    },
  }
}
