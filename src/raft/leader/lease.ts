/**
 * Owns the leader lease. While it holds, no other leader can have been elected, so a read needs no round of heartbeats
 * (thesis §6.4.1).
 *
 * 1. The lease is measured on the leader's monotonic clock from when a round of heartbeats was *sent*, never from when
 *    it was acknowledged (hazard D4.36). A follower that acknowledged the round heard the leader after that time, and
 *    will not vote for another candidate for an election timeout, even across restarts and later terms (`election.ts`,
 *    invariant 3).
 * 2. The lease lasts three quarters of the election timeout, which is safe as long as clock rates differ by less than
 *    one seventh. A read happens at the time of the latest tick. The host steps a tick immediately before the read, so
 *    the lease is seen as expired after an event loop stall. All members use the same timeouts.
 * 3. The lease requires a quorum of the current configuration, including both halves of a joint one, and counts only
 *    replies of the current term. A leader that is not a voter has no lease. The lease is invalid once another replica
 *    has been told to campaign (`transfer.ts`).
 * 4. The followers' promise delays a failover, so the leader waives it while nobody asks for lease reads. A waived round
 *    never counts towards the lease. The first lease read after a pause therefore needs a round of its own.
 */
import type { MemberId } from '../../base/node-id.js'
import { quorumValue } from '../quorum.js'
import type { ReplicaState } from '../state.js'

const leaseFraction = 0.75
/** The promise is waived after this many election timeouts without a lease read. Rarer reads gain little from a lease. */
const unusedTimeouts = 2

export class Lease {
  readonly #state: ReplicaState
  /** The send time in milliseconds of each round from `#firstRound` on. */
  #sentMs: number[] = []
  #firstRound = 1
  #lastUsedMs = Number.NEGATIVE_INFINITY
  #isWaived = false

  constructor(state: ReplicaState) {
    this.#state = state
  }

  get #durationMs(): number {
    return this.#state.options.electionTimeoutMs * leaseFraction
  }

  /** Whether the heartbeats of the latest round waive the followers' promise. It does not change within a round. */
  get isWaived(): boolean {
    return this.#isWaived
  }

  /** Records that a read has asked for the lease, so that the next rounds establish one. */
  requested(): void {
    this.#lastUsedMs = this.#state.nowMs
  }

  /** Records that a round is being sent. Rounds are numbered consecutively. */
  roundSent(round: number): void {
    const { nowMs, options } = this.#state
    const isUnused = nowMs - this.#lastUsedMs >= unusedTimeouts * options.electionTimeoutMs
    this.#isWaived = isUnused && options.waivesPromise === true
    if (round !== this.#firstRound + this.#sentMs.length) this.start(round)
    this.#sentMs.push(this.#isWaived ? Number.NEGATIVE_INFINITY : nowMs)
    // Rounds older than the lease duration no longer prove anything, and are dropped in bulk.
    if (this.#sentMs.length < 64 || this.#sentMs[this.#sentMs.length >> 1]! > nowMs - this.#durationMs) return
    const dropped = this.#sentMs.length >> 1
    this.#sentMs = this.#sentMs.slice(dropped)
    this.#firstRound += dropped
  }

  /** Discards the recorded rounds. The next round to be sent is `round`. */
  start(round: number): void {
    this.#sentMs = []
    this.#firstRound = round
  }

  /** Whether a quorum has acknowledged rounds that were sent recently enough. */
  holds(roundOf: (voter: MemberId) => number): boolean {
    const { configuration, id, nowMs, isVoter } = this.#state
    // A removed leader would depend entirely on other replicas' promises, and a sole remaining voter makes none.
    if (!isVoter) return false
    const sentMs = quorumValue(configuration, (voter) => (voter === id ? nowMs : this.#sentAt(roundOf(voter))))
    return nowMs - sentMs < this.#durationMs
  }

  #sentAt(round: number): number {
    return this.#sentMs[round - this.#firstRound] ?? Number.NEGATIVE_INFINITY
  }
}
