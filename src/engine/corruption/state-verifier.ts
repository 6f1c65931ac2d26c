/**
 * StateVerifier verifies a replica's state on disk before the state is copied, or before another node relies on it. A
 * damaged key or index block can hide a record from LevelDB's reads, which only the checksums of the table files
 * reveal. A compaction can copy a damaged record into an intact file, which only the checksum of the record reveals.
 *
 * Invariant: one verification of a whole state runs at a time, and it yields to callers.
 */
import { fromLatin1, keyAfter, toLatin1 } from '../../base/bytes.js'
import { ClosedError, CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import { pause } from '../../base/waiting.js'
import type { Replica, VerificationDepth } from '../replica.js'
import { type CorruptFile, CorruptFileError, type Database, readPage } from '../storage/leveldb/database.js'
import { valuePrefix } from '../storage/state/state-layout.js'
import { verified } from '../storage/state/stored-record.js'

export interface StateVerifierOptions {
  readonly directory: { readonly state: Database }
  readonly runtime: Runtime
  /** Returns how long to yield to callers after a step that took `workMs`. */
  readonly pauseMsAfter: (workMs: number) => number
  readonly onCorruptFiles: (files: readonly CorruptFile[]) => void
}

interface Verification {
  /** The verification that is queued or running. */
  pending: Promise<void> | null
  succeededAtMs: number
}

const recordsPerPage = 512

export class StateVerifier {
  readonly #options: StateVerifierOptions
  readonly #closing = sharedController()
  readonly #verifications = {
    files: new WeakMap<Replica, Verification>(),
    keys: new WeakMap<Replica, Verification>(),
    records: new WeakMap<Replica, Verification>(),
  }
  #last: Promise<unknown> = Promise.resolve()

  constructor(options: StateVerifierOptions) {
    this.#options = options
  }

  /** Whether a verification has succeeded within `maxAgeMs`. */
  isVerified(replica: Replica, depth: VerificationDepth, maxAgeMs: number): boolean {
    const known = this.#verifications[depth].get(replica)
    return known !== undefined && this.#options.runtime.nowMs() - known.succeededAtMs < maxAgeMs
  }

  /** Rejects with CorruptionError, which it has reported, if the state is damaged. A success counts for `maxAgeMs`. */
  verify(replica: Replica, depth: VerificationDepth, maxAgeMs = 0): Promise<void> {
    if (this.isVerified(replica, depth, maxAgeMs)) return Promise.resolve()
    const known = this.#verifications[depth].get(replica) ?? { pending: null, succeededAtMs: Number.NEGATIVE_INFINITY }
    this.#verifications[depth].set(replica, known)
    if (known.pending !== null) return known.pending
    const run = async () => {
      try {
        await this.#run(replica, depth)
        known.succeededAtMs = this.#options.runtime.nowMs()
      } catch (error) {
        if (error instanceof CorruptionError) replica.reportCorruption(error)
        throw error
      } finally {
        known.pending = null
      }
    }
    known.pending = this.#last.then(run)
    this.#last = known.pending.catch(() => {})
    return known.pending
  }

  /** Counts the keys of one shard, without waiting for other verifications. The caller reports a CorruptionError. */
  verifyShard(replica: Replica, shard: number): Promise<void> {
    return replica.machine.census.verify(shard, { readsValues: false, pace: this.#paceOf(replica) })
  }

  /** Returns a function to await between two steps. It rejects when the replica has stopped. */
  #paceOf(replica: Replica): () => Promise<void> {
    const { runtime, pauseMsAfter } = this.#options
    const { signal } = this.#closing
    let resumedMs = runtime.nowMs()
    return async () => {
      const pauseMs = pauseMsAfter(runtime.nowMs() - resumedMs)
      if (pauseMs >= 1) await pause(runtime, pauseMs, signal)
      signal.throwIfAborted()
      if (replica.stopped) throw new ClosedError('The replica has stopped')
      resumedMs = runtime.nowMs()
    }
  }

  async #run(replica: Replica, depth: VerificationDepth): Promise<void> {
    const { directory, onCorruptFiles } = this.#options
    const pace = this.#paceOf(replica)
    await pace()
    const { state } = directory
    const { statePrefix } = replica
    const range = { gte: fromLatin1(statePrefix), lt: fromLatin1(endOf(statePrefix)) }
    const files = (await state.verifyFiles?.(pace, range)) ?? []
    await pace()
    if (files.length > 0) onCorruptFiles(files)
    const own = files.find((file) => affects(file, replica))
    if (own !== undefined) throw errorOfFile(own)
    if (depth === 'files') return
    await replica.machine.census.verifyAll({ readsValues: depth === 'records', pace })
    if (depth === 'keys') return
    // The census has read the values.
    const lt = fromLatin1(statePrefix + valuePrefix)
    for (let gte: Uint8Array = range.gte; ; await pace()) {
      const page = await readPage(state, { gte, lt }, recordsPerPage)
      if (page.length === 0) return
      for (const [key, value] of page) verified(key, value)
      gte = keyAfter(page.at(-1)![0])
    }
  }

  async close(): Promise<void> {
    this.#closing.abort(new ClosedError('The node is closed'))
    await this.#last
  }
}

/** Whether the damaged part of a file may hold records of a replica's state. */
export function affects({ keys }: CorruptFile, { statePrefix }: Replica): boolean {
  return keys !== null && toLatin1(keys.first) < endOf(statePrefix) && toLatin1(keys.last) >= statePrefix
}

export function errorOfFile({ file, reason }: CorruptFile): CorruptFileError {
  return new CorruptFileError(`The file ${file} of the state database is corrupt: ${reason}`)
}

/** Returns the first key after all keys with a prefix. */
function endOf(prefix: string): string {
  return prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1)
}
