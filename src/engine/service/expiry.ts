/**
 * Expiry: what a leader does for time: it looks at its clock often enough for the clock to go on, finds what has
 * outlived its time, and proposes that it goes.
 *
 * Invariants:
 * 1. It only proposes: what is named is gone when the state machines say so, all of them alike (expiry-entry.ts).
 * 2. One search a replica at a time, in slices, with one bounded entry under way: a million things that expire at once
 *    hold up nobody.
 * 3. Where nothing was written since a search found nothing, nothing is searched for; keys and leases are looked for
 *    only when one of them may be over.
 * 4. While a key or a lease is to end, the log is told the time now and then: a new leader begins with the last time
 *    that it finds there, and what passed since is lost.
 * 5. A cut through the log that nobody ends is abandoned: callers wait for it (engine/machine/barriers.ts).
 */
import { fromLatin1 } from '../../base/bytes.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { CutAction, encodeCutEntry } from '../kv/codec/barrier-entry.js'
import { metaGroup, metaShard, stampEntry } from '../kv/codec/command.js'
import { type ExpiryItem, ExpiryKind, encodeExpiryEntry, isOver } from '../kv/codec/expiry-entry.js'
import { readDeadline } from '../machine/expiry-index.js'
import { servedShards } from '../machine/moves.js'
import type { SessionRecord } from '../machine/records/session-record.js'
import type { ServedReplica } from './served-replica.js'

/** How often the clock is looked at: well within what a gap counts for (log-clock.ts). */
const lookIntervalMs = 500
/** … when something ends before that. */
const shortestLookMs = 50
/**
 * So much of the time that is left to whatever ends next may be lost with a leader, but no more than the most, and no
 * less than the least.
 */
const lostFraction = 1 / 8
const leastLostMs = 500
const mostLostMs = 60_000
const maxItemsPerEntry = 256
const recordsPerSlice = 256
/** How long answers may wait for a cut. Whoever takes a backup gives up sooner. */
const longestCutMs = 1000
/** Sessions are searched for at least so many times in a session's time to live: they may outlive it by this part. */
const searchesPerTtl = 8

export interface ExpiryOptions {
  readonly runtime: Runtime
  readonly source: { readonly replicas: readonly ServedReplica[] }
  /** Which shards each group was given at first. */
  readonly ownership: { shardsOf(group: number): readonly number[] }
  /** A session that was silent for so long is forgotten. */
  readonly sessionTtlMs: number
}

/** What is known while one replica leads, in one term. */
interface Leadership {
  readonly term: number
  isSearching: boolean
  isEnding: boolean
  isTelling: boolean
  /** When to search for silent sessions next, in log time. */
  nextSearchMs: number
  /**
   * Up to where the last search saw all sessions, and found none left; −1 when there are some, or it did not come to
   * its end.
   */
  emptyAtIndex: number
}

export class Expiry {
  readonly #options: ExpiryOptions
  readonly #leaderships = new WeakMap<ServedReplica, Leadership>()
  #cancelLook: Cancel = () => {}
  #closed = false

  constructor(options: ExpiryOptions) {
    this.#options = options
    this.#lookLater()
  }

  #lookLater(delayMs = lookIntervalMs): void {
    this.#cancelLook = this.#options.runtime.schedule(delayMs, () => {
      let nextMs = lookIntervalMs
      for (const replica of this.#options.source.replicas) {
        if (!replica.stopped && replica.isLeader) nextMs = Math.min(nextMs, this.#look(replica))
      }
      this.#lookLater(Math.max(nextMs, shortestLookMs))
    })
  }

  /** Returns in how many milliseconds something of this group ends, as far as is known. */
  #look(replica: ServedReplica): number {
    const timeMs = replica.logTimeMs()
    let leadership = this.#leaderships.get(replica)
    if (leadership === undefined || leadership.term !== replica.term) {
      const nextSearchMs = timeMs + this.#options.sessionTtlMs / searchesPerTtl
      leadership = {
        term: replica.term,
        isSearching: false,
        isEnding: false,
        isTelling: false,
        nextSearchMs,
        emptyAtIndex: -1,
      }
      this.#leaderships.set(replica, leadership)
    }
    this.#abandonCut(replica, timeMs)
    const held = leadership
    // A search that fails (the node is closing, the disk is broken) is nobody's loss: the next one begins anew.
    if (!held.isSearching && timeMs >= held.nextSearchMs) {
      held.isSearching = true
      this.#searchSessions(replica, held)
        .catch(() => {})
        .finally(() => {
          held.isSearching = false
        })
    }
    if (held.isEnding) return lookIntervalMs
    const { machine } = replica
    const { lifetimes } = machine
    let earliestMs = Number.POSITIVE_INFINITY
    for (const shard of this.#shardsOf(replica))
      earliestMs = Math.min(earliestMs, lifetimes.earliestMs(shard) - machine.offsetMs(shard))
    if (!isOver(earliestMs, 0, timeMs)) {
      this.#tellTime(replica, held, earliestMs, timeMs)
      return earliestMs + 1 - timeMs
    }
    held.isEnding = true
    this.#endAll(replica, held)
      .catch(() => {})
      .finally(() => {
        held.isEnding = false
      })
    return lookIntervalMs
  }

  #abandonCut(replica: ServedReplica, timeMs: number): void {
    const { isOpen, last } = replica.machine.cuts
    if (!isOpen || !isOver(last!.sinceMs, longestCutMs, timeMs)) return
    const entry = encodeCutEntry(CutAction.abandon, fromLatin1(last!.id))
    stampEntry(entry, timeMs)
    replica.propose(entry, () => {})
  }

  /** Has the log told the time, if much has passed since it was told last, for what ends at `earliestMs`. */
  #tellTime(replica: ServedReplica, leadership: Leadership, earliestMs: number, timeMs: number): void {
    const { machine } = replica
    const mayLoseMs = Math.min(Math.max((earliestMs - machine.timeMs) * lostFraction, leastLostMs), mostLostMs)
    if (earliestMs === Number.POSITIVE_INFINITY || timeMs - machine.timeMs < mayLoseMs || leadership.isTelling) return
    leadership.isTelling = true
    void propose(replica, []).then(() => {
      leadership.isTelling = false
    })
  }

  /** Ends the keys and leases whose time is over. */
  async #endAll(replica: ServedReplica, leadership: Leadership): Promise<void> {
    const { lifetimes } = replica.machine
    for (const shard of this.#shardsOf(replica)) {
      if (!isOver(lifetimes.earliestMs(shard), 0, timeIn(replica, shard))) continue
      let earliestMs: number | null = null
      lifetimes.searching(shard)
      try {
        earliestMs = await this.#endIn(replica, leadership, shard)
      } finally {
        lifetimes.searched(shard, earliestMs)
      }
    }
  }

  /** Resolves to when the next thing in the shard ends; null when that was not found out. */
  async #endIn(replica: ServedReplica, leadership: Leadership, shard: number): Promise<number | null> {
    const { lifetimes } = replica.machine
    let items: ExpiryItem[] = []
    let nextMs = Number.POSITIVE_INFINITY
    for await (const { key } of lifetimes.deadlines(shard)) {
      if (!this.#leads(replica, leadership)) return null
      const { endsMs, kind, id } = readDeadline(key)
      if (!isOver(endsMs, 0, timeIn(replica, shard))) {
        nextMs = endsMs
        break
      }
      if (kind === ExpiryKind.key) items.push({ kind, shard, sinceMs: endsMs, ttlMs: 0, id: fromLatin1(id) })
      else {
        const lease = lifetimes.lease(shard, id)
        // One that was renewed since the page was read stands further back in the index by now.
        if (lease !== undefined && lease.sinceMs + lease.ttlMs === endsMs)
          items.push({ kind, shard, sinceMs: lease.sinceMs, ttlMs: lease.ttlMs, id: fromLatin1(id) })
      }
      if (items.length < maxItemsPerEntry) continue
      if (!(await propose(replica, items))) return null
      items = []
    }
    if (!this.#leads(replica, leadership)) return null
    return items.length === 0 || (await propose(replica, items)) ? nextMs : null
  }

  #leads(replica: ServedReplica, { term }: Leadership): boolean {
    return !this.#closed && !replica.stopped && replica.isLeader && replica.term === term
  }

  async #searchSessions(replica: ServedReplica, leadership: Leadership): Promise<void> {
    const { sessionTtlMs } = this.#options
    const startMs = replica.logTimeMs()
    leadership.nextSearchMs = startMs + sessionTtlMs / searchesPerTtl
    if (replica.appliedIndex === leadership.emptyAtIndex) return
    const { appliedIndex } = replica
    leadership.emptyAtIndex = -1
    let earliestMs = Number.POSITIVE_INFINITY
    for (const shard of this.#shardsOf(replica)) {
      const endsMs = await this.#searchShard(replica, leadership, shard)
      earliestMs = Math.min(earliestMs, endsMs - replica.machine.offsetMs(shard))
      if (!this.#leads(replica, leadership)) return
    }
    if (earliestMs === Number.POSITIVE_INFINITY) leadership.emptyAtIndex = appliedIndex
    leadership.nextSearchMs = Math.max(leadership.nextSearchMs, Math.min(earliestMs, startMs + sessionTtlMs))
  }

  #shardsOf({ group, machine }: ServedReplica): readonly number[] {
    return group === metaGroup ? [metaShard] : servedShards(machine, this.#options.ownership.shardsOf(group))
  }

  /**
   * Lets a shard forget its silent sessions. Resolves to when the next one of those that are left will have been silent
   * for too long.
   */
  async #searchShard(replica: ServedReplica, leadership: Leadership, shard: number): Promise<number> {
    const { sessionTtlMs } = this.#options
    let earliestMs = Number.POSITIVE_INFINITY
    let items: ExpiryItem[] = []
    let count = 0
    for await (const { key, record } of replica.machine.sessions(shard)) {
      if (!this.#leads(replica, leadership)) return earliestMs
      const { touchedMs: sinceMs } = record as SessionRecord
      if (!isOver(sinceMs, sessionTtlMs, timeIn(replica, shard)))
        earliestMs = Math.min(earliestMs, sinceMs + sessionTtlMs)
      else items.push({ kind: ExpiryKind.session, shard, sinceMs, ttlMs: sessionTtlMs, id: fromLatin1(key.slice(3)) })
      if (items.length >= maxItemsPerEntry) {
        if (!(await propose(replica, items))) return 0
        items = []
      }
      if (++count % recordsPerSlice === 0) await this.#nextTurn()
    }
    if (items.length > 0 && this.#leads(replica, leadership) && !(await propose(replica, items))) return 0
    return earliestMs
  }

  #nextTurn(): Promise<void> {
    return new Promise((resolve) => this.#options.runtime.defer(resolve))
  }

  close(): void {
    this.#closed = true
    this.#cancelLook()
  }
}

/** Where a shard's own time stands, in which all that ends in it is told. */
function timeIn(replica: ServedReplica, shard: number): number {
  return replica.logTimeMs() + replica.machine.offsetMs(shard)
}

/** Resolves to whether it was done. */
function propose(replica: ServedReplica, items: readonly ExpiryItem[]): Promise<boolean> {
  const entry = encodeExpiryEntry(items)
  stampEntry(entry, replica.logTimeMs())
  return new Promise((resolve) => replica.propose(entry, (_results, refusal) => resolve(refusal === null)))
}
