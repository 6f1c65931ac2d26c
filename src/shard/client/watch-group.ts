/**
 * WatchGroup polls one group on behalf of all watches of a client, and distributes the events to them.
 *
 * Invariants:
 * 1. Most watches share one position per shard, `#positions`. A newcomer has its own positions until they equal the
 *    shared ones. A watch takes only the events after its position, from polls that did not start beyond it. No
 *    event is therefore skipped or repeated, whatever fails in between.
 * 2. A watch is admitted only between two polls, because a response does not cover ranges that its poll did not name.
 *    Before that, the group is queried for its current revisions, which also ends the long poll that is waiting there.
 * 3. A watch whose buffer is full is suspended until the buffer has been consumed. It then returns as a newcomer.
 *    Meanwhile, requests name its position, so that the group keeps the events after it.
 * 4. While watches are at different positions, the polls start from each in turn, so that none holds up the others.
 * 5. Every poll and sync carries the claims of the positions that it serves, so no watch mixes two histories.
 */
import { inBackground } from '../../base/background.js'
import { toKept } from '../../base/bytes.js'
import { ControlLoop } from '../../base/control-loop.js'
import { detached } from '../../base/detached.js'
import { RefusedError } from '../../base/errors.js'
import { backoff, isTransient } from '../../base/retry.js'
import { type LinkedSignal, linkSignals, sharedController } from '../../base/signals.js'
import { pause } from '../../base/waiting.js'
import { noRun } from '../../protocol/entries/history-entries.js'
import {
  type HistoryEvent,
  HistoryMissingError,
  idlePollWaitMs,
  maxPollWaitMs,
  type OldestPosition,
  type RunClaim,
  readerGraceMs,
  type WatchPage,
  type WatchPosition,
} from '../../protocol/messages/watch-protocol.js'
import { ShardsMovedError } from './operations.js'
import { claimsOf, isDisowned, isSame, type Position, type Positions } from './watch-positions.js'
import { WatchSyncs } from './watch-syncs.js'
import type { PollRequest, WatchGroupHost, WatchSubscriber } from './watch-types.js'

const pageBytes = 512 * 1024
/** How long a poll waits at the group. The wait grows after each response, and shrinks when responses are lost. */
const initialWaitMs = 250
/** With many groups each one is polled less often, so that an idle client sends about ten polls per second. */
const waitPerGroupMs = 100
/** How long a sync may wait for prepared transactions before it has to be repeated. */
const syncWaitMs = 1000
/** The interval at which a group is reminded of the watches that are suspended. */
const reminderMs = readerGraceMs / 6
/** A response that exceeds its wait time by this much is assumed to come from a retry. */
const lateMs = 500
/** How long changes may collect between two polls for mirrors. A poll for each write would slow down the writers. */
const batchingMs = 50
const initialBackoffMs = 20
const maxBackoffMs = 1000

export class WatchGroup {
  readonly #hub: WatchGroupHost
  readonly #group: number
  readonly #onEnd: () => void
  readonly #stop = sharedController()
  /** The watches that are waiting to be admitted. Null, or a missing shard, means the group's current revision. */
  readonly #waiting = new Map<WatchSubscriber, Positions | null>()
  /** The admitted watches that join with the next poll, and their positions. */
  readonly #admitted = new Map<WatchSubscriber, Map<number, Position>>()
  /** The watches that are at `#positions`. */
  readonly #inSync = new Set<WatchSubscriber>()
  /** The other active watches and their positions. Some of them share a map. */
  readonly #newcomers = new Map<WatchSubscriber, Map<number, Position>>()
  /** The watches that receive no events, because their buffer is full or they have hit a gap. */
  readonly #suspended = new Map<WatchSubscriber, Positions>()
  /** The suspended watches that have hit a gap. */
  readonly #lost = new Set<WatchSubscriber>()
  readonly #reminders: ControlLoop
  readonly #syncs: WatchSyncs
  /** Aborts the poll that is waiting for an event, if any. */
  #longPoll: Pick<LinkedSignal, 'abort'> | null = null
  /** A signal costs as much as the rest of a poll, so the long polls share one until it is aborted. */
  #pollSignal: LinkedSignal | null = null
  /** Ends the pause in which changes collect, if any. */
  #batching: LinkedSignal | null = null
  /** The shared position of each polled shard, in the order in which the group should read the shards. */
  readonly #positions = new Map<number, Position>()
  /** The number of active watches on each shard. */
  readonly #watchCounts = new Map<number, number>()
  /** The node that responded last. */
  #node: number | null = null
  #waitMs = initialWaitMs
  #isAdmitting = false
  #isPolling = false
  #isReminding = false

  constructor(hub: WatchGroupHost, group: number, onEnd: () => void) {
    this.#hub = hub
    this.#group = group
    this.#onEnd = onEnd
    this.#reminders = new ControlLoop(hub.runtime, () => inBackground(this.#remind()))
    this.#syncs = new WatchSyncs({
      shardsOf: (watch) => watch.shardsOf(group),
      position: (watch, shard) => this.position(watch, shard),
      confirm: (watches) => this.#currentRevisions(watches, true),
      onBehind: () => this.#interruptLongPoll(),
    })
  }

  /** Adds a watch at these positions or, with null, at the group's current revisions. */
  add(watch: WatchSubscriber, positions: Positions | null): void {
    this.#suspended.delete(watch)
    this.#lost.delete(watch)
    this.#waiting.set(watch, positions)
    this.#batching?.abort()
    void detached(() => this.#admitWaiting())
  }

  /** Returns a watch's position in a shard, or undefined if it is not known yet. */
  position(watch: WatchSubscriber, shard: number): Position | undefined {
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

  /**
   * Resolves to true when a watch has been given every write that was acknowledged before this call, and to false if it
   * has to ask again because shards have moved, the run has changed, it has hit a gap or it has ended.
   */
  sync(watch: WatchSubscriber): Promise<boolean> {
    this.#batching?.abort()
    return this.#syncs.add(watch)
  }

  /** A request for the current revisions ends the long poll, unless that has arrived later or waits at another node. */
  #interruptLongPoll(): void {
    const poll = this.#longPoll
    if (poll === null) return
    this.#hub.runtime.defer(() => {
      if (this.#longPoll === poll) poll.abort()
    })
  }

  /** Removes a watch, and stops polling if it was the last one. */
  delete(watch: WatchSubscriber): void {
    this.#suspend(watch)
    this.#suspended.delete(watch)
    this.#waiting.delete(watch)
    this.#admitted.delete(watch)
    this.#lost.delete(watch)
    this.#syncs.cancel(watch)
    if (this.#activeCount + this.#suspended.size + this.#waiting.size > 0) return
    this.#stop.abort()
    this.#reminders.close()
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

  /** Suspended watches cause no polls, from which the group or its next leader would know what they need. */
  async #remind(): Promise<void> {
    const watches = [...this.#suspended.keys()].filter((watch) => !this.#lost.has(watch))
    if (watches.length === 0 || this.#isReminding || this.#hub.runtime.isManual) return
    this.#isReminding = true
    await this.#currentRevisions(watches)
    this.#isReminding = false
    this.#reminders.wakeWithin(reminderMs)
  }

  /** Resolves to the revisions that a majority confirms for the shards of these watches, or to null like `#poll`. */
  async #currentRevisions(watches: readonly WatchSubscriber[], isSync = false): Promise<Map<number, Position> | null> {
    const shards = new Set([...new Set(watches.map((watch) => watch.shardsOf(this.#group)))].flat())
    const needed = this.#pausedPositions()
    const positions = [...shards].map((shard) => ({ shard, after: null, needed: needed.get(shard) }))
    const claims = isSync ? claimsOf(shards, (shard) => watches.map((watch) => this.position(watch, shard))) : []
    const page = await this.#poll({ positions, claims, maxBytes: 1, waitMs: isSync ? syncWaitMs : 0, isSync })
    return (
      page && new Map(page.sections.map(({ shard, position, run = noRun }) => [shard, { revision: position, run }]))
    )
  }

  /** The watches that take no events now, but will continue from their positions. */
  get #paused(): WatchSubscriber[] {
    const watches = [...this.#waiting.keys(), ...this.#admitted.keys(), ...this.#suspended.keys()]
    return watches.filter((watch) => !this.#lost.has(watch) && !this.#isStarting(watch))
  }

  /** Whether a watch still lacks a position. It must not hit a gap yet, or it would never get that position. */
  #isStarting(watch: WatchSubscriber): boolean {
    const requested = this.#waiting.get(watch)
    return requested !== undefined && !watch.shardsOf(this.#group).every((shard) => requested?.has(shard))
  }

  /** Returns the lowest position of any paused watch in each shard. */
  #pausedPositions(): ReadonlyMap<number, number> {
    const needed = new Map<number, number>()
    for (const watch of this.#paused)
      for (const shard of watch.shardsOf(this.#group)) {
        const position = this.position(watch, shard)?.revision
        if (position !== undefined) needed.set(shard, Math.min(position, needed.get(shard) ?? position))
      }
    return needed
  }

  /** Fetches the group's current revisions, and admits the watches that were waiting when the request was sent. */
  async #admitWaiting(): Promise<void> {
    if (this.#isAdmitting) return
    this.#isAdmitting = true
    // Yield once, so that watches that are added synchronously after this one share the request.
    await null
    while (this.#waiting.size > 0 && !this.#stop.signal.aborted) {
      const candidates = [...this.#waiting.keys()]
      const current = await this.#currentRevisions(candidates)
      if (current === null) continue
      for (const watch of candidates) {
        const requested = this.#waiting.get(watch)
        if (requested === undefined) continue
        const watchedShards = watch.shardsOf(this.#group)
        // The watch's shards have changed since the request was sent.
        if (!watchedShards.every((shard) => requested?.has(shard) || current.has(shard))) continue
        const isComplete = !this.#isStarting(watch)
        this.#waiting.delete(watch)
        const positions = requested === null ? current : new Map(isComplete ? requested : [...current, ...requested])
        this.#admitted.set(watch, positions)
        if (!isComplete) watch.onStarted()
      }
      this.#interruptLongPoll()
      void this.#pollLoop()
    }
    this.#isAdmitting = false
  }

  #activate(watch: WatchSubscriber, positions: Map<number, Position>): void {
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
  async #poll(request: PollRequest, signal = this.#stop.signal): Promise<WatchPage | null> {
    for (let retries = 0; ; retries++) {
      try {
        const page = await this.#hub.poll(this.#group, this.#node, request, signal)
        this.#node = page.node
        return signal.aborted ? null : page
      } catch (error) {
        if (signal.aborted) return null
        if (error instanceof HistoryMissingError) {
          this.#reportGap(error.oldest, request.positions[0]!.after !== null)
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
    const turns = new PollTurns()
    while (this.#activeCount > 0) {
      this.#activateAdmitted()
      const { positions, isDivided } = turns.next(this.#positions, this.#newcomers.values(), this.#pausedPositions())
      const mayWait = !isDivided && !this.#syncs.isAwaitedAfter(positions)
      const request = { positions, claims: this.#activeClaims(), maxBytes: pageBytes, waitMs: 0 }
      const page = await (mayWait ? this.#pollLong(request) : this.#poll(request))
      if (page === null) continue
      if (isDivided) turns.onPage(positions, page)
      this.#handlePage(page, new Map(positions.map(({ shard, after }) => [shard, after])))
      if (this.#mayBatchAfter(page)) await this.#letChangesCollect()
    }
    this.#isPolling = false
  }

  /** The positions of the active watches, each map once. */
  get #activePositions(): Map<number, Position>[] {
    return [this.#positions, ...new Set(this.#newcomers.values())]
  }

  #activeClaims(): RunClaim[] {
    const active = this.#activePositions
    return claimsOf(this.#positions.keys(), (shard) => active.map((positions) => positions.get(shard)))
  }

  /** Whether changes are trickling in, and nothing waits for the next one. */
  #mayBatchAfter({ sections }: WatchPage): boolean {
    if (this.#hub.runtime.isManual || !this.#syncs.isEmpty) return false
    if (this.#waiting.size + this.#activeCount > this.#inSync.size) return false
    for (const watch of this.#inSync) if (!watch.takesBatches) return false
    let bytes = 0
    for (const { events } of sections) for (const { key, valueBytes } of events) bytes += key.length + valueBytes
    return bytes > 0 && bytes < pageBytes / 2
  }

  async #letChangesCollect(): Promise<void> {
    this.#batching = linkSignals([this.#stop.signal])
    await pause(this.#hub.runtime, batchingMs, this.#batching.signal).catch(() => {})
    this.#batching.release()
    this.#batching = null
  }

  async #pollLong(request: PollRequest): Promise<WatchPage | null> {
    const { runtime } = this.#hub
    const waitMs = this.#waitMs
    const sentAtMs = runtime.nowMs()
    if (this.#pollSignal?.signal.aborted !== false) this.#pollSignal = linkSignals([this.#stop.signal])
    const { signal, abort } = this.#pollSignal
    this.#longPoll = { abort }
    const page = await this.#poll({ ...request, waitMs }, signal)
    this.#longPoll = null
    if (page === null) return null
    const isLate = runtime.nowMs() - sentAtMs > waitMs + lateMs
    const ceilingMs = Math.min(Math.max(idlePollWaitMs, this.#hub.groupCount * waitPerGroupMs), maxPollWaitMs)
    this.#waitMs = isLate ? Math.max(waitMs / 4, initialWaitMs) : Math.min(waitMs * 2, ceilingMs)
    return page
  }

  /** A variable of the suspended loop would keep the last watch in memory after it is closed. */
  #activateAdmitted(): void {
    for (const [watch, positions] of this.#admitted) this.#activate(watch, positions)
    this.#admitted.clear()
  }

  /** `starts` are the positions after which the page begins. */
  #handlePage({ sections }: WatchPage, starts: ReadonlyMap<number, number>): void {
    const touched = new Set<WatchSubscriber>()
    const newcomers = new Set(this.#newcomers.values())
    for (const { shard, position, events, run = noRun } of sections) {
      const previous = this.#positions.get(shard)
      // The shard is no longer watched.
      if (previous === undefined) continue
      const start = starts.get(shard)!
      const advance = (own: Position): Position =>
        own.revision < start ? own : { revision: Math.max(own.revision, position), run, seen: own.seen }
      for (const event of events) this.#deliver(shard, start, event, touched)
      for (const positions of newcomers) if (positions.has(shard)) positions.set(shard, advance(positions.get(shard)!))
      // Move the shard to the end of the order, so that a busy shard cannot starve the others.
      this.#positions.delete(shard)
      this.#positions.set(shard, advance(previous))
    }
    for (const [watch, positions] of this.#newcomers) {
      if (!watch.shardsOf(this.#group).every((shard) => isSame(positions.get(shard)!, this.#positions.get(shard)!)))
        continue
      this.#newcomers.delete(watch)
      this.#inSync.add(watch)
    }
    for (const watch of touched) {
      if (watch.isFull) {
        this.#suspend(watch)
        this.#reminders.wakeWithin(reminderMs)
      }
      watch.wake()
    }
    this.#syncs.check()
    this.#hub.offerBookmarks()
  }

  #deliver(shard: number, start: number, event: HistoryEvent, touched: Set<WatchSubscriber>): void {
    const watches = this.#hub.index.find(event.key)
    if (watches.length === 0) return this.#hub.onUnmatchedEvent()
    const copy = { ...event, value: event.value && toKept(event.value) }
    for (const watch of watches) {
      const isActive = this.#inSync.has(watch) || this.#newcomers.has(watch)
      if (!isActive) continue
      const position = this.position(watch, shard)!.revision
      if (position < start || event.revision <= position) continue
      watch.push(this.#group, shard, copy)
      touched.add(watch)
    }
  }

  /**
   * Handles a compacted or a different history. Each watch that it concerns is suspended, and fails after its buffered
   * events. Only its poll shows whether an active watch has missed events, because that poll may have advanced at the
   * group without the client's knowledge.
   */
  #reportGap(oldest: readonly OldestPosition[], isPoll: boolean): void {
    const check = (watch: WatchSubscriber, isLost: typeof isDisowned) => {
      const shards = watch.shardsOf(this.#group)
      const missed = oldest.filter(
        (each) => shards.includes(each.shard) && isLost(this.position(watch, each.shard)!, each),
      )
      if (missed.length > 0) this.#lose(watch, missed)
    }
    for (const watch of this.#paused) check(watch, isMissing)
    for (const watch of [...this.#inSync, ...this.#newcomers.keys()]) check(watch, isPoll ? isOutside : isDisowned)
    if (!isPoll) return
    // No active watch is at these positions any more. Polling from them again would return the same gap forever.
    for (const positions of this.#activePositions)
      for (const each of oldest) {
        const { shard, latest, run = noRun } = each
        if (positions.has(shard) && isOutside(positions.get(shard)!, each))
          positions.set(shard, { revision: latest, run })
      }
  }

  #lose(watch: WatchSubscriber, missed: readonly OldestPosition[]): void {
    const positions = this.#waiting.get(watch) ?? this.#admitted.get(watch)
    if (positions === undefined) this.#suspend(watch)
    else this.#suspended.set(watch, new Map(positions))
    this.#waiting.delete(watch)
    this.#admitted.delete(watch)
    this.#lost.add(watch)
    watch.onGap(this.#group, missed)
    this.#syncs.cancel(watch)
  }
}

const isMissing = (position: Position, oldest: OldestPosition): boolean =>
  position.revision < oldest.after || isDisowned(position, oldest)

/** Only a position that was polled can be judged to be ahead. Another may have advanced since the response. */
const isOutside = (position: Position, oldest: OldestPosition): boolean =>
  isMissing(position, oldest) || position.revision > oldest.latest

type PollPosition = WatchPosition & { readonly after: number }

/**
 * PollTurns chooses where a group's next poll starts. A page serves only the watches that it reaches, so after each one
 * it is the turn of the nearest watches beyond it, and then of the lowest again.
 */
class PollTurns {
  /** How far the last page has reached in each shard. */
  readonly #reached = new Map<number, number>()

  /** `shared` lists the polled shards. `isDivided` means that the active watches are at different positions. */
  next(
    shared: Positions,
    newcomers: Iterable<Positions>,
    paused: ReadonlyMap<number, number>,
  ): { readonly positions: PollPosition[]; readonly isDivided: boolean } {
    const all = [shared, ...new Set(newcomers)]
    const spans = [...shared].map(([shard, { revision: first }]) => {
      const reached = this.#reached.get(shard) ?? Number.POSITIVE_INFINITY
      const span = { shard, lowest: first, highest: first, beyond: Number.POSITIVE_INFINITY }
      for (const positions of all) {
        const position = positions.get(shard)?.revision ?? first
        span.lowest = Math.min(span.lowest, position)
        span.highest = Math.max(span.highest, position)
        if (position > reached) span.beyond = Math.min(span.beyond, position)
      }
      return span
    })
    this.#reached.clear()
    const isAnyBeyond = spans.some(({ beyond }) => Number.isFinite(beyond))
    const positions = spans.map(({ shard, lowest, highest, beyond }) => {
      const after = isAnyBeyond ? Math.min(beyond, highest) : lowest
      const needed = Math.min(lowest, paused.get(shard) ?? lowest)
      return needed < after ? { shard, after, highest, needed } : { shard, after, highest }
    })
    return { positions, isDivided: spans.some(({ lowest, highest }) => lowest < highest) }
  }

  onPage(positions: readonly PollPosition[], { sections }: WatchPage): void {
    for (const { shard, after } of positions) this.#reached.set(shard, after)
    for (const { shard, position } of sections) this.#reached.set(shard, position)
  }
}
