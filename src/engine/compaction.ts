/**
 * Compaction decides when a group's log is compacted and up to which index, based on its size and its number of
 * entries.
 *
 * Invariants:
 * 1. The log is never compacted beyond the index up to which the state is durable.
 * 2. A log over a limit is compacted to half of that limit, so that a follower that was briefly away can still catch up
 *    from the log.
 * 3. Entries that live followers or Raft snapshot receivers still need are kept longer, up to twice the limit or the
 *    size of the Raft snapshot, whichever is larger. A slow follower must not fill the disk, so it gets another Raft
 *    snapshot. The receiver of a large Raft snapshot must find the subsequent entries in the log, or it would be sent
 *    Raft snapshots forever (hazard D6.48).
 * 4. Entries that a backup is about to read, or that follow a checkpoint in progress, are always kept up to
 *    `maxHeldBytes`. Both take seconds, and could otherwise never succeed with a small limit.
 * 5. A compaction that would free little is skipped, because each one costs a write.
 * 6. Corrupt entries are compacted as soon as the state has been flushed past them, even if a follower still needs
 *    them. That follower gets a Raft snapshot.
 * 7. The limit falls with the free disk space, and nothing is kept for others beyond the log's share of that space.
 * 8. After most of the state has been deleted, the log is compacted once to a fraction of what is left.
 */
import type { Consensus } from '../raft/types.js'
import type { LogBase, LogStore } from './storage/log/log-store.js'
import type { LogTable } from './storage/log/log-table.js'
import type { StateStore } from './storage/state/state-store.js'

export interface CompactionLimits {
  readonly maxBytes: number
  readonly maxEntries: number
}

export interface CompactionInput {
  readonly table: LogTable
  readonly baseIndex: number
  readonly lastIndex: number
  /** The index up to which the state is durable. */
  readonly flushedIndex: number
  /** Followers or Raft snapshot receivers still need the entries after this index; Infinity if none does. */
  readonly neededAfter: number
  /** A backup or a checkpoint in progress needs the entries after this index; Infinity if none does. */
  readonly heldAfter?: number
  /** The size in bytes of the largest Raft snapshot that is being sent or was sent recently; 0 if there is none. */
  readonly raftSnapshotBytes: number
  readonly limits: CompactionLimits
  /** The disk space that the log may take for the sake of others. Default: no limit. */
  readonly roomBytes?: number
}

export interface CompactionDecision {
  /** The index up to which the log should be compacted; null if it should not be compacted now. */
  readonly compactTo: number | null
  /** Whether the state should be flushed, because its unflushed changes prevent compaction. */
  readonly flush: boolean
}

const maxHeldBytes = 64 * 1024 * 1024
/** Neither low space nor a small state takes the limit below this. */
const minLimitBytes = 256 * 1024
/** A state that has shrunk by less than this is not worth a flush and a compaction. */
const minDeletedBytes = 8 * 1024 * 1024

export function decideCompaction({
  table,
  baseIndex,
  lastIndex,
  flushedIndex,
  neededAfter,
  heldAfter = Number.POSITIVE_INFINITY,
  raftSnapshotBytes,
  limits,
  roomBytes = Number.POSITIVE_INFINITY,
}: CompactionInput): CompactionDecision {
  const { maxBytes, maxEntries } = limits
  if (table.bytes <= maxBytes && lastIndex - baseIndex <= maxEntries) return { compactTo: null, flush: false }
  let target = Math.max(table.indexBeforeLast(maxBytes / 2), lastIndex - Math.floor(maxEntries / 2))
  if (neededAfter < target) {
    const twiceTheLimit = Math.max(table.indexBeforeLast(2 * maxBytes), lastIndex - 2 * maxEntries)
    target = Math.max(neededAfter, Math.min(twiceTheLimit, table.indexBeforeLast(raftSnapshotBytes)))
  }
  if (heldAfter < target) target = Math.max(heldAfter, Math.min(target, table.indexBeforeLast(maxHeldBytes)))
  if (table.bytes > roomBytes) target = Math.max(target, table.indexBeforeLast(roomBytes))
  const isWorthwhile = (from: number, to: number) =>
    to > from &&
    (to - from >= maxEntries / 8 || table.bytesBefore(to + 1) - table.bytesBefore(from + 1) >= maxBytes / 8)
  const compactTo = Math.min(target, flushedIndex)
  return {
    compactTo: isWorthwhile(baseIndex, compactTo) ? compactTo : null,
    flush: isWorthwhile(Math.max(flushedIndex, baseIndex), target),
  }
}

/** Reports the part of a group's log that Raft snapshots and backups still need. `RaftSnapshots` implements it. */
export interface LogRetention {
  /** The index after which receivers of a Raft snapshot need the log; Infinity if there are none. */
  neededAfter(group: number): number
  /** The index after which a backup or a checkpoint in progress needs the log; Infinity if none does. */
  heldAfter(group: number): number
  /** The size in bytes of the largest Raft snapshot that this node is sending or sent recently; 0 if there is none. */
  sentBytes(group: number): number
}

export interface CompactionOptions {
  readonly group: number
  readonly core: Consensus
  readonly log: LogStore
  readonly store: StateStore
  readonly raftSnapshots: LogRetention
  readonly host: { readonly freeBytesPerGroup: number }
  readonly limits: CompactionLimits
}

export class Compaction {
  readonly #options: CompactionOptions
  /**
   * The oversized log and the state at the last decision. The decision is not repeated until one of them has changed
   * significantly.
   */
  #lastChecked: { readonly bytes: number; readonly lastIndex: number; readonly flushedIndex: number } | null = null

  /** The index of the last entry that was found corrupt. */
  #lostIndex = 0
  /** The largest size of the state since it last shrank by half. */
  #peakStateBytes = 0
  /** A lower limit, which applies until the log has been compacted to it. */
  #trimBytes = Number.POSITIVE_INFINITY

  constructor(options: CompactionOptions) {
    this.#options = options
  }

  /** Makes `plan` compact the log up to `index`, which must have been applied, regardless of its size. */
  discardUpTo(index: number): void {
    this.#lostIndex = Math.max(this.#lostIndex, index)
    this.#options.store.flushSoon()
  }

  /** Reports the size of the state, and makes the next `plan` decide again. Returns whether most has been deleted. */
  review(stateBytes: number): boolean {
    this.#lastChecked = null
    const hasShrunk = this.#peakStateBytes - stateBytes >= Math.max(stateBytes, minDeletedBytes)
    if (hasShrunk) {
      this.#trimBytes = Math.max(minLimitBytes, stateBytes / 4)
      this.#peakStateBytes = 0
    }
    this.#peakStateBytes = Math.max(this.#peakStateBytes, stateBytes)
    return hasShrunk
  }

  /** Returns the log's new base if it is time to compact, and otherwise null. It is cheap to call. */
  plan(): LogBase | null {
    const { group, core, log, store, raftSnapshots, host, limits: configured } = this.#options
    const table = log.table(group)
    const freeBytes = host.freeBytesPerGroup
    if (table.bytes <= this.#trimBytes) this.#trimBytes = Number.POSITIVE_INFINITY
    const maxBytes = Math.min(configured.maxBytes, this.#trimBytes, Math.max(minLimitBytes, freeBytes / 8))
    const limits = { maxBytes, maxEntries: configured.maxEntries }
    const { flushedIndex } = store
    const { lastIndex } = core
    const baseIndex = core.firstIndex - 1
    if (this.#lostIndex > baseIndex && this.#lostIndex <= flushedIndex) return this.#baseAt(this.#lostIndex)
    const lastChecked = this.#lastChecked
    this.#lastChecked = null
    if (table.bytes <= limits.maxBytes && lastIndex - baseIndex <= limits.maxEntries) return null
    const hasChanged =
      lastChecked === null ||
      flushedIndex !== lastChecked.flushedIndex ||
      Math.abs(table.bytes - lastChecked.bytes) >= limits.maxBytes / 8 ||
      lastIndex - lastChecked.lastIndex >= limits.maxEntries / 8
    this.#lastChecked = hasChanged ? { bytes: table.bytes, lastIndex, flushedIndex } : lastChecked
    if (!hasChanged) return null
    const { compactTo, flush } = decideCompaction({
      table,
      baseIndex,
      lastIndex,
      flushedIndex,
      limits,
      neededAfter: this.#neededAfter(),
      heldAfter: raftSnapshots.heldAfter(group),
      // A lowered limit must not cost a live follower a Raft snapshot, for which it would need far more space.
      raftSnapshotBytes: Math.max(
        raftSnapshots.sentBytes(group),
        maxBytes < configured.maxBytes ? 2 * configured.maxBytes : 0,
      ),
      roomBytes: Math.max(maxBytes, (freeBytes + table.bytes) / 2),
    })
    if (flush) store.flushSoon()
    return compactTo === null ? null : this.#baseAt(compactTo)
  }

  #baseAt(index: number): LogBase {
    const { core } = this.#options
    return { index, term: core.termAt(index)!, configuration: core.configurationAt(index)! }
  }

  /**
   * Returns the index after which live followers and Raft snapshot receivers need the log. A follower that is still
   * waiting for a Raft snapshot needs none of the current entries. One that cannot write counts as down.
   */
  #neededAfter(): number {
    const { group, core, raftSnapshots } = this.#options
    let neededAfter = raftSnapshots.neededAfter(group)
    for (const { matchIndex, state, isActive, isStalled } of core.progress()) {
      if (isActive && !isStalled && state !== 'snapshot') neededAfter = Math.min(neededAfter, matchIndex)
    }
    return neededAfter
  }
}
