/** The interface of snapshots: what `kv.snapshot()` returns. It has only types. */
import type { KV, ScanOptions, WaitOptions } from './kv.js'

/**
 * Options of `kv.snapshot()`. Without a prefix or bound, the snapshot shows the whole store. A range includes the
 * indexes of the views within it. `signal` and `timeoutMs` apply only until the call resolves.
 */
export interface SnapshotOptions extends WaitOptions, Pick<ScanOptions, 'prefix' | 'gt' | 'gte' | 'lt' | 'lte'> {
  /** Gives the snapshot a `cursor`. Its shards then record their history, as for a watch. Default: false. */
  readonly withCursor?: boolean | undefined
  /**
   * Adopts the snapshot with this `id` instead of taking a new one. A range or `withCursor`, if given too, must match
   * that snapshot. Default: none.
   */
  readonly id?: string | undefined
}

/** An object that can be read in a snapshot, such as a view. */
export interface SnapshotReadable<Reader> {
  /** Returns the counterpart of this object that reads from the snapshot. */
  at(snapshot: Snapshot): Reader
}

/**
 * The store, or a range of it, at one point in time. It has the reading calls of the store, and every one of them shows
 * that point, whatever its `consistency`. A scan without a lower or upper bound has that of the snapshot.
 *
 * A read rejects with InvalidArgumentError `OUTSIDE_SNAPSHOT` if it reaches beyond the snapshot's range, with
 * UnavailableError `SNAPSHOT_LOST` if the store could not keep the snapshot, and with ClosedError after `close`.
 */
export interface Snapshot
  extends Pick<KV, 'get' | 'getMany' | 'scan' | 'keys' | 'values' | 'count' | 'ttlMs'>,
    AsyncDisposable {
  /**
   * Pass it to `kv.snapshot({ id })` to read this snapshot in another process. That works while any process has it
   * open, and for at least 45 seconds after the last one has died.
   */
  readonly id: string
  /**
   * The `cursor` with which a watch delivers exactly the changes that are not in the snapshot. Reading it throws
   * InvalidArgumentError unless the snapshot was taken with `withCursor: true`.
   */
  readonly cursor: string
  /**
   * Returns the reading calls and the indexes of a view, at the time of the snapshot.
   *
   * @example
   * await using snapshot = await kv.snapshot({ prefix: users.prefix })
   * const ada = await snapshot.view(users).indexes.email.get('ada@example.org')
   */
  view<Reader>(view: SnapshotReadable<Reader>): Reader
  /**
   * Ends this reader's use of the snapshot, which is freed when it has no reader left. The call is idempotent, waits
   * for at most a second, and never rejects.
   */
  close(): Promise<void>
}
