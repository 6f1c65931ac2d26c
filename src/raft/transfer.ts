/**
 * Owns leadership transfer, which moves leadership without waiting for an election timeout (thesis §3.10).
 *
 * 1. Once a transfer is requested, the leader accepts no proposals or membership changes, so that the target's log can
 *    catch up. This lasts until the transfer completes or times out (hazard D7.56). Reads continue, but without the
 *    lease.
 * 2. `timeout-now` is sent to a voter that is known to hold the leader's whole log. The voter campaigns immediately,
 *    without a pre-vote, and marks its vote requests as part of a transfer. Only such requests may be granted by a
 *    voter that heard the leader recently.
 * 3. `timeout-now` is obeyed only by a voter that follows the sender in the sender's term (hazards D3.26, D7.56). A
 *    replica that was removed, or that knows a later term, ignores it.
 * 4. Once sent, `timeout-now` may arrive at any time, so the lease is invalid for the rest of this leadership (hazard
 *    D4.36).
 * 5. Only one transfer runs at a time, and every request completes within an election timeout. It ends as `transferred`
 *    if the target is known to lead, and is rejected otherwise.
 */
import type { MemberId } from '../base/node-id.js'
import type { Election } from './election.js'
import type { Replication } from './leader/replication.js'
import { isVoter, isWorking } from './quorum.js'
import type { ReplicaState, Transitions } from './state.js'
import type { RejectReason, TimeoutNow } from './types.js'

interface Handover {
  /** The id of the request, or null if the leader started the transfer because it was removed. */
  readonly id: number | null
  readonly to: MemberId
  readonly term: number
  readonly deadlineMs: number
  /** Whether `timeout-now` has been sent. */
  isTimeoutNowSent: boolean
  /** When to resend `timeout-now`, in case it was lost. */
  resendAtMs: number
}

export class Transfer {
  readonly #state: ReplicaState
  readonly #replication: Replication
  readonly #election: Election
  readonly #transitions: Transitions
  #handover: Handover | null = null
  #isLeaseInvalid = false

  constructor(state: ReplicaState, replication: Replication, election: Election, transitions: Transitions) {
    this.#state = state
    this.#replication = replication
    this.#election = election
    this.#transitions = transitions
  }

  /** Whether this replica is the leader and is transferring its leadership. */
  get isInProgress(): boolean {
    return this.#handover !== null && this.#state.role === 'leader'
  }

  /** Whether another replica may have been told to campaign during this leadership. */
  get isLeaseInvalid(): boolean {
    return this.#isLeaseInvalid
  }

  get nextTickMs(): number {
    return this.#handover?.deadlineMs ?? Number.POSITIVE_INFINITY
  }

  /** Starts a transfer to a voter or, if `to` is null, to the most up-to-date voter. */
  begin(id: number, to: MemberId | null): void {
    const { role, outbox } = this.#state
    if (role !== 'leader') {
      outbox.rejected(id, 'not-leader')
      return
    }
    if (this.#handover !== null) {
      outbox.rejected(id, 'busy')
      return
    }
    const chosen = to === null ? this.#mostUpToDateVoter() : this.#canLead(to) ? to : null
    if (chosen === null) outbox.rejected(id, 'invalid')
    else this.#start(id, chosen)
  }

  /** Transfers leadership because this leader was removed. It steps down even if the transfer fails. */
  resign(): void {
    // If a transfer is already in progress, this replica steps down when that transfer ends.
    if (this.#handover !== null) return
    const chosen = this.#mostUpToDateVoter()
    if (chosen === null) this.#transitions.becomeFollower(this.#state.term, null)
    else this.#start(null, chosen)
  }

  #canLead(to: MemberId): boolean {
    return to !== this.#state.id && this.#state.configuration.voters.includes(to)
  }

  /** The recently active voter with the highest match index. */
  #mostUpToDateVoter(): MemberId | null {
    let best: MemberId | null = null
    let bestIndex = -1
    for (const { peer, matchIndex } of this.#replication.progress().filter(isWorking)) {
      if (!this.#canLead(peer) || matchIndex <= bestIndex) continue
      best = peer
      bestIndex = matchIndex
    }
    return best
  }

  #start(id: number | null, to: MemberId): void {
    const { nowMs, term, options } = this.#state
    const deadlineMs = nowMs + options.electionTimeoutMs
    this.#handover = { id, to, term, deadlineMs, isTimeoutNowSent: false, resendAtMs: nowMs }
    this.proceed()
  }

  /** Sends `timeout-now` as soon as the target holds the whole log. It is called after every change on the leader. */
  proceed(): void {
    const handover = this.#handover
    if (handover === null || this.#state.role !== 'leader') return
    const { id, term, nowMs, log, outbox, options } = this.#state
    if (!this.#canLead(handover.to)) {
      // The target was removed in the meantime.
      this.#end('lost')
      return
    }
    if (nowMs < handover.resendAtMs || this.#replication.progressOf(handover.to)?.matchIndex !== log.lastIndex) return
    handover.isTimeoutNowSent = true
    handover.resendAtMs = nowMs + options.heartbeatIntervalMs
    this.#isLeaseInvalid = true
    outbox.now({ type: 'timeout-now', from: id, to: handover.to, term })
  }

  /** Handles a tick on a leader, or on a former leader that is waiting for the result of its transfer. */
  tick(): void {
    if (this.#handover === null) return
    if (this.#state.nowMs >= this.#handover.deadlineMs) this.#end('timeout')
    else this.proceed()
  }

  /** Completes the transfer once the leader of a later term is known. */
  leaderKnown(leader: MemberId): void {
    const handover = this.#handover
    if (handover === null || this.#state.term <= handover.term) return
    this.#end(leader === handover.to ? null : 'lost')
  }

  /**
   * Handles the end of this leadership. If `timeout-now` was sent, the transfer stays open, because the target may
   * still win.
   */
  stopLeading(): void {
    this.#isLeaseInvalid = false
    if (this.#handover !== null && !this.#handover.isTimeoutNowSent) this.#end('lost')
  }

  #end(reason: RejectReason | null): void {
    const handover = this.#handover!
    const { outbox, role, term } = this.#state
    this.#handover = null
    if (handover.id !== null && reason === null) outbox.transferred(handover.id)
    else if (handover.id !== null && reason !== null) outbox.rejected(handover.id, reason)
    if (role === 'leader' && term === handover.term && this.#mustStepDown) this.#transitions.becomeFollower(term, null)
  }

  /** Whether this leader's removal from the voters is committed. */
  get #mustStepDown(): boolean {
    const { configurations, commitIndex, id } = this.#state
    return configurations.currentIndex <= commitIndex && !isVoter(configurations.current, id)
  }

  /** Handles the current leader's request to campaign. Returns false if the sender cannot be that leader. */
  onTimeoutNow(message: TimeoutNow): boolean {
    const { role, leader, isVoter: isOwnVoter, isDiskStalled } = this.#state
    if (role === 'leader') return false
    if (leader !== message.from || !isOwnVoter || isDiskStalled) return true
    this.#election.campaignForTransfer()
    return true
  }
}
