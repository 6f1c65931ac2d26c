/**
 * WatchGroup polls one group on behalf of all watches of a client, and distributes the events to them.
 *
 * Invariants:
 * 1. Most watches share one position per shard, `#positions`. A newcomer has its own positions until they equal the
 *    shared ones. A poll starts from the lowest position, and each watch receives only the events after its own. No
 *    event is therefore skipped or repeated, whatever fails in between.
 * 2. A watch is admitted only between two polls, because a response does not cover ranges that its poll did not name.
 *    Before that, the group is queried for its current revisions, which also ends the long poll that is waiting there.
 * 3. A watch whose buffer is full is suspended until the buffer has been consumed. It then returns as a newcomer.
 */

import { detached } from '../../base/detached.js'
import { RefusedError } from '../../base/errors.js'
import { backoff, isTransient } from '../../base/retry.js'
import { pause } from '../../base/waiting.js'
import {
  type HistoryEvent,
  HistoryMissingError,
  type OldestPosition,
  type WatchPage,
} from '../../kv/codec/watch-protocol.js'
import { ShardsMovedError } from './operations.js'
import type { Positions } from './watch-cursor.js'
import type { PollRequest, WatchGroupHost, WatchSubscriber } from './watch-types.js'

const pageBytes = 512 * 1024
/** How long a poll waits at the group. The wait grows after each response, and shrinks when responses are lost. */
const initialWaitMs = 250
const baseMaxWaitMs = 2000
/** With many groups each one is polled less often, so that an idle client sends about ten polls per second. */
const waitPerGroupMs = 100
const maxWaitMs = 30_000
/** A response that exceeds its wait time by this much is assumed to come from a retry. */
const lateMs = 500
const initialBackoffMs = 20
const maxBackoffMs = 1000

export class WatchGroup {
  readonly #hub: WatchGroupHost
  readonly #group: number
  readonly #onEnd: () => void
  readonly #stop = new AbortController()
  /** The watches that are waiting to be admitted. Null, or a missing shard, means the group's current revision. */
  readonly #waiting = new Map<WatchSubscriber, Positions | null>()
  /** The admitted watches that join with the next poll, and their positions. */
  readonly #admitted = new Map<WatchSubscriber, Map<number, number>>()
  /** The watches that are at `#positions`. */
  readonly #inSync = new Set<WatchSubscriber>()
  /** The other active watches and their positions. Some of them share a map. */
  readonly #newcomers = new Map<WatchSubscriber, Map<number, number>>()
  /** The watches that receive no events, because their buffer is full or they have hit a gap. */
  readonly #suspended = new Map<WatchSubscriber, Positions>()
  /** The shared position of each polled shard, in the order in which the group should read the shards. */
  readonly #positions = new Map<number, number>()
  /** The number of active watches on each shard. */
  readonly #watchCounts = new Map<number, number>()
  /** The node that responded last. */
  #node: number | null = null
  #waitMs = initialWaitMs
  #isAdmitting = false
  #isPolling = false

  constructor(hub: WatchGroupHost, group: number, onEnd: () => void) {
    this.#hub = hub
    this.#group = group
    this.#onEnd = onEnd
  }

  /** Adds a watch at these positions or, with null, at the group's current revisions. */
  add(watch: WatchSubscriber, positions: Positions | null): void {
    this.#suspended.delete(watch)
    this.#waiting.set(watch, positions)
    void detached(() => this.#admitWaiting())
  }

  /** Returns a watch's position in a shard, or undefined if it is not known yet. */
  position(watch: WatchSubscriber, shard: number): number | undefined {
    if (this.#inSync.has(watch)) return this.#positions.get(shard)
    for (const watches of [this.#newcomers, this.#admitted, this.#suspended, this.#waiting]) {
      const positions = watches.get(watch)
      if (positions != null) return positions.get(shard)
    }
    return undefined
  }

  /** Resumes a suspended watch after its buffer has been consumed. */
  resume(watch: WatchSubscriber): void {
    const positions = this.#suspended.get(watch)
    if (positions !== undefined) this.add(watch, positions)
  }

  /** Removes a watch, and stops polling if it was the last one. */
  delete(watch: WatchSubscriber): void {
    this.#suspend(watch)
    this.#suspended.delete(watch)
    this.#waiting.delete(watch)
    this.#admitted.delete(watch)
    if (this.#activeCount + this.#suspended.size + this.#waiting.size > 0) return
    this.#stop.abort()
    this.#onEnd()
  }

  /** The number of watches that need further polls. */
  get #activeCount(): number {
    return this.#inSync.size + this.#newcomers.size + this.#admitted.size
  }

  /** Stops delivering events to a watch, and remembers its positions. */
  #suspend(watch: WatchSubscriber): void {
    if (!this.#inSync.has(watch) && !this.#newcomers.has(watch)) return
    const shards = watch.shardsOf(this.#group)
    const positions = new Map(shards.map((shard) => [shard, this.position(watch, shard)!]))
    this.#inSync.delete(watch)
    this.#newcomers.delete(watch)
    this.#suspended.set(watch, positions)
    for (const shard of shards) {
      const others = this.#watchCounts.get(shard)! - 1
      if (others > 0) this.#watchCounts.set(shard, others)
      else {
        this.#watchCounts.delete(shard)
        this.#positions.delete(shard)
      }
    }
  }

  /** Fetches the group's current revisions, and admits the watches that were waiting when the request was sent. */
  async #admitWaiting(): Promise<void> {
    if (this.#isAdmitting) return
    this.#isAdmitting = true
    // Yield once, so that watches that are added synchronously after this one share the request.
    await null
    while (this.#waiting.size > 0 && !this.#stop.signal.aborted) {
      const candidates = [...this.#waiting.keys()]
      const shards = new Set(candidates.flatMap((watch) => watch.shardsOf(this.#group)))
      const positions = [...shards].map((shard) => ({ shard, after: null }))
      const page = await this.#poll({ positions, maxBytes: 1, waitMs: 0 })
      if (page === null) continue
      const current = new Map(page.sections.map(({ shard, position }) => [shard, position]))
      for (const watch of candidates) {
        const requested = this.#waiting.get(watch)
        if (requested === undefined) continue
        const watchedShards = watch.shardsOf(this.#group)
        // The watch's shards have changed since the request was sent.
        if (!watchedShards.every((shard) => requested?.has(shard) || current.has(shard))) continue
        this.#waiting.delete(watch)
        const isComplete = requested !== null && watchedShards.every((shard) => requested.has(shard))
        const positions = requested === null ? current : new Map(isComplete ? requested : [...current, ...requested])
        this.#admitted.set(watch, positions)
        if (!isComplete) watch.onStarted()
      }
      void this.#pollLoop()
    }
    this.#isAdmitting = false
  }

  #activate(watch: WatchSubscriber, positions: Map<number, number>): void {
    this.#newcomers.set(watch, positions)
    for (const shard of watch.shardsOf(this.#group)) {
      this.#watchCounts.set(shard, (this.#watchCounts.get(shard) ?? 0) + 1)
      if (!this.#positions.has(shard)) this.#positions.set(shard, positions.get(shard)!)
    }
  }

  /**
   * Polls the group, and retries transient errors with backoff. Resolves to null if polling has stopped, if shards have
   * moved, or after a gap or a permanent error has been reported to the watches.
   */
  async #poll(request: PollRequest): Promise<WatchPage | null> {
    const { signal } = this.#stop
    for (let retries = 0; ; retries++) {
      try {
        const page = await this.#hub.poll(this.#group, this.#node, request, signal)
        this.#node = page.node
        return signal.aborted ? null : page
      } catch (error) {
        if (signal.aborted) return null
        if (error instanceof HistoryMissingError) {
          this.#reportGap(error.oldest)
          return null
        }
        // The watches of those shards have already been moved to the new owners.
        if (error instanceof ShardsMovedError) return null
        if (error instanceof RefusedError && error.code === 'NOT_ALLOWED')
          await this.#hub.failForbiddenWatches().catch(() => {})
        else if (!isTransient(error, { idempotent: false })) {
          const others = [this.#waiting, this.#admitted, this.#newcomers, this.#suspended]
          for (const watch of [...this.#inSync, ...others.flatMap((watches) => [...watches.keys()])]) watch.fail(error)
          return null
        }
        await pause(this.#hub.runtime, backoff(retries, initialBackoffMs, maxBackoffMs), signal).catch(() => {})
      }
    }
  }

  /** Polls for as long as any watch is active. */
  async #pollLoop(): Promise<void> {
    if (this.#isPolling) return
    this.#isPolling = true
    const { runtime } = this.#hub
    while (this.#activeCount > 0) {
      this.#activateAdmitted()
      const waitMs = this.#waitMs
      const sentAtMs = runtime.nowMs()
      const page = await this.#poll({ positions: this.#pollPositions(), maxBytes: pageBytes, waitMs })
      if (page === null) continue
      const isLate = runtime.nowMs() - sentAtMs > waitMs + lateMs
      const ceilingMs = Math.min(Math.max(baseMaxWaitMs, this.#hub.groupCount * waitPerGroupMs), maxWaitMs)
      this.#waitMs = isLate ? Math.max(waitMs / 4, initialWaitMs) : Math.min(waitMs * 2, ceilingMs)
      this.#handlePage(page)
    }
    this.#isPolling = false
  }

  /** A variable of the suspended loop would keep the last watch in memory after it is closed. */
  #activateAdmitted(): void {
    for (const [watch, positions] of this.#admitted) this.#activate(watch, positions)
    this.#admitted.clear()
  }

  #pollPositions(): { shard: number; after: number; highest: number }[] {
    const others = new Set(this.#newcomers.values())
    return [...this.#positions].map(([shard, position]) => {
      let [after, highest] = [position, position]
      for (const positions of others) {
        const other = positions.get(shard) ?? position
        after = Math.min(after, other)
        highest = Math.max(highest, other)
      }
      return { shard, after, highest }
    })
  }

  #handlePage({ sections }: WatchPage): void {
    const touched = new Set<WatchSubscriber>()
    const newcomers = new Set(this.#newcomers.values())
    for (const { shard, position, events } of sections) {
      const previous = this.#positions.get(shard)
      // The shard is no longer watched.
      if (previous === undefined) continue
      for (const event of events) this.#deliver(shard, event, touched)
      for (const positions of newcomers)
        if ((positions.get(shard) ?? position) < position) positions.set(shard, position)
      // Move the shard to the end of the order, so that a busy shard cannot starve the others.
      this.#positions.delete(shard)
      this.#positions.set(shard, Math.max(previous, position))
    }
    for (const [watch, positions] of this.#newcomers) {
      if (!watch.shardsOf(this.#group).every((shard) => positions.get(shard) === this.#positions.get(shard))) continue
      this.#newcomers.delete(watch)
      this.#inSync.add(watch)
    }
    for (const watch of touched) {
      if (watch.isFull) this.#suspend(watch)
      watch.wake()
    }
    this.#hub.offerBookmarks()
  }

  #deliver(shard: number, event: HistoryEvent, touched: Set<WatchSubscriber>): void {
    const watches = this.#hub.index.find(event.key)
    if (watches.length === 0) return this.#hub.onUnmatchedEvent()
    // Copy the value, which is a view of a frame that contains many others.
    const copy = event.value === null ? event : { ...event, value: Buffer.from(event.value) }
    for (const watch of watches) {
      const isActive = this.#inSync.has(watch) || this.#newcomers.has(watch)
      if (!isActive || event.revision <= this.position(watch, shard)!) continue
      watch.push(this.#group, shard, copy)
      touched.add(watch)
    }
  }

  /** Handles compacted history. Each watch that has missed events is suspended, and fails after its buffered events. */
  #reportGap(oldest: readonly OldestPosition[]): void {
    for (const watch of [...this.#inSync, ...this.#newcomers.keys()]) {
      const shards = watch.shardsOf(this.#group)
      const missed = oldest.filter(({ shard, after, latest }) => {
        const position = shards.includes(shard) ? this.position(watch, shard)! : after
        return position < after || position > latest
      })
      if (missed.length === 0) continue
      this.#suspend(watch)
      watch.onGap(this.#group, missed)
    }
    // No active watch is at these positions any more. Polling from them again would return the same gap forever.
    for (const positions of [this.#positions, ...new Set(this.#newcomers.values())])
      for (const { shard, after, latest } of oldest) {
        const position = positions.get(shard)
        if (position !== undefined && (position < after || position > latest)) positions.set(shard, latest)
      }
  }
}
