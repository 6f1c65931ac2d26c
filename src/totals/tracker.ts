/**
 * Tracker tells a reader which writes the totals must include. The revisions of the view's shards would not do: other
 * keys advance them too, and an idle maintainer does not write. So it watches the view from a saved cursor, and notes the
 * last write in each shard.
 *
 * Invariants:
 * 1. It starts at a cursor of the record, so its syncs also prove that the store still has that cursor's history.
 * 2. If another function maintains the totals, every key is either compared with this process's function, or waits to be.
 */
import { type LinkedSignal, linkSignals } from '../base/signals.js'
import type { DecodingWatch, WatchChange } from '../kv/kv.js'
import { shardOf } from '../protocol/keys/sharding.js'
import { decodeCursor } from '../shard/client/watch-cursor.js'
import type { TotalsRecord } from '../view/stored-totals.js'
import { type Definition, watchOwn } from './definition.js'
import { type CheckOptions, checkValues, UncheckedChanges } from './function-check.js'

/** The revision of the last write to the view, by shard. */
export type Goal = ReadonlyMap<number, number>

/** Beyond this, checking all values again is cheaper than remembering the changes. */
const maxUncheckedChanges = 100_000

export function hasReached(cursor: string, goal: Goal): boolean {
  if (goal.size === 0) return true
  const { positions } = decodeCursor(cursor)
  return goal.entries().every(([shard, revision]) => (positions.get(shard) ?? 0) >= revision)
}

/** Returns a function whose callers each get a run that began after their call. One run at a time serves them all. */
function coalesced<Result>(run: () => Promise<Result>): () => Promise<Result> {
  let last: Promise<unknown> = Promise.resolve()
  let next: Promise<Result> | undefined
  const start = () => {
    next = undefined
    return run()
  }
  return () => {
    next ??= last.then(start, start)
    last = next
    return next
  }
}

export class Tracker {
  /** The cursor at which it has started. */
  readonly cursor: string
  /** Why the watch has ended, if it was not closed. */
  failure: unknown
  readonly #check: CheckOptions
  readonly #stop: LinkedSignal
  readonly #watch: DecodingWatch | undefined
  readonly #ended: Promise<void> | undefined
  readonly #revisions = new Map<number, number>()
  /** Undefined if the process's own function maintains the totals. */
  #unchecked: UncheckedChanges | undefined
  #hasCheckedAll = false

  constructor(definition: Definition, record: TotalsRecord, signal: AbortSignal, onProgress: () => void) {
    const { kv, format, digest } = definition
    this.cursor = record.cursor!
    this.#stop = linkSignals([signal])
    this.#check = { definition, generation: record.generation, wait: { signal }, onProgress }
    if (record.function !== digest) this.#unchecked = new UncheckedChanges(this.#check)
    try {
      const { shards } = decodeCursor(this.cursor)
      this.#watch = watchOwn(kv, { prefix: format.prefix, cursor: this.cursor, signal: this.#stop.signal })
      this.#ended = this.#watch.consume((changes) => this.#note(changes, shards)).catch((error) => this.#fail(error))
    } catch (error) {
      this.#fail(error)
    }
  }

  #fail(error: unknown): void {
    if (!this.#stop.signal.aborted) this.failure = error
    this.close()
  }

  #note(changes: readonly WatchChange[], shards: number): void {
    for (const change of changes) {
      this.#revisions.set(shardOf(change.key, shards), change.revision)
      this.#unchecked?.add(change)
    }
    if ((this.#unchecked?.size ?? 0) > maxUncheckedChanges) this.close()
  }

  get isAuditing(): boolean {
    return this.#unchecked !== undefined && !this.#stop.signal.aborted
  }

  /** Whether it can vouch for this state of the totals. */
  suits(record: TotalsRecord): boolean {
    const { definition, generation } = this.#check
    // A process takes over only after it has checked its function.
    if (record.function === definition.digest) this.#unchecked = undefined
    return record.generation === generation && (record.function === definition.digest || this.#unchecked !== undefined)
  }

  /** Resolves to a goal that covers every write that was acknowledged before the call, or to null if it has ended. */
  readonly sync = coalesced(async (): Promise<Goal | null> => {
    if (await this.#watch?.sync()) return new Map(this.#revisions)
    await this.#ended
    return null
  })

  /** Compares the counted values with the process's function. Call it after a sync. Rejects with `TOTALS_MISMATCH`. */
  readonly audit = coalesced(async (): Promise<void> => {
    if (this.#unchecked !== undefined) this.#hasCheckedAll ||= await checkValues(this.#check)
    await this.#unchecked?.check(this.sync)
  })

  close(): void {
    this.#stop.abort()
  }
}
