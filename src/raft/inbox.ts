/**
 * Owns incoming messages: it validates them, compares their terms, and routes each to the responsible component.
 *
 * 1. A message is processed only if it is well-formed and addressed to this replica. Otherwise it is counted and
 *    ignored. Only two messages can make the core throw: an append that contradicts committed entries, and a heartbeat
 *    that shows that this replica's disk lost acknowledged entries.
 * 2. A message's term is compared once, here, before it is handled. A message from an earlier term is ignored or
 *    rejected with this replica's term. A later term is adopted, so it is part of the persist work that precedes any
 *    reply (§5.1).
 * 3. Replies from non-members are ignored regardless of their term, so a removed node cannot depose a leader (hazard
 *    D3.26). Their requests are handled normally, because this replica's configuration may be out of date (§6).
 */
import type { Election } from './election.js'
import type { Following } from './following.js'
import { unreachable } from './invariant.js'
import type { Replication } from './leader/replication.js'
import { isMember } from './quorum.js'
import type { ReplicaState, Transitions } from './state.js'
import type { Transfer } from './transfer.js'
import type { Message, VoteRequest } from './types.js'
import { isWellFormed } from './validation.js'

export class Inbox {
  readonly #state: ReplicaState
  readonly #election: Election
  readonly #replication: Replication
  readonly #following: Following
  readonly #transfer: Transfer
  readonly #transitions: Transitions

  constructor(
    state: ReplicaState,
    election: Election,
    replication: Replication,
    following: Following,
    transfer: Transfer,
    transitions: Transitions,
  ) {
    this.#state = state
    this.#election = election
    this.#replication = replication
    this.#following = following
    this.#transfer = transfer
    this.#transitions = transitions
  }

  receive(message: Message): void {
    const isForUs = message.to === this.#state.id
    if (!isForUs || !isWellFormed(message) || !this.#dispatch(message)) this.#state.malformedMessages++
  }

  /** Compares terms and routes the message. Returns false if a correct node cannot have sent it. */
  #dispatch(message: Message): boolean {
    switch (message.type) {
      case 'pre-vote-request':
        this.#replication.onPreVoteRequest(message.from)
        this.#election.onPreVoteRequest(message)
        return true
      case 'vote-request':
        return this.#onVoteRequest(message)
      case 'append-request':
      case 'snapshot-offer':
        if (message.term < this.#state.term) {
          this.#following.rejectAppend(message)
          return true
        }
        this.#enterIfLater(message.term)
        return message.type === 'append-request'
          ? this.#following.onAppendRequest(message)
          : this.#following.onSnapshotOffer(message)
      case 'heartbeat':
        if (message.term < this.#state.term) {
          this.#following.replyToHeartbeat(message)
          return true
        }
        this.#enterIfLater(message.term)
        return this.#following.onHeartbeat(message)
      case 'timeout-now':
        if (message.term < this.#state.term) return true
        this.#enterIfLater(message.term)
        return this.#transfer.onTimeoutNow(message)
      case 'pre-vote-reply':
      case 'vote-reply':
      case 'append-reply':
      case 'heartbeat-reply':
        return this.#onReply(message)
      default:
        return unreachable(message)
    }
  }

  #enterIfLater(term: number): void {
    if (term > this.#state.term) this.#transitions.becomeFollower(term, null)
  }

  #onVoteRequest(message: VoteRequest): boolean {
    if (message.term < this.#state.term) {
      this.#election.rejectVote(message)
      return true
    }
    if (message.term > this.#state.term) {
      if (!message.transfer && this.#election.isLeaderAlive(message.from)) return true
      this.#transitions.becomeFollower(message.term, null)
    }
    this.#election.onVoteRequest(message)
    return true
  }

  #onReply(message: Extract<Message, { type: `${string}-reply` }>): boolean {
    const { id, term, configuration } = this.#state
    if (message.from !== id && !isMember(configuration, message.from)) return true
    // A granted pre-vote carries a term that no replica has entered yet.
    if (message.type === 'pre-vote-reply' && message.granted) {
      this.#election.onPreVoteReply(message)
      return true
    }
    if (message.term > term) {
      if (message.from === id) return false
      this.#transitions.becomeFollower(message.term, null)
      return true
    }
    if (message.term < term) return true
    switch (message.type) {
      case 'pre-vote-reply':
        return true
      case 'vote-reply':
        this.#election.onVoteReply(message)
        return true
      case 'append-reply':
        return this.#state.role !== 'leader' || this.#replication.onAppendReply(message)
      case 'heartbeat-reply':
        return this.#state.role !== 'leader' || this.#replication.onHeartbeatReply(message)
      default:
        return unreachable(message)
    }
  }
}
