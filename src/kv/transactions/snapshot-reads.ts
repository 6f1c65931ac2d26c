/**
 * SnapshotReads serves one attempt of a read-only transaction from a snapshot, so that it needs no validation.
 *
 * Invariant: once a read has found the snapshot lost, the attempt counts as a conflict, even if its function has caught
 * the error.
 */
import { isTransient } from '../../base/retry.js'
import type { KeyValue, ScanOptions } from '../kv.js'
import { OpenSnapshot, type SnapshotHost } from '../snapshots/open-snapshot.js'
import { isSnapshotLost } from '../snapshots/source.js'
import type { AttemptFootprint, AttemptReads, Conflict, KeyState, Remaining } from './backend.js'

const maxWaitMs = 5000

export class SnapshotReads implements AttemptReads {
  readonly snapshot: OpenSnapshot
  conflict: Conflict | null = null
  readonly #remaining: Remaining

  constructor(snapshot: OpenSnapshot, remaining: Remaining) {
    this.snapshot = snapshot
    this.#remaining = remaining
  }

  /**
   * Resolves to null if there is no snapshot while the transaction still has time for another way. With a footprint, it
   * involves only the groups that those reads needed.
   */
  static async take({ context, snapshots }: SnapshotHost, like: AttemptFootprint | null, remaining: Remaining) {
    const { signal, timeoutMs } = remaining()
    const positions = like && [...like.reads, ...like.ranges.flatMap(({ pages }) => pages)]
    const groups = positions ? new Set(positions.map(({ group }) => group)) : undefined
    const options = { signal, timeoutMs: Math.min(timeoutMs! / 2, maxWaitMs) }
    try {
      const source = await snapshots.take({ gte: '', lt: null }, false, options, groups)
      return new SnapshotReads(new OpenSnapshot(context, source), remaining)
    } catch (error) {
      if (isTransient(error, { idempotent: true })) return null
      throw error
    }
  }

  async read(key: Uint8Array): Promise<KeyState> {
    return { entry: await this.snapshot.get(key, this.#remaining()).catch(this.#rethrow), group: 0, index: 0 }
  }

  async *scan(options: ScanOptions): AsyncGenerator<KeyValue, void, void> {
    try {
      yield* this.snapshot.scan({ ...options, ...this.#remaining() })
    } catch (error) {
      this.#rethrow(error)
    }
  }

  count(options: ScanOptions): Promise<number> {
    return this.snapshot.count({ ...options, ...this.#remaining() }).catch(this.#rethrow)
  }

  async validate(): Promise<Conflict | null> {
    return this.conflict
  }

  readonly #rethrow = (error: unknown): never => {
    if (isSnapshotLost(error)) this.conflict = { name: undefined }
    throw error
  }
}
