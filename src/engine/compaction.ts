/**
 * Compaction: when a group's log is compacted, and how far: by size and by count.
 *
 * Invariants:
 * 1. Never beyond what the state holds durably.
 * 2. A log over a limit is cut to half of it, so that a follower that was away for a moment still finds what it lacks.
 * 3. What live followers, or receivers of a snapshot, still need is kept longer, but not beyond twice the limit, or as
 *    much as the snapshot itself holds: one slow follower must not fill the disk, it gets another snapshot; and one
 *    that a large snapshot is sent to must find its log there afterwards, or it would be sent snapshots for ever
 *    (hazard D6.48).
 * 4. What is about to be read for a backup, which takes seconds, is kept up to `heldBytes` in any case: with a small
 *    limit there would never be one.
 * 5. A cut that frees little is not made: each one costs a write.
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
  /** What the state holds durably. */
  readonly flushedIndex: number
  /** Entries after this index are still needed; infinity when nobody does. */
  readonly neededAfter: number
  /** Entries after this index are about to be read; infinity when none are. */
  readonly heldAfter?: number
  /** Bytes of the largest snapshot that is being sent, or was a short while ago; 0 for none. */
  readonly snapshotBytes: number
  readonly limits: CompactionLimits
}

export interface CompactionDecision {
  /** Cut to this index; null for not now. */
  readonly compactTo: number | null
  /** The state should be flushed: what it does not hold durably yet keeps the log long. */
  readonly flush: boolean
}

const heldBytes = 64 * 1024 * 1024

export function decideCompaction({
  table,
  baseIndex,
  lastIndex,
  flushedIndex,
  neededAfter,
  heldAfter = Number.POSITIVE_INFINITY,
  snapshotBytes,
  limits,
}: CompactionInput): CompactionDecision {
  const { maxBytes, maxEntries } = limits
  if (table.bytes <= maxBytes && lastIndex - baseIndex <= maxEntries) return { compactTo: null, flush: false }
  let wanted = Math.max(table.indexBeforeLast(maxBytes / 2), lastIndex - Math.floor(maxEntries / 2))
  if (neededAfter < wanted) {
    const keptBytes = Math.max(2 * maxBytes, snapshotBytes)
    const keptEntries = Math.floor(maxEntries * (keptBytes / maxBytes))
    wanted = Math.max(neededAfter, table.indexBeforeLast(keptBytes), lastIndex - keptEntries)
  }
  if (heldAfter < wanted) wanted = Math.max(heldAfter, Math.min(wanted, table.indexBeforeLast(heldBytes)))
  const isMuch = (from: number, to: number) =>
    to > from &&
    (to - from >= maxEntries / 8 || table.bytesBefore(to + 1) - table.bytesBefore(from + 1) >= maxBytes / 8)
  const compactTo = Math.min(wanted, flushedIndex)
  return {
    compactTo: isMuch(baseIndex, compactTo) ? compactTo : null,
    flush: isMuch(Math.max(flushedIndex, baseIndex), wanted),
  }
}

/** Reports which part of a group's log snapshot transfers and backups still need. `Snapshots` implements it. */
export interface LogRetention {
  /** The index after which receivers of a snapshot need the log; Infinity if there are none. */
  neededAfter(group: number): number
  /** The index after which a backup is about to read the log; Infinity if there is none. */
  heldAfter(group: number): number
  /** The size in bytes of the largest snapshot that this node is sending or sent recently; 0 if there is none. */
  sentBytes(group: number): number
}

export interface CompactionOptions {
  readonly group: number
  readonly core: Consensus
  readonly log: LogStore
  readonly store: StateStore
  readonly snapshots: LogRetention
  readonly limits: CompactionLimits
}

export class Compaction {
  readonly #options: CompactionOptions
  /**
   * What an overlong log and the state were when it was last asked whether to compact: while nothing much is new the
   * answer is the same.
   */
  #asked: { readonly bytes: number; readonly lastIndex: number; readonly flushedIndex: number } | null = null

  constructor(options: CompactionOptions) {
    this.#options = options
  }

  /** Where the log may start from now on, when it is time to compact it; null else. Cheap to ask. */
  plan(): LogBase | null {
    const { group, core, log, store, snapshots, limits } = this.#options
    const table = log.table(group)
    const { flushedIndex } = store
    const { lastIndex } = core
    const baseIndex = core.firstIndex - 1
    const asked = this.#asked
    this.#asked = null
    if (table.bytes <= limits.maxBytes && lastIndex - baseIndex <= limits.maxEntries) return null
    const isNews =
      asked === null ||
      flushedIndex !== asked.flushedIndex ||
      Math.abs(table.bytes - asked.bytes) >= limits.maxBytes / 8 ||
      lastIndex - asked.lastIndex >= limits.maxEntries / 8
    this.#asked = isNews ? { bytes: table.bytes, lastIndex, flushedIndex } : asked
    if (!isNews) return null
    const { compactTo, flush } = decideCompaction({
      ...{ table, baseIndex, lastIndex, flushedIndex, limits },
      neededAfter: this.#neededAfter(),
      heldAfter: snapshots.heldAfter(group),
      snapshotBytes: snapshots.sentBytes(group),
    })
    if (flush) store.flushSoon()
    if (compactTo === null) return null
    return { index: compactTo, term: core.termAt(compactTo)!, configuration: core.configurationAt(compactTo)! }
  }

  /**
   * Entries after this index are needed by live followers, and by those who receive a snapshot. One that is still to be
   * sent one needs none of those that are here.
   */
  #neededAfter(): number {
    const { group, core, snapshots } = this.#options
    let neededAfter = snapshots.neededAfter(group)
    for (const { matchIndex, state, isActive } of core.progress()) {
      if (isActive && state !== 'snapshot') neededAfter = Math.min(neededAfter, matchIndex)
    }
    return neededAfter
  }
}
