/**
 * Owns how a follower handles append requests, heartbeats and snapshot offers from the leader of its term.
 *
 * 1. Entries are discarded only if they actually conflict with the leader's, so a stale or duplicate append never
 *    shortens the log (hazard D2.11). All entries after a conflicting entry are discarded with it (hazard D2.12).
 *    Committed entries are never discarded: an append that would do so proves that safety has been violated, and stops
 *    this replica.
 * 2. The commit index advances to the leader's, but never beyond the last entry of the current request (hazard D2.13).
 *    A heartbeat's commit index never exceeds what this replica acknowledged. If it exceeds the log, the disk has lost
 *    entries (for example, an old copy was restored), and this replica stops (hazards D5.45, d20).
 * 3. Every reply to an append waits for the disk, including rejections and replies to duplicates (hazard D1.5).
 * 4. A rejection includes the conflicting term and the first index of that term in this log, so that the leader can
 *    skip whole terms (hazard D2.19).
 * 5. An offered snapshot is requested only if this log does not already cover it (hazard D6.50). Once it is covered,
 *    the follower acknowledges the offered index and nothing beyond it.
 */

import { CorruptionError } from '../base/errors.js'
import type { MemberId } from '../base/node-id.js'
import type { Election } from './election.js'
import { ContradictionError } from './invariant.js'
import { isMember } from './quorum.js'
import type { ReplicaState, Transitions } from './state.js'
import type { AppendReply, AppendRequest, Heartbeat, RaftSnapshotOffer } from './types.js'

export class Following {
  readonly #state: ReplicaState
  readonly #election: Election
  readonly #transitions: Transitions
  /** The latest snapshot offer that has not been acknowledged. */
  #offer: RaftSnapshotOffer | null = null

  constructor(state: ReplicaState, election: Election, transitions: Transitions) {
    this.#state = state
    this.#election = election
    this.#transitions = transitions
  }

  /** Whether `sender` can be the leader of the current term, given that it sent a message that only leaders send. */
  #isLeader(sender: MemberId): boolean {
    const { role, leader } = this.#state
    return role !== 'leader' && (leader === null || leader === sender)
  }

  #followLeader(leader: MemberId, isQuiesced = false): void {
    this.#transitions.becomeFollower(this.#state.term, leader)
    this.#election.leaderHeard(isQuiesced)
  }

  /** Handles an append request of the current term. Returns false if the sender cannot be the leader. */
  onAppendRequest(message: AppendRequest): boolean {
    if (!this.#isLeader(message.from)) return false
    this.#followLeader(message.from)
    const state = this.#state
    const { log } = state
    const { previousIndex } = message
    const ownTerm = log.termAt(previousIndex)
    // Everything before the snapshot is committed, and the leader's log contains every committed entry.
    if (this.#contradictsSnapshot(message)) return true
    const agrees = previousIndex < log.snapshotIndex || ownTerm === message.previousTerm
    if (!agrees) {
      const isShort = ownTerm === undefined
      this.#reject(message, isShort ? 0 : ownTerm, isShort ? log.lastIndex + 1 : log.firstIndexOfRun(previousIndex))
      return true
    }
    this.#append(message)
    const lastIndex = previousIndex + message.entries.length
    state.commitUpTo(Math.min(message.commitIndex, lastIndex))
    state.sendOnceDurable(
      this.#reply(message, { accepted: true, matchIndex: lastIndex, conflictTerm: 0, conflictIndex: 0 }),
    )
    return true
  }

  /**
   * Whether the request has an entry with a different term at the snapshot's index. This is not an error: the snapshot
   * came from a follower of a later leader, which neither this replica nor the sender has heard from yet.
   */
  #contradictsSnapshot({ previousIndex, entries }: AppendRequest): boolean {
    const { snapshotIndex } = this.#state.log
    // V8 looks a negative index up as a name, which is slow.
    const entry = snapshotIndex > previousIndex ? entries[snapshotIndex - previousIndex - 1] : undefined
    return entry !== undefined && entry.term !== this.#state.log.termAt(snapshotIndex)
  }

  #append(message: AppendRequest): void {
    const { log, commitIndex } = this.#state
    const { entries } = message
    let position = 0
    while (position < entries.length) {
      const { index, term } = entries[position]!
      if (index > log.lastIndex) break
      if (index > log.snapshotIndex && log.termAt(index) !== term) {
        if (index <= commitIndex) throw new ContradictionError('The leader contradicts a committed entry')
        this.#state.truncate(index)
        break
      }
      position++
    }
    for (; position < entries.length; position++) this.#state.append(entries[position]!)
  }

  #reply(
    message: AppendRequest | RaftSnapshotOffer,
    outcome: Pick<AppendReply, 'accepted' | 'matchIndex' | 'conflictTerm' | 'conflictIndex'>,
  ): AppendReply {
    const { id, term } = this.#state
    const { from: to, session, sequence } = message
    const { accepted, matchIndex, conflictTerm, conflictIndex } = outcome
    return {
      type: 'append-reply',
      from: id,
      to,
      term,
      session,
      sequence,
      accepted,
      matchIndex,
      conflictTerm,
      conflictIndex,
    }
  }

  #reject(message: AppendRequest | RaftSnapshotOffer, conflictTerm: number, conflictIndex: number): void {
    this.#state.sendOnceDurable(this.#reply(message, { accepted: false, matchIndex: 0, conflictTerm, conflictIndex }))
  }

  /**
   * Handles the notice that the leader's log starts after an index that this replica may lack. Returns false if the
   * sender cannot be the leader.
   */
  onSnapshotOffer(message: RaftSnapshotOffer): boolean {
    if (!this.#isLeader(message.from)) return false
    this.#followLeader(message.from)
    const { log, commitIndex, outbox } = this.#state
    this.#offer = message
    // Committed entries are identical on all replicas, so their terms need no comparison.
    const isHeld = message.snapshotIndex <= commitIndex || log.termAt(message.snapshotIndex) === message.snapshotTerm
    if (isHeld) this.#acceptOffer(message)
    else outbox.install({ from: message.from, index: message.snapshotIndex, term: message.snapshotTerm })
    return true
  }

  /** Acknowledges the pending offer as soon as a snapshot is installed, because the leader is waiting for it. */
  restored(): void {
    const { role, term, leader, commitIndex } = this.#state
    const offer = this.#offer
    if (
      offer === null ||
      role !== 'follower' ||
      offer.term !== term ||
      offer.from !== leader ||
      offer.snapshotIndex > commitIndex
    )
      return
    this.#acceptOffer(offer)
  }

  /**
   * Acknowledges exactly the offered index. Beyond it, the installed snapshot may contain entries from a later leader
   * that the sender of the offer does not know about.
   */
  #acceptOffer(offer: RaftSnapshotOffer): void {
    this.#offer = null
    this.#state.commitUpTo(offer.snapshotIndex)
    this.#state.sendOnceDurable(
      this.#reply(offer, { accepted: true, matchIndex: offer.snapshotIndex, conflictTerm: 0, conflictIndex: 0 }),
    )
  }

  /**
   * Rejects an append or offer from an earlier term, so that its sender learns the current term and steps down. The
   * reply carries no session or sequence number. If the sender became leader again in the reply's term, it would
   * mistake the numbers of its earlier leadership for current ones (hazards D2.21, n17).
   */
  rejectAppend(message: AppendRequest | RaftSnapshotOffer): void {
    this.#reject({ ...message, session: 0, sequence: 0 }, 0, this.#state.log.lastIndex + 1)
  }

  /** Handles a heartbeat of the current term. Returns false if the sender cannot be the leader. */
  onHeartbeat(message: Heartbeat): boolean {
    if (!this.#isLeader(message.from)) return false
    const { log, configuration } = this.#state
    const { lastIndex } = log
    // From a non-member, this proves only that this replica never acknowledged those entries to it (hazard E1.8).
    if (message.commitIndex > lastIndex && !isMember(configuration, message.from)) return true
    this.#followLeader(message.from, message.isQuiesced)
    if (!message.isWaived) this.#election.leasePromised()
    // The current leader never sends a commit index beyond what this replica acknowledged to it. The disk has therefore
    // lost acknowledged entries, and no rejection would make the leader go back before its match index. This
    // incarnation of the replica cannot continue (hazard d20).
    if (message.commitIndex > lastIndex)
      throw new CorruptionError(
        `The log ends at ${lastIndex}, but index ${message.commitIndex} was acknowledged to ${message.from}: a part of the log is lost`,
      )
    this.#state.commitUpTo(message.commitIndex)
    this.replyToHeartbeat(message)
    return true
  }

  /**
   * Replies with this replica's term, which also informs a leader of an earlier term. Such a leader gets round 0. Round
   * numbers start again after a restart, so if it became leader again, its old round could confirm a later round with
   * the same number (hazards D4.34, n17).
   */
  replyToHeartbeat(message: Heartbeat): void {
    const { id, term } = this.#state
    const round = message.term === term ? message.round : 0
    this.#state.sendWithTerm({ type: 'heartbeat-reply', from: id, to: message.from, term, round })
  }
}
