/**
 * StallClock measures for how long the writes to a data directory have been outstanding without any completing.
 * Wrappers around the databases and the files of the Raft log report the writes to it.
 *
 * Invariants:
 * 1. Each kind of write is judged separately, so one that progresses does not hide one that hangs.
 * 2. Time is counted in samples. A pause of the process delays one sample, and so adds at most `sampleMs`.
 * 3. The timer stops at the first sample that finds no write outstanding.
 * 4. Only calls that take a few syncs are reported. A compaction or the creation of a segment file may take long on a
 *    working disk, and would look like a stall.
 */
import type { Runtime } from '../../base/runtime.js'
import type { Database } from './leveldb/database.js'
import type { FileCalls } from './log/file-calls.js'
import type { LogEnvironment, LogFiles } from './log/log-files.js'

const sampleMs = 250

/** `log` is the Raft log, `state` the database of the applied state, and `metadata` the log database. */
export type WriteKind = 'log' | 'state' | 'metadata'

class Writes {
  outstanding = 0
  completed = 0
  /** The samples that have found a write outstanding since one last completed. */
  samples = 0
  readonly onSettled = (): void => {
    this.outstanding--
    this.completed++
    this.samples = 0
  }
}

export class StallClock {
  readonly #runtime: Runtime
  readonly #writes: Record<WriteKind, Writes> = { log: new Writes(), state: new Writes(), metadata: new Writes() }
  #isSampling = false
  #isClosed = false

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** The longest current stall of any kind, or 0. It is rounded down, by less than two samples. */
  get stalledForMs(): number {
    const { log, state, metadata } = this.#writes
    return Math.max(0, Math.max(log.samples, state.samples, metadata.samples) - 1) * sampleMs
  }

  /** The number of writes that have settled. */
  get completed(): number {
    const { log, state, metadata } = this.#writes
    return log.completed + state.completed + metadata.completed
  }

  /** Stops the timer for good. Writes are still counted. */
  close(): void {
    this.#isClosed = true
  }

  /** Counts a write as outstanding until it settles, and returns it. */
  track<Result>(kind: WriteKind, write: Promise<Result>): Promise<Result> {
    const writes = this.#writes[kind]
    writes.outstanding++
    // A custom database may return something other than a native promise.
    Promise.resolve(write).then(writes.onSettled, writes.onSettled)
    if (!this.#isSampling) this.#scheduleSample()
    return write
  }

  #scheduleSample(): void {
    if (this.#isClosed) return
    this.#isSampling = true
    this.#runtime.schedule(sampleMs, () => {
      this.#isSampling = false
      const waiting = Object.values(this.#writes).filter(({ outstanding }) => outstanding > 0)
      for (const writes of waiting) writes.samples++
      if (waiting.length > 0) this.#scheduleSample()
    })
  }
}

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
