/**
 * Owns quiescence: an idle leader sends heartbeats less often, so that hundreds of idle groups cost little.
 *
 * 1. A leader quiesces when nothing has been appended, read or changed for a while, everything is committed, and every
 *    follower either holds the whole log or is not responding at all. It then sends a heartbeat only every few
 *    intervals, marked as quiesced. A follower that receives one waits correspondingly longer before it campaigns
 *    (`election.ts`), and the leader waits longer before it steps down.
 * 2. The leader lease (`lease.ts`) is measured as usual, so it is expired most of the time while the group is quiesced.
 *    A follower's promise to a quiesced leader lasts until after the next heartbeat is due, rather than for one
 *    election timeout. Otherwise a replica that cannot hear the leader would win pre-votes between two heartbeats and
 *    depose it. When the host reports `unreachable`, the promise reverts to one election timeout.
 * 3. Any new work ends quiescence in the same drain, before the messages for that work are sent.
 * 4. The host is responsible for detecting that a quiesced leader's node has died, from the traffic between nodes that
 *    all groups share. It reports `unreachable`, which ends the longer wait. If the host does not, the longer wait is
 *    the upper limit on the time without a leader. In the same way, the leader learns of silent followers.
 */
import type { RaftOptions } from '../types.js'
import type { Progress } from './progress.js'

/**
 * The number of heartbeat intervals between a quiesced leader's heartbeats. One of them can be lost without causing a
 * campaign (`quiescedTimeoutFactor`).
 */
const quiescedIntervals = 14
/** The number of election timeouts that a follower waits after a quiesced heartbeat, plus a random fraction of one. */
export const quiescedTimeoutFactor = 6

/** How long a follower refuses to vote against its leader after a quiesced heartbeat. */
export function quiescedPromiseMs({ electionTimeoutMs, heartbeatIntervalMs }: RaftOptions): number {
  return electionTimeoutMs + quiescedIntervals * heartbeatIntervalMs
}

export class Quiescence {
  readonly #options: RaftOptions
  readonly #quiesceAfter: number
  #idleHeartbeats = 0
  #endedMs = Number.NEGATIVE_INFINITY

  constructor(options: RaftOptions) {
    this.#options = options
    this.#quiesceAfter = options.quiesceAfterHeartbeats ?? Number.POSITIVE_INFINITY
  }

  get isQuiesced(): boolean {
    return this.#idleHeartbeats >= this.#quiesceAfter
  }

  /** Heartbeats are sent at multiples of this interval. */
  get intervalMs(): number {
    return this.isQuiesced ? quiescedIntervals * this.#options.heartbeatIntervalMs : this.#options.heartbeatIntervalMs
  }

  /**
   * Whether a follower counts as responsive. During and just after quiescence it has had fewer heartbeats to
   * acknowledge, so it gets more time, as long as the host hears from its node.
   */
  isActive({ id, lastHeardMs }: Progress, nowMs: number): boolean {
    const { electionTimeoutMs, heartbeatIntervalMs, isSilent } = this.#options
    const wasQuiesced = this.isQuiesced || nowMs - this.#endedMs < electionTimeoutMs
    if (!wasQuiesced) return lastHeardMs > nowMs - electionTimeoutMs
    return !isSilent?.(id) && lastHeardMs > nowMs - electionTimeoutMs - 2 * quiescedIntervals * heartbeatIntervalMs
  }

  /** Counts an idle heartbeat interval, or ends quiescence if the interval was not idle. */
  heartbeatPassed(isIdle: boolean, nowMs: number): void {
    if (isIdle) this.#idleHeartbeats++
    else this.end(nowMs)
  }

  /** Resets the idle count because there is work to do. Returns whether the leader was quiesced. */
  end(nowMs: number): boolean {
    const wasQuiesced = this.isQuiesced
    if (wasQuiesced) this.#endedMs = nowMs
    this.#idleHeartbeats = 0
    return wasQuiesced
  }
}
