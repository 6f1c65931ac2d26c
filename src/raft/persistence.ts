/**
 * Tracks how much of this replica's state is on disk: what is dirty, what has been submitted to the host for writing,
 * and what is known to be durable.
 *
 * 1. Each drain produces one PersistWork with everything that is dirty. The hard state, truncation and entries are
 *    written atomically, so none can overtake another (hazard D1.3). Sequence numbers increase by one.
 * 2. The durable index refers to the current log. If entries are truncated while their write is in flight, that write
 *    makes only the surviving entries durable, however late it completes (the ABA race, hazard D1.6).
 * 3. After a snapshot has replaced the log, only what the old and new logs have in common is durable until the reset
 *    is.
 * 4. Durable index <= submitted index <= last index. A work's first entry directly follows the entries submitted before
 *    or, if the work truncates, is at the truncation index. A truncation always comes with the entry that replaces the
 *    first discarded one.
 * 5. A disk whose writes keep taking about an election timeout or more is slow, and gets more time. Otherwise a group
 *    whose disks are all slow could never elect or keep a leader. One long write does not count, and one quick write
 *    ends it.
 */
import { invariant } from './invariant.js'
import type { RaftLog } from './log.js'
import type { HardState, LogReset, PersistWork } from './types.js'

/** A candidate and a voter each write once, and may have to wait for the write of another group. */
const writesPerStep = 3
/** The longest write for which an allowance is made, in election timeouts. */
const maxSlowTimeouts = 4

interface Write {
  readonly sequence: number
  /** The last entry that this write makes durable and that is still in the log. */
  lastIndex: number
}

/** Merges two consecutive works into one, for a host that has not written the first yet. */
export function mergeWork(before: PersistWork, after: PersistWork): PersistWork {
  const { sequence } = after
  const hardState = after.hardState ?? before.hardState
  const from = after.truncateFrom ?? Number.POSITIVE_INFINITY
  if (after.reset === null) {
    const kept = before.entries.filter(({ index }) => index < from)
    // If the truncation affects only entries that are still unwritten, the log on disk needs no further truncation.
    const truncateFrom = kept.length > 0 ? before.truncateFrom : (after.truncateFrom ?? before.truncateFrom)
    return { sequence, hardState, reset: before.reset, truncateFrom, entries: kept.concat(after.entries) }
  }
  const { index: start, keepsLater } = after.reset
  if (!keepsLater) return { ...after, hardState }
  const kept = before.entries.filter(({ index }) => index > start && index < from)
  // The entry at the new start has not been written yet, so the store holds a different entry there, or none.
  const isUnwritten = before.entries.length > 0 && before.entries[0]!.index <= start
  const truncateFrom = isUnwritten
    ? null
    : kept.length > 0
      ? before.truncateFrom
      : (after.truncateFrom ?? before.truncateFrom)
  const reset = { ...after.reset, keepsLater: !isUnwritten && before.reset?.keepsLater !== false }
  return { sequence, hardState, reset, truncateFrom, entries: kept.concat(after.entries) }
}

export class Persistence {
  #sequence = 0
  #persistedSequence = 0
  #hardStateDirty = false
  #hardStateSequence = 0
  #reset: LogReset | null = null
  #truncateFrom: number | null = null
  /** Entries up to this index have been submitted to the host for writing. */
  #submittedIndex: number
  #durableIndex: number
  readonly #writes: Write[] = []
  #progressAtMs = 0
  readonly #electionTimeoutMs: number
  #lastWriteMs = 0
  #slowWriteMs = 0

  constructor(lastIndex: number, electionTimeoutMs: number) {
    this.#electionTimeoutMs = electionTimeoutMs
    this.#submittedIndex = lastIndex
    this.#durableIndex = lastIndex
  }

  get durableIndex(): number {
    return this.#durableIndex
  }

  /** The extra time for a step that waits for disks, such as an election. It is 0 unless the disk is slow. */
  get allowanceMs(): number {
    return writesPerStep * this.#slowWriteMs
  }

  /** Whether the current term and vote are on disk. */
  get hardStateDurable(): boolean {
    return !this.#hardStateDirty && this.#hardStateSequence <= this.#persistedSequence
  }

  isDirty(lastIndex: number): boolean {
    return (
      this.#hardStateDirty || this.#reset !== null || this.#truncateFrom !== null || this.#submittedIndex < lastIndex
    )
  }

  hardStateChanged(): void {
    this.#hardStateDirty = true
  }

  /** Records that the entries from `fromIndex` on were discarded from the log. */
  truncated(fromIndex: number): void {
    if (fromIndex <= this.#submittedIndex) {
      this.#truncateFrom = fromIndex
      this.#submittedIndex = fromIndex - 1
    }
    this.#invalidateFrom(fromIndex)
  }

  #invalidateFrom(fromIndex: number): void {
    if (this.#durableIndex >= fromIndex) this.#durableIndex = fromIndex - 1
    for (const write of this.#writes) {
      if (write.lastIndex >= fromIndex) write.lastIndex = fromIndex - 1
    }
  }

  /** Records that the log restarts after a snapshot's index. The old and new logs agree only up to `agreedIndex`. */
  restored(reset: Omit<LogReset, 'keepsLater'>, agreedIndex: number): void {
    // The store keeps its later entries only if it will hold the snapshot's last entry. It will not if this log had a
    // different entry there, or if that entry was never submitted. Later entries must then be submitted afterwards.
    const keepsLater = agreedIndex >= reset.index && this.#submittedIndex >= reset.index
    this.#reset = { ...reset, keepsLater: keepsLater && this.#reset?.keepsLater !== false }
    if (agreedIndex < reset.index) this.#invalidateFrom(agreedIndex + 1)
    if (keepsLater) return
    this.#submittedIndex = reset.index
    this.#truncateFrom = null
  }

  /** Returns everything that is dirty as one work, or null if nothing is. */
  take(hardState: HardState, log: RaftLog, nowMs: number): PersistWork | null {
    if (!this.isDirty(log.lastIndex)) return null
    const entries = log.entries(this.#submittedIndex + 1, log.lastIndex, Number.POSITIVE_INFINITY)
    invariant(
      entries.length === log.lastIndex - this.#submittedIndex,
      'Entries that have not been written must be in memory',
    )
    const sequence = ++this.#sequence
    const work: PersistWork = {
      sequence,
      hardState: this.#hardStateDirty ? hardState : null,
      reset: this.#reset,
      truncateFrom: this.#truncateFrom,
      entries,
    }
    if (this.#hardStateDirty) this.#hardStateSequence = sequence
    this.#hardStateDirty = false
    this.#reset = null
    this.#truncateFrom = null
    this.#submittedIndex = log.lastIndex
    if (this.#writes.length === 0) this.#progressAtMs = nowMs
    this.#writes.push({ sequence, lastIndex: log.lastIndex })
    return work
  }

  /**
   * Records that all work up to this sequence number is durable. An outdated report shows only that the disk is making
   * progress.
   */
  persisted(sequence: number, nowMs: number): void {
    invariant(sequence <= this.#sequence, 'Only submitted work may be reported as persisted')
    if (this.#writes.length > 0) this.#recordWrite(nowMs - this.#progressAtMs)
    this.#progressAtMs = nowMs
    if (sequence <= this.#persistedSequence) return
    this.#persistedSequence = sequence
    let done = 0
    while (done < this.#writes.length && this.#writes[done]!.sequence <= sequence) {
      const { lastIndex } = this.#writes[done]!
      // Writes complete in order, and any later truncation has already lowered this write's last index.
      if (lastIndex > this.#durableIndex) this.#durableIndex = lastIndex
      done++
    }
    this.#writes.splice(0, done)
  }

  #recordWrite(durationMs: number): void {
    const timeoutMs = this.#electionTimeoutMs
    const longerMs = Math.max(durationMs, this.#lastWriteMs, this.#slowWriteMs)
    const isSlow = Math.min(durationMs, this.#lastWriteMs) >= timeoutMs / 2 && longerMs >= timeoutMs
    this.#slowWriteMs = isSlow ? Math.min(longerMs, maxSlowTimeouts * timeoutMs) : 0
    this.#lastWriteMs = durationMs
  }

  /** Discounts a pause of the host, during which it could not report completed writes. */
  discountPause(lateMs: number): void {
    this.#progressAtMs += lateMs
  }

  /** Whether the disk is stalled: writes are in flight, and the next completion is overdue (hazard D3.31). */
  isStalled(nowMs: number): boolean {
    return this.#writes.length > 0 && nowMs - this.#progressAtMs >= this.#electionTimeoutMs + this.allowanceMs
  }
}
