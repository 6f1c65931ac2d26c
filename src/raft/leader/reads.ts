/**
 * Owns pending linearizable reads, and determines the commit index that each must see applied (ReadIndex, thesis §6.4).
 *
 * 1. A read is assigned the commit index only after an entry of the leader's own term is committed (hazard D4.33). The
 *    index is returned only after a quorum has acknowledged a heartbeat sent after the read arrived, or has given an
 *    equivalent assent (4).
 * 2. All reads of one drain share one round. The core generates the round numbers, which only increase, and a reply to
 *    an earlier round never confirms a later one (hazard D4.34). Replies from other terms, learners and non-members
 *    never count (hazard D4.35), which `replication.ts` and `quorum.ts` ensure.
 * 3. Every read completes (hazard D4.37). It gets an index, is rejected as `not-leader` when leadership ends, or is
 *    rejected as `overloaded` when too many reads are waiting or it has waited for an election timeout. The timeout
 *    occurs when the leader cannot commit in its own term, or when a quorum responds to it but not to its heartbeats.
 * 4. A read may carry the assent of the member on the requesting node, given after the read began. The assent is
 *    equivalent to that member's reply to a heartbeat sent at that time. If the member and the leader form a quorum, as
 *    in a group of three, no other member is contacted, and the read takes one round trip instead of two.
 */

import { hasQuorum } from '../quorum.js'
import type { ReplicaState } from '../state.js'
import type { Assent, RejectReason } from '../types.js'
import type { Commit } from './commit.js'

/** The maximum number of waiting reads. Further reads are rejected as overloaded. */
export const maxWaitingReads = 65_536

interface Round {
  readonly round: number
  readonly index: number
  readonly ids: readonly number[]
  /** When the round started. */
  readonly sinceMs: number
}

export class Reads {
  readonly #state: ReplicaState
  readonly #commit: Commit
  /** The ids of the reads that have arrived since the last round started. */
  #arrived: number[] = []
  #arrivedSinceMs = 0
  /** The rounds that a quorum has not yet acknowledged, oldest first. */
  #rounds: Round[] = []
  #round = 0
  #waiting = 0

  constructor(state: ReplicaState, commit: Commit) {
    this.#state = state
    this.#commit = commit
  }

  /** The round that heartbeats currently carry. */
  get round(): number {
    return this.#round
  }

  get waiting(): number {
    return this.#waiting
  }

  /** The start time of the oldest unconfirmed round, or Infinity if there is none. */
  get oldestMs(): number {
    return this.#rounds[0]?.sinceMs ?? Number.POSITIVE_INFINITY
  }

  /** Starts a new round for the periodic heartbeats, whether or not any reads are waiting. */
  nextRound(): number {
    return ++this.#round
  }

  /** Whether a drain would start a round. */
  get canBegin(): boolean {
    return this.#arrived.length > 0 && this.#commit.ownTermCommitted
  }

  /** Whether this leader and the assenting member form a quorum, and the commit index is safe to return. */
  isConfirmedBy({ from, term }: Assent): boolean {
    const { role, id, configuration } = this.#state
    if (role !== 'leader' || term !== this.#state.term || !this.#commit.ownTermCommitted) return false
    return hasQuorum(configuration, (voter) => voter === id || voter === from)
  }

  add(id: number): void {
    if (this.#state.role !== 'leader') this.#state.outbox.rejected(id, 'not-leader')
    else if (this.#waiting >= maxWaitingReads) this.#state.outbox.rejected(id, 'overloaded')
    else {
      if (this.#arrived.length === 0) this.#arrivedSinceMs = this.#state.nowMs
      this.#arrived.push(id)
      this.#waiting++
    }
  }

  /**
   * Starts a round for the reads that have arrived. Returns whether it did, in which case the caller must send
   * heartbeats with the new round to the voters.
   */
  begin(): boolean {
    if (!this.canBegin) return false
    this.#round++
    this.#rounds.push({
      round: this.#round,
      index: this.#state.commitIndex,
      ids: this.#arrived,
      sinceMs: this.#state.nowMs,
    })
    this.#arrived = []
    return true
  }

  /** Completes the reads of this round and of all earlier rounds, because a quorum has acknowledged it. */
  confirm(round: number): void {
    let done = 0
    while (done < this.#rounds.length && this.#rounds[done]!.round <= round) {
      const { index, ids } = this.#rounds[done]!
      for (const id of ids) this.#state.outbox.read(id, index)
      this.#waiting -= ids.length
      done++
    }
    if (done > 0) this.#rounds.splice(0, done)
  }

  /** Rejects reads that have waited for an election timeout. The leader calls it once per heartbeat interval. */
  heartbeatPassed(): void {
    const latestMs = this.#state.nowMs - this.#state.options.electionTimeoutMs
    while (this.#rounds.length > 0 && this.#rounds[0]!.sinceMs <= latestMs)
      this.#reject(this.#rounds.shift()!.ids, 'overloaded')
    // Reads that can start a round are waiting only for the host's next drain, so they do not time out.
    if (this.#arrived.length === 0 || this.canBegin || this.#arrivedSinceMs > latestMs) return
    this.#reject(this.#arrived, 'overloaded')
    this.#arrived = []
  }

  #reject(ids: readonly number[], reason: RejectReason): void {
    for (const id of ids) this.#state.outbox.rejected(id, reason)
    this.#waiting -= ids.length
  }

  /** Rejects all waiting reads when leadership ends. */
  rejectAll(): void {
    for (const { ids } of this.#rounds) this.#reject(ids, 'not-leader')
    this.#reject(this.#arrived, 'not-leader')
    this.#rounds = []
    this.#arrived = []
  }
}
