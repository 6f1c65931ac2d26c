/**
 * Owns the replica state that every component of the core reads: the term, vote, role, leader, commit index, applied
 * index and time, along with the log, the persistence tracker and the outbox.
 *
 * 1. The term never decreases. Within a term, the vote is cast at most once and never changes (hazards D1.1, D1.2).
 *    Both are written with the next persist work, before any message that depends on them is sent.
 * 2. The commit and applied indexes never decrease, and applied index <= commit index <= last index.
 * 3. The role and leader change only in the transitions of `core.ts`, which notify every component, and during a
 *    campaign in `election.ts`.
 * 4. Time is supplied by the host and never goes backwards.
 */

import { CorruptionError, InvalidArgumentError } from '../base/errors.js'
import type { MemberId } from '../base/node-id.js'
import { Configurations } from './configurations.js'
import { invariant } from './invariant.js'
import { RaftLog } from './log.js'
import { decodeConfiguration } from './message-codec.js'
import { Outbox } from './outbox.js'
import { Persistence } from './persistence.js'
import { isVoter } from './quorum.js'
import {
  type Configuration,
  type Entry,
  EntryKind,
  type HeartbeatReply,
  type MessageAfterPersist,
  type PreVoteReply,
  type RaftOptions,
  type Role,
} from './types.js'

/** The role changes that a component can request from the core. */
export interface Transitions {
  /** Becomes a follower in the current or a later term. `leader` is null if no leader is known yet. */
  becomeFollower(term: number, leader: MemberId | null): void
  /** Becomes the leader after winning the election of the current term. */
  becomeLeader(): void
  /** Gives up a leadership that cannot commit, and campaigns in a moment (`election.ts`, invariant 11). */
  stepDown(): void
}

export class ReplicaState {
  readonly options: RaftOptions
  readonly id: MemberId
  readonly log: RaftLog
  readonly persistence: Persistence
  readonly outbox = new Outbox()
  readonly configurations: Configurations
  role: Role = 'follower'
  leader: MemberId | null = null
  nowMs: number
  appliedIndex: number
  malformedMessages = 0
  #term: number
  #vote: MemberId | null
  #commitIndex: number

  constructor(options: RaftOptions) {
    checkOptions(options)
    this.options = options
    this.id = options.id
    this.log = new RaftLog(options)
    this.configurations = new Configurations(options.configurations, options.snapshotIndex, options.lastIndex)
    this.nowMs = options.nowMs
    this.#term = options.hardState.term
    this.#vote = options.hardState.vote
    this.#commitIndex = Math.max(options.commitIndex, options.snapshotIndex)
    this.appliedIndex = this.#commitIndex
    this.persistence = new Persistence(options.lastIndex, options.electionTimeoutMs)
    if (this.#commitIndex > this.log.lastIndex) {
      throw new CorruptionError(
        `The state is applied up to ${this.#commitIndex}, but the log ends at ${this.log.lastIndex}`,
      )
    }
    if (this.log.lastTerm > this.#term) {
      const isSnapshot = this.log.lastIndex === this.log.snapshotIndex
      if (!isSnapshot)
        throw new CorruptionError(
          `The log contains term ${this.log.lastTerm}, but the hard state has term ${this.#term}`,
        )
      // The replica crashed after installing a snapshot but before persisting the snapshot's term.
      this.enterTerm(this.log.lastTerm, null)
    }
  }

  get term(): number {
    return this.#term
  }

  get vote(): MemberId | null {
    return this.#vote
  }

  get commitIndex(): number {
    return this.#commitIndex
  }

  /** The configuration in effect. */
  get configuration(): Configuration {
    return this.configurations.current
  }

  get isVoter(): boolean {
    return isVoter(this.configuration, this.id)
  }

  /**
   * Whether this replica may be needed as leader: it is a voter in the current configuration, or in an earlier one that
   * may still be the committed one. The entry that removes it may exist only in its own log. In that case no other
   * replica can win an election, and this one must commit its own removal (thesis §4.2.2).
   */
  get mayLead(): boolean {
    return (
      this.isVoter ||
      this.configurations.from(this.#commitIndex).some((configuration) => isVoter(configuration, this.id))
    )
  }

  /** Whether this replica is a quorum by itself. */
  get isAlone(): boolean {
    const { voters, votersOutgoing } = this.configuration
    return voters.length === 1 && voters[0] === this.id && votersOutgoing.every((voter) => voter === this.id)
  }

  /** Advances to a later term, with no vote or, for a candidate, with a vote for itself. */
  enterTerm(term: number, vote: MemberId | null): void {
    invariant(term > this.#term, 'The term must only increase')
    this.#term = term
    this.#vote = vote
    this.persistence.hardStateChanged()
    this.outbox.dropUnpersisted()
  }

  /** Records this replica's single vote in the current term. */
  castVote(candidate: MemberId): void {
    invariant(this.#vote === null, 'A replica must vote at most once per term')
    this.#vote = candidate
    this.persistence.hardStateChanged()
  }

  /** Appends an entry to the log. A configuration entry takes effect immediately. */
  append(entry: Entry): void {
    this.log.append(entry)
    if (entry.kind === EntryKind.configuration)
      this.configurations.appended(entry.index, decodeConfiguration(entry.data))
  }

  /** Discards the entries from an index on, along with the configurations that they hold. */
  truncate(fromIndex: number): void {
    this.log.truncate(fromIndex)
    this.persistence.truncated(fromIndex)
    this.configurations.truncated(fromIndex)
  }

  /** Advances the commit index. A lower index is ignored. */
  commitUpTo(index: number): void {
    if (index <= this.#commitIndex) return
    invariant(index <= this.log.lastIndex, 'The commit index must not exceed the last index of the log')
    this.#commitIndex = index
  }

  /** Whether writes are in flight and none has completed for an election timeout, or longer on a slow disk. */
  get isDiskStalled(): boolean {
    return this.persistence.isStalled(this.nowMs) && !this.options.isDiskBusy?.(this.nowMs)
  }

  /**
   * Sends a message whose only persistent content is the term. It is sent immediately if the term is already durable.
   */
  sendWithTerm(message: HeartbeatReply | PreVoteReply): void {
    if (this.persistence.hardStateDurable) this.outbox.now(message)
    else this.sendOnceDurable(message)
  }

  /**
   * Sends a message to another replica once the state that it reports is durable. While the disk is stalled, the
   * message is dropped as if the network had lost it. Peers repeat their requests every heartbeat interval, and the
   * queue of waiting replies must stay bounded.
   */
  sendOnceDurable(message: MessageAfterPersist): void {
    if (this.isDiskStalled) return
    if (message.type === 'append-reply' && message.accepted) this.outbox.acknowledge(message)
    else this.outbox.afterPersist(message)
  }
}

function checkOptions(options: RaftOptions): void {
  const positive = [
    'electionTimeoutMs',
    'heartbeatIntervalMs',
    'maxInflightBytes',
    'maxAppendBytes',
    'maxUncommittedBytes',
  ] as const
  for (const name of positive) {
    if (!(options[name] > 0)) throw new InvalidArgumentError(`${name} must be greater than 0, got ${options[name]}`)
  }
  if (!(options.maxTailBytes >= 0))
    throw new InvalidArgumentError(`maxTailBytes must be 0 or greater, got ${options.maxTailBytes}`)
  if (options.heartbeatIntervalMs * 2 > options.electionTimeoutMs) {
    throw new InvalidArgumentError(
      `\`electionTimeoutMs\` must be at least twice \`heartbeatIntervalMs\`, so that one lost heartbeat does not start an election; got ${options.electionTimeoutMs} and ${options.heartbeatIntervalMs}`,
    )
  }
  if (!Number.isFinite(options.nowMs))
    throw new InvalidArgumentError(`nowMs must be a finite number of milliseconds, got ${options.nowMs}`)
}
