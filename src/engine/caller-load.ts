/**
 * CallerLoad estimates how busy callers keep a node, so that bulk work (shard moves, purges and Raft snapshots) can run
 * at full speed on an idle node and yield on a busy one.
 *
 * It counts operations instead of measuring CPU time, which would include the bulk work itself and which a simulation
 * cannot reproduce.
 */
import type { Runtime } from '../base/runtime.js'

/** At this rate, operations of about 100 µs each take all of a node's time. */
const saturatingPerSecond = 10_000
/** Bulk work always gets a third of the time, so that it ends under any load. */
const maxShare = 2 / 3
/** The shortest interval over which the rate is measured. */
const intervalMs = 100

export class CallerLoad {
  readonly #runtime: Runtime
  readonly #countOperations: () => number
  #operations = 0
  #sinceMs: number
  #share = 0

  /** `countOperations` returns the total of the node's replicas. It drops when a replica is removed. */
  constructor(runtime: Runtime, countOperations: () => number) {
    this.#runtime = runtime
    this.#countOperations = countOperations
    this.#sinceMs = runtime.nowMs()
  }

  /** The capacity that is left for bulk work: 1 on an idle node, and 0 when bulk work is down to its minimum. */
  get headroom(): number {
    return 1 - this.#callerShare() / maxShare
  }

  /** Returns how long to pause after bulk work that took `workMs`, so that callers get their share of the time. */
  pauseMsAfter(workMs: number): number {
    const share = this.#callerShare()
    // Timers round up to a millisecond, which would be too long for a nearly idle node.
    return Math.floor((workMs * share) / (1 - share))
  }

  #callerShare(): number {
    const nowMs = this.#runtime.nowMs()
    if (nowMs - this.#sinceMs < intervalMs) return this.#share
    const operations = this.#countOperations()
    const perSecond = ((operations - this.#operations) * 1000) / (nowMs - this.#sinceMs)
    if (perSecond >= 0) this.#share = Math.min(perSecond / saturatingPerSecond, maxShare)
    this.#operations = operations
    this.#sinceMs = nowMs
    return this.#share
  }
}
