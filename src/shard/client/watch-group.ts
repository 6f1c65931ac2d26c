/**
 * WatchGroup: what a client's watches are told by one group, by one poll for all of them.
 *
 * Invariants:
 * 1. Most watches stand at the same place, `#positions`; newcomers each have their own until it is the same. A poll
 *    asks from the least of them, and each watch takes only what is after its own place: so no event is left out or
 *    comes twice, whatever fails in between.
 * 2. A watch is let in between two polls, since an answer says nothing to whom its poll did not know. Before that the
 *    group says where it is now: that also ends the poll that waits there.
 * 3. A watch that holds too much is left out until it has been consumed, and comes back as a newcomer.
 */
import { RefusedError } from '../../base/errors.js'
import { isTransient } from '../../base/retry.js'
import {
  type HistoryEvent,
  HistoryMissingError,
  type OldestPosition,
  type WatchPage,
} from '../../engine/kv/codec/watch-protocol.js'
import { ShardsMovedError } from './operations.js'
import type { Positions } from './watch-cursor.js'
import type { PollRequest, WatchGroupHost, WatchSubscriber } from './watch-types.js'

const pageBytes = 512 * 1024
/** A poll waits for so long at the group; longer each time that it is answered, shorter when answers get lost. */
const firstWaitMs = 250
const longestWaitMs = 2000
/** With many groups each is asked less often: some ten polls a second for a quiet client. */
const waitPerGroupMs = 100
const mostWaitMs = 30_000
/** An answer that took so much longer than its wait was not the first. */
const lateMs = 500
const firstPauseMs = 20
const longestPauseMs = 1000

export class WatchGroup {
  readonly #hub: WatchGroupHost
  readonly #group: number
  readonly #onEnd: () => void
  readonly #stop = new AbortController()
  /** Those who wait to be let in. Null, or without a shard: at where the group is now. */
  readonly #waiting = new Map<WatchSubscriber, Positions | null>()
  /** Those who come in with the next poll, and where they stand. */
  readonly #arrived = new Map<WatchSubscriber, Map<number, number>>()
  /** Those who stand at `#positions`. */
  readonly #level = new Set<WatchSubscriber>()
  /** Where all others stand that are told; some share a map. */
  readonly #newcomers = new Map<WatchSubscriber, Map<number, number>>()
  /** Those who are told nothing, since they hold much, or have missed something. */
  readonly #left = new Map<WatchSubscriber, Positions>()
  /** The shards that are asked for, in the order in which they are to be looked at. */
  readonly #positions = new Map<number, number>()
  /** By shard: how many are told of it. */
  readonly #told = new Map<number, number>()
  /** The node that answered last. */
  #node: number | null = null
  #waitMs = firstWaitMs
  #isAsking = false
  #isFollowing = false

  constructor(hub: WatchGroupHost, group: number, onEnd: () => void) {
    this.#hub = hub
    this.#group = group
    this.#onEnd = onEnd
  }

  /** Lets a watch in, at these positions or (null) where the group is now; after `entrance`, if there is one. */
  add(watch: WatchSubscriber, positions: Positions | null, entrance: Promise<void> | null = null): void {
    this.#left.delete(watch)
    this.#waiting.set(watch, positions)
    entrance?.catch((error: unknown) => watch.fail(error))
    void this.#letIn(entrance)
  }

  /** Where a watch stands in a shard; undefined while that is not known. */
  position(watch: WatchSubscriber, shard: number): number | undefined {
    if (this.#level.has(watch)) return this.#positions.get(shard)
    for (const watches of [this.#newcomers, this.#arrived, this.#left, this.#waiting]) {
      const positions = watches.get(watch)
      if (positions != null) return positions.get(shard)
    }
    return undefined
  }

  /** The watch has consumed what it held. */
  resume(watch: WatchSubscriber): void {
    const positions = this.#left.get(watch)
    if (positions !== undefined) this.add(watch, positions)
  }

  /** The watch has ended. */
  delete(watch: WatchSubscriber): void {
    this.#leaveOut(watch)
    this.#left.delete(watch)
    this.#waiting.delete(watch)
    this.#arrived.delete(watch)
    if (this.#followers + this.#left.size + this.#waiting.size > 0) return
    this.#stop.abort()
    this.#onEnd()
  }

  /** How many are to be told what comes. */
  get #followers(): number {
    return this.#level.size + this.#newcomers.size + this.#arrived.size
  }

  /** Tells a watch nothing more for now. */
  #leaveOut(watch: WatchSubscriber): void {
    if (!this.#level.has(watch) && !this.#newcomers.has(watch)) return
    const shards = watch.shardsOf(this.#group)
    const positions = new Map(shards.map((shard) => [shard, this.position(watch, shard)!]))
    this.#level.delete(watch)
    this.#newcomers.delete(watch)
    this.#left.set(watch, positions)
    for (const shard of shards) {
      const others = this.#told.get(shard)! - 1
      if (others > 0) this.#told.set(shard, others)
      else {
        this.#told.delete(shard)
        this.#positions.delete(shard)
      }
    }
  }

  /** Asks where the group is, for all who wait at that moment. */
  async #letIn(entrance: Promise<void> | null): Promise<void> {
    if (this.#isAsking) return
    this.#isAsking = true
    // Whoever comes in this turn comes along.
    await entrance?.catch(() => {})
    while (this.#waiting.size > 0 && !this.#stop.signal.aborted) {
      const asked = [...this.#waiting.keys()]
      const shards = new Set(asked.flatMap((watch) => watch.shardsOf(this.#group)))
      const positions = [...shards].map((shard) => ({ shard, after: null }))
      const page = await this.#ask({ positions, maxBytes: 1, waitMs: 0 })
      if (page === null) continue
      const now = new Map(page.sections.map(({ shard, position }) => [shard, position]))
      for (const watch of asked) {
        const wanted = this.#waiting.get(watch)
        if (wanted === undefined) continue
        const all = watch.shardsOf(this.#group)
        // It has other shards than when this was asked.
        if (!all.every((shard) => wanted?.has(shard) || now.has(shard))) continue
        this.#waiting.delete(watch)
        const isWhole = wanted !== null && all.every((shard) => wanted.has(shard))
        const positions = wanted === null ? now : new Map(isWhole ? wanted : [...now, ...wanted])
        this.#arrived.set(watch, positions)
        if (!isWhole) watch.onBegun()
      }
      void this.#follow()
    }
    this.#isAsking = false
  }

  #enter(watch: WatchSubscriber, positions: Map<number, number>): void {
    this.#newcomers.set(watch, positions)
    for (const shard of watch.shardsOf(this.#group)) {
      this.#told.set(shard, (this.#told.get(shard) ?? 0) + 1)
      if (!this.#positions.has(shard)) this.#positions.set(shard, positions.get(shard)!)
    }
  }

  /** An answer; null when there was none, after a pause, and when events are missing, after that was told. */
  async #ask(request: PollRequest): Promise<WatchPage | null> {
    const { signal } = this.#stop
    for (let pauseMs = firstPauseMs; ; pauseMs = Math.min(pauseMs * 2, longestPauseMs)) {
      try {
        const page = await this.#hub.poll(this.#group, this.#node, request, signal)
        this.#node = page.node
        return signal.aborted ? null : page
      } catch (error) {
        if (signal.aborted) return null
        if (error instanceof HistoryMissingError) {
          this.#tellGap(error.oldest)
          return null
        }
        // Those who watch them are elsewhere by now.
        if (error instanceof ShardsMovedError) return null
        if (error instanceof RefusedError && error.code === 'NOT_ALLOWED') await this.#hub.expel().catch(() => {})
        else if (!isTransient(error, { idempotent: false })) {
          const others = [this.#waiting, this.#arrived, this.#newcomers, this.#left]
          for (const watch of [...this.#level, ...others.flatMap((watches) => [...watches.keys()])]) watch.fail(error)
          return null
        }
        await this.#pause(pauseMs)
      }
    }
  }

  #pause(delayMs: number): Promise<void> {
    const { signal } = this.#stop
    return new Promise((resolve) => {
      const end = () => {
        cancel()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const cancel = this.#hub.runtime.schedule(delayMs, end)
      signal.addEventListener('abort', end, { once: true })
    })
  }

  /** Polls for as long as there is somebody to tell. */
  async #follow(): Promise<void> {
    if (this.#isFollowing) return
    this.#isFollowing = true
    const { runtime } = this.#hub
    while (this.#followers > 0) {
      for (const [watch, positions] of this.#arrived) this.#enter(watch, positions)
      this.#arrived.clear()
      const waitMs = this.#waitMs
      const sentAtMs = runtime.nowMs()
      const page = await this.#ask({ positions: this.#wanted(), maxBytes: pageBytes, waitMs })
      if (page === null) continue
      const isLate = runtime.nowMs() - sentAtMs > waitMs + lateMs
      const longestMs = Math.min(Math.max(longestWaitMs, this.#hub.groups * waitPerGroupMs), mostWaitMs)
      this.#waitMs = isLate ? Math.max(waitMs / 4, firstWaitMs) : Math.min(waitMs * 2, longestMs)
      this.#take(page)
    }
    this.#isFollowing = false
  }

  #wanted(): { shard: number; after: number; foremost: number }[] {
    const others = new Set(this.#newcomers.values())
    return [...this.#positions].map(([shard, position]) => {
      let [after, foremost] = [position, position]
      for (const positions of others) {
        const other = positions.get(shard) ?? position
        after = Math.min(after, other)
        foremost = Math.max(foremost, other)
      }
      return { shard, after, foremost }
    })
  }

  #take({ sections }: WatchPage): void {
    const touched = new Set<WatchSubscriber>()
    const newcomers = new Set(this.#newcomers.values())
    for (const { shard, position, events } of sections) {
      const before = this.#positions.get(shard)
      // Nobody watches it any more.
      if (before === undefined) continue
      for (const event of events) this.#tell(shard, event, touched)
      for (const positions of newcomers)
        if ((positions.get(shard) ?? position) < position) positions.set(shard, position)
      // A shard that was looked at comes last the next time: a busy one must not keep the others waiting.
      this.#positions.delete(shard)
      this.#positions.set(shard, Math.max(before, position))
    }
    for (const [watch, positions] of this.#newcomers) {
      if (!watch.shardsOf(this.#group).every((shard) => positions.get(shard) === this.#positions.get(shard))) continue
      this.#newcomers.delete(watch)
      this.#level.add(watch)
    }
    for (const watch of touched) {
      if (watch.isFull) this.#leaveOut(watch)
      watch.wake()
    }
    this.#hub.tellBookmarks()
  }

  #tell(shard: number, event: HistoryEvent, touched: Set<WatchSubscriber>): void {
    const watches = this.#hub.index.find(event.key)
    if (watches.length === 0) return this.#hub.onUnwanted()
    // A copy: the value is a view of a frame that holds many.
    const own = event.value === null ? event : { ...event, value: Buffer.from(event.value) }
    for (const watch of watches) {
      const isTold = this.#level.has(watch) || this.#newcomers.has(watch)
      if (!isTold || event.revision <= this.position(watch, shard)!) continue
      watch.take(this.#group, shard, own)
      touched.add(watch)
    }
  }

  /** Events are missing: those who have not seen them learn that after what they have. */
  #tellGap(oldest: readonly OldestPosition[]): void {
    for (const watch of [...this.#level, ...this.#newcomers.keys()]) {
      const shards = watch.shardsOf(this.#group)
      const missed = oldest.filter(({ shard, after, latest }) => {
        const position = shards.includes(shard) ? this.position(watch, shard)! : after
        return position < after || position > latest
      })
      if (missed.length === 0) continue
      this.#leaveOut(watch)
      watch.onGap(this.#group, missed)
    }
    // Nobody stands there any more. Asked from there again, the group would answer the same for ever.
    for (const positions of [this.#positions, ...new Set(this.#newcomers.values())])
      for (const { shard, after, latest } of oldest) {
        const position = positions.get(shard)
        if (position !== undefined && (position < after || position > latest)) positions.set(shard, latest)
      }
  }
}
