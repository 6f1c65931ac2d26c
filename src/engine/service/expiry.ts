/**
 * ExpiryService does a leader's time-driven work. It reads the log clock often enough to keep it advancing, finds
 * expired sessions, keys and leases, and proposes their removal.
 *
 * Invariants:
 * 1. It only proposes. An item is removed when the state machines apply the entry, identically on every replica
 *    (expiry-entry.ts).
 * 2. Each kind of search runs once at a time per replica, in slices, with one bounded entry in flight. A million items
 *    that expire together therefore do not block other requests.
 * 3. Sessions are not searched if nothing was written since a search found none. Keys and leases are searched only when
 *    one of them may have expired.
 * 4. While a key or a lease is due to expire, the current time is periodically written to the log. A new leader starts
 *    from the last time in the log, and any time that passed after it is lost.
 * 5. A backup barrier that is not ended in time is abandoned, because responses wait for it
 *    (engine/machine/barriers.ts).
 * 6. A transaction that its client has not finished in time is handed to the recovery, because its keys are locked.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { ControlLoop } from '../../base/control-loop.js'
import { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { yieldTick } from '../../base/waiting.js'
import { BarrierAction, encodeBarrierEntry } from '../../protocol/entries/barrier-entry.js'
import { metaGroup, metaShard, stampEntry } from '../../protocol/entries/command.js'
import { type ExpiryItem, ExpiryKind, isExpired } from '../../protocol/entries/expiry-entry.js'
import type { TransactionRecovery } from '../../protocol/entries/unfinished-transactions.js'
import { accessOf } from '../../protocol/keys/footprint.js'
import { readDeadline } from '../machine/expiry-index.js'
import type { SessionRecord } from '../machine/records/session-record.js'
import { servedShards } from '../machine/records/shard-ownership.js'
import type { ServedReplica } from '../served-replica.js'
import { proposeExpiry, readOrReport } from '../served-replica.js'
import type { Contention } from './contention.js'
import { isServing, readLeaseValues } from './corrupt-replica.js'
import type { HistoryReaders } from './history-readers.js'
import type { IndexExpiry } from './index-expiry.js'

/** How often the log clock is read. This is well below the longest gap that the clock counts (log-clock.ts). */
const checkIntervalMs = 500
/** The shortest interval, used when something expires before the next regular check. */
const minCheckIntervalMs = 50
/**
 * A leader change may lose this fraction of the time that remains until the next expiry, clamped to the range from
 * `minLostMs` to `maxLostMs`.
 */
const lostFraction = 1 / 8
const minLostMs = 500
const maxLostMs = 60_000
const maxItemsPerEntry = 256
const recordsPerSlice = 256
/** How long responses may wait for a backup barrier. The node that takes the backup gives up sooner. */
const maxBarrierMs = 1000
/** Sessions are searched at most this many times per session TTL, so a session may outlive its TTL by that fraction. */
const searchesPerTtl = 8

export interface ExpiryServiceOptions {
  readonly runtime: Runtime
  readonly source: { readonly replicas: readonly ServedReplica[] }
  /** Returns the shards that were assigned to each group at bootstrap. */
  readonly ownership: { shardsOf(group: number): readonly number[] }
  /** A session expires after this long without a request. */
  readonly sessionTtlMs: number
  /** Called when a corrupt record keeps something from expiring. The replica has been told. */
  readonly onCorruption?: (error: CorruptionError) => void
  /** Without them, the expiry of a locked key does not queue for it, and no transaction is recovered. */
  readonly transactions?: { readonly contention: Contention; readonly recovery: TransactionRecovery }
  /** Without it, the entries of indexes expire like any other key. */
  readonly indexes?: IndexExpiry
  /** Without them, the backlog of the watch history is never released. */
  readonly historyReaders?: HistoryReaders
}

/** The state of the searches for one replica during one term as leader. */
interface Leadership {
  readonly term: number
  isSearching: boolean
  isExpiring: boolean
  isWritingTime: boolean
  /** The log time of the next search for idle sessions. */
  nextSearchMs: number
  /**
   * The applied index at which the last search finished with no sessions left; −1 if some were left or the search did
   * not finish.
   */
  emptyAtIndex: number
}

export class ExpiryService {
  readonly #options: ExpiryServiceOptions
  readonly #leaderships = new WeakMap<ServedReplica, Leadership>()
  readonly #loop: ControlLoop

  constructor(options: ExpiryServiceOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#checkAll())
    this.#loop.wakeWithin(checkIntervalMs)
  }

  #checkAll(): void {
    let nextMs = checkIntervalMs
    for (const replica of this.#options.source.replicas) {
      if (isServing(replica)) readOrReport(replica, () => this.#options.historyReaders?.check(replica))
      if (replica.isLeader && isServing(replica))
        nextMs = Math.min(
          nextMs,
          readOrReport(replica, () => Math.min(this.#check(replica), this.#recover(replica))) ?? checkIntervalMs,
        )
      else if (replica.leaderNode !== '' && isServing(replica))
        replica.machine.pins.dropIfIdle(this.#options.runtime.nowMs())
    }
    this.#loop.wakeWithin(Math.max(nextMs, minCheckIntervalMs))
  }

  /** Starts the work that is due for a replica. Returns the milliseconds until the group's next known expiry. */
  #check(replica: ServedReplica): number {
    const timeMs = replica.logTimeMs()
    let leadership = this.#leaderships.get(replica)
    if (leadership === undefined || leadership.term !== replica.term) {
      const nextSearchMs = timeMs + this.#options.sessionTtlMs / searchesPerTtl
      leadership = {
        term: replica.term,
        isSearching: false,
        isExpiring: false,
        isWritingTime: false,
        nextSearchMs,
        emptyAtIndex: -1,
      }
      this.#leaderships.set(replica, leadership)
    }
    this.#abandonStaleBarrier(replica, timeMs)
    // A pin whose reader has died ends only when an entry shows that its time has passed.
    if (replica.machine.pins.isDue(timeMs)) void proposeExpiry(replica, [])
    const current = leadership
    if (!current.isSearching && timeMs >= current.nextSearchMs) {
      current.isSearching = true
      this.#searchSessions(replica, current)
        .catch((error: unknown) => this.#report(replica, error))
        .finally(() => {
          current.isSearching = false
        })
    }
    // The keys that expired during downtime are being deleted by downtime.ts.
    if (current.isExpiring || replica.awaitsDowntime) return checkIntervalMs
    const { machine } = replica
    const { expiries: expiryIndex } = machine
    let earliestMs = Number.POSITIVE_INFINITY
    for (const shard of this.#shardsOf(replica))
      earliestMs = Math.min(earliestMs, expiryIndex.earliestMs(shard) - machine.offsetMs(shard))
    if (!isExpired(earliestMs, 0, timeMs)) {
      this.#writeTimeIfDue(replica, current, earliestMs, timeMs)
      return earliestMs + 1 - timeMs
    }
    current.isExpiring = true
    this.#expireAll(replica, current)
      .catch((error: unknown) => this.#report(replica, error))
      .finally(() => {
        current.isExpiring = false
      })
    return checkIntervalMs
  }

  /** Starts the recovery of overdue transactions. Returns the milliseconds until the next one is due. */
  #recover(replica: ServedReplica): number {
    const { recovery } = this.#options.transactions ?? {}
    let nextMs = checkIntervalMs
    for (const shard of this.#shardsOf(replica)) {
      const record = replica.machine.locks.recordOf(shard)
      if (record === undefined) continue
      const timeMs = shardTimeMs(replica, shard)
      const isDue = ({ dueMs }: { readonly dueMs: number }) => {
        if (dueMs > timeMs) nextMs = Math.min(nextMs, dueMs - timeMs)
        return dueMs <= timeMs
      }
      for (const part of record.parts.values()) if (isDue(part)) recovery?.recoverPart(shard, part)
      // A resolve reveals the commit, which may come after the barrier, to a group that may not have its barrier yet.
      if (replica.machine.barriers.isHolding) continue
      for (const commit of record.commits.values()) if (isDue(commit)) recovery?.recoverCommit(shard, commit)
    }
    return nextMs
  }

  /** Any other failure (the node is closing, or the disk is broken) does no harm, because the next search starts over. */
  #report(replica: ServedReplica, error: unknown): void {
    if (!(error instanceof CorruptionError)) return
    replica.reportCorruption(error)
    this.#options.onCorruption?.(replica.corruption?.error ?? error)
  }

  /** Whether the values that an expiry deletes are readable. Otherwise its entry could never be applied. */
  #canExpire(replica: ServedReplica, kind: ExpiryKind, shard: number, id: string): boolean {
    try {
      if (kind === ExpiryKind.key) replica.machine.read(fromLatin1(id))
      else readLeaseValues(replica.machine, shard, id)
      return true
    } catch (error) {
      this.#report(replica, error)
      return false
    }
  }

  /** Whether an expiry would delete index entries whose values may still exist. All of them are handed over. */
  #isHeldBack(replica: ServedReplica, kind: ExpiryKind, shard: number, id: string): boolean {
    const names = kind === ExpiryKind.key ? [id] : [...(replica.machine.expiries.lease(shard, id)?.keys ?? [])]
    try {
      return names.filter((name) => this.#options.indexes?.holdsBack(replica, name)).length > 0
    } catch (error) {
      this.#report(replica, error)
      return true
    }
  }

  #abandonStaleBarrier(replica: ServedReplica, timeMs: number): void {
    const { isOpen, last } = replica.machine.barriers
    if (!isOpen || !isExpired(last!.sinceMs, maxBarrierMs, timeMs)) return
    const entry = encodeBarrierEntry(BarrierAction.abandon, fromLatin1(last!.id))
    stampEntry(entry, timeMs)
    replica.propose(entry, () => {})
  }

  /**
   * Writes the current time to the log if a leader change would otherwise delay the expiry at `earliestMs` too much.
   */
  #writeTimeIfDue(replica: ServedReplica, leadership: Leadership, earliestMs: number, timeMs: number): void {
    const { machine } = replica
    const mayLoseMs = Math.min(Math.max((earliestMs - machine.timeMs) * lostFraction, minLostMs), maxLostMs)
    if (earliestMs === Number.POSITIVE_INFINITY || timeMs - machine.timeMs < mayLoseMs || leadership.isWritingTime)
      return
    leadership.isWritingTime = true
    void proposeExpiry(replica, []).then(() => {
      leadership.isWritingTime = false
    })
  }

  /** Proposes the removal of expired keys and leases in all shards. */
  async #expireAll(replica: ServedReplica, leadership: Leadership): Promise<void> {
    const { expiries: expiryIndex } = replica.machine
    for (const shard of this.#shardsOf(replica)) {
      if (!isExpired(expiryIndex.earliestMs(shard), 0, shardTimeMs(replica, shard))) continue
      let earliestMs: number | null = null
      expiryIndex.beginScan(shard)
      try {
        earliestMs = await this.#expireShard(replica, leadership, shard)
      } finally {
        expiryIndex.endScan(shard, earliestMs)
      }
    }
  }

  /**
   * Expires the keys and leases of one shard. Resolves to the time of its next expiry, or to null if the search did not
   * finish.
   */
  async #expireShard(replica: ServedReplica, leadership: Leadership, shard: number): Promise<number | null> {
    const { expiries: expiryIndex } = replica.machine
    let items: ExpiryItem[] = []
    let nextMs = Number.POSITIVE_INFINITY
    for await (const { key } of expiryIndex.deadlines(shard)) {
      if (!this.#isStillLeader(replica, leadership)) return null
      const deadline = readDeadline(key)
      const { expiresAtMs: expiresMs, kind, id } = deadline
      const timeMs = shardTimeMs(replica, shard)
      // No later entry is due before this time, whichever of the two clocks it uses.
      const boundMs = expiresMs - replica.machine.downtimeMs(shard)
      if (!isExpired(boundMs, 0, timeMs)) {
        nextMs = Math.min(nextMs, boundMs)
        break
      }
      const dueMs = expiryIndex.dueMs(shard, deadline)
      if (!isExpired(dueMs, 0, timeMs)) {
        nextMs = Math.min(nextMs, dueMs)
        continue
      }
      if (replica.isOnlyCopy && !this.#canExpire(replica, kind, shard, id)) continue
      if (this.#isHeldBack(replica, kind, shard, id)) nextMs = Math.min(nextMs, dueMs)
      else if (kind === ExpiryKind.key) items.push({ kind, shard, sinceMs: expiresMs, ttlMs: 0, id: fromLatin1(id) })
      else {
        const lease = expiryIndex.lease(shard, id)
        // A lease that was renewed after the page was read has moved to a later position in the index.
        if (lease !== undefined && lease.sinceMs + lease.ttlMs === expiresMs)
          items.push({ kind, shard, sinceMs: lease.sinceMs, ttlMs: lease.ttlMs, id: fromLatin1(id) })
      }
      if (items.length < maxItemsPerEntry) continue
      if (!(await this.#expire(replica, shard, items))) return null
      items = []
    }
    if (!this.#isStillLeader(replica, leadership)) return null
    return items.length === 0 || (await this.#expire(replica, shard, items)) ? nextMs : null
  }

  /**
   * Proposes the expiry of keys and leases of a shard, after a short wait if some are locked. Those that are still
   * locked are skipped by the state machine, and found again by the next check.
   */
  #expire(replica: ServedReplica, shard: number, items: readonly ExpiryItem[]): Promise<boolean> {
    const { contention } = this.#options.transactions ?? {}
    const { locks } = replica.machine
    if (contention === undefined || !locks.hasAny(shard)) return proposeExpiry(replica, items)
    const accesses = items.map(({ kind, id }) =>
      kind === ExpiryKind.lease ? locks.accessOfLease(shard, toLatin1(id)) : accessOf([], [toLatin1(id)]),
    )
    const all = { reads: [], writes: accesses.flatMap(({ writes }) => writes), ranges: [] }
    return new Promise((resolve) =>
      contention.awaitWritable(
        replica,
        [all],
        () => locks.find([shard], all),
        (endReservation) => resolve(proposeExpiry(replica, items).finally(() => endReservation(true))),
      ),
    )
  }

  #isStillLeader(replica: ServedReplica, { term }: Leadership): boolean {
    return !this.#loop.signal.aborted && isServing(replica) && replica.isLeader && replica.term === term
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
      const expiresMs = await this.#searchShard(replica, leadership, shard)
      earliestMs = Math.min(earliestMs, expiresMs - replica.machine.offsetMs(shard))
      if (!this.#isStillLeader(replica, leadership)) return
    }
    if (earliestMs === Number.POSITIVE_INFINITY) leadership.emptyAtIndex = appliedIndex
    leadership.nextSearchMs = Math.max(leadership.nextSearchMs, Math.min(earliestMs, startMs + sessionTtlMs))
  }

  #shardsOf({ group, machine }: ServedReplica): readonly number[] {
    return group === metaGroup ? [metaShard] : servedShards(machine, this.#options.ownership.shardsOf(group))
  }

  /**
   * Proposes the removal of a shard's expired sessions. Resolves to the time at which the next remaining session
   * expires.
   */
  async #searchShard(replica: ServedReplica, leadership: Leadership, shard: number): Promise<number> {
    const { sessionTtlMs } = this.#options
    let earliestMs = Number.POSITIVE_INFINITY
    let items: ExpiryItem[] = []
    let count = 0
    for await (const { key, record } of replica.machine.sessions(shard)) {
      if (!this.#isStillLeader(replica, leadership)) return earliestMs
      const { touchedMs: sinceMs } = record as SessionRecord
      if (!isExpired(sinceMs, sessionTtlMs, shardTimeMs(replica, shard)))
        earliestMs = Math.min(earliestMs, sinceMs + sessionTtlMs)
      else items.push({ kind: ExpiryKind.session, shard, sinceMs, ttlMs: sessionTtlMs, id: fromLatin1(key.slice(3)) })
      if (items.length >= maxItemsPerEntry) {
        if (!(await proposeExpiry(replica, items))) return 0
        items = []
      }
      if (++count % recordsPerSlice === 0) await yieldTick(this.#options.runtime)
    }
    if (items.length > 0 && this.#isStillLeader(replica, leadership) && !(await proposeExpiry(replica, items))) return 0
    return earliestMs
  }

  close(): void {
    this.#loop.close()
  }
}

/** Returns the shard's own time (machine/shard-states.ts). */
function shardTimeMs(replica: ServedReplica, shard: number): number {
  return replica.logTimeMs() + replica.machine.offsetMs(shard)
}
