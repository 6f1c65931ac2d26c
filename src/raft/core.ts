/**
 * The consensus core. It routes each input to the responsible component, changes roles, and collects the output. The
 * algorithm follows Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (extended version), and
 * Ongaro's thesis.
 *
 * 1. The same state and inputs always produce the same outputs. The core has no clock, randomness or I/O of its own.
 * 2. Roles change only in `becomeFollower` and `becomeLeader`, and in `election.ts` for campaigns. Losing leadership
 *    clears the followers' progress, the waiting reads, any membership change in progress and the count of uncommitted
 *    bytes.
 * 3. A snapshot never moves a replica backwards, and never discards log entries that continue from it (hazard D6.47).
 *    The log store compacts only entries that are applied and durable.
 */
import type { MemberId } from '../base/node-id.js'
import { ConfigurationChanges } from './configuration-changes.js'
import { Election } from './election.js'
import { Following } from './following.js'
import { Inbox } from './inbox.js'
import { invariant, unreachable } from './invariant.js'
import { Commit } from './leader/commit.js'
import type { Progress } from './leader/progress.js'
import { Reads } from './leader/reads.js'
import { Replication } from './leader/replication.js'
import { entryBytes } from './log.js'
import { ReplicaState, type Transitions } from './state.js'
import { Transfer } from './transfer.js'
import {
  type Configuration,
  type Consensus,
  type Entry,
  EntryKind,
  type Input,
  type Output,
  type PeerProgress,
  type RaftOptions,
  type RaftStatus,
  type Role,
} from './types.js'

const noData = new Uint8Array(0)
/**
 * Committed but unapplied entries may take up this multiple of `maxTailBytes`. Beyond that, the host reads them from
 * its log store, so that a stalled state machine cannot exhaust memory.
 */
const unappliedTailFactor = 4

/**
 * One replica of one Raft group. It is pure and synchronous, and its host drives it through `step` and `drain`.
 *
 * After each `drain`, the host sends the output's `sendNow` and writes its `persist`. Once that is durable, the host
 * sends `sendAfterPersist` and steps a `persisted` event.
 */
export class RaftCore implements Consensus {
  readonly #state: ReplicaState
  readonly #election: Election
  readonly #commit: Commit
  readonly #reads: Reads
  readonly #replication: Replication
  readonly #following: Following
  readonly #configurationChanges: ConfigurationChanges
  readonly #transfer: Transfer
  readonly #inbox: Inbox

  /**
   * @throws InvalidArgumentError if an option is out of range.
   * @throws CorruptionError if the log, hard state and applied index are inconsistent, which means the store is
   * corrupt.
   */
  constructor(options: RaftOptions) {
    const transitions: Transitions = {
      becomeFollower: (term, leader) => this.#becomeFollower(term, leader),
      becomeLeader: () => this.#becomeLeader(),
      stepDown: () => {
        this.#becomeFollower(this.#state.term, null)
        this.#election.campaignSoon()
      },
    }
    this.#state = new ReplicaState(options)
    this.#election = new Election(this.#state, transitions)
    this.#commit = new Commit(this.#state)
    this.#reads = new Reads(this.#state, this.#commit)
    this.#replication = new Replication(this.#state, this.#commit, this.#reads, transitions)
    this.#following = new Following(this.#state, this.#election, transitions)
    this.#transfer = new Transfer(this.#state, this.#replication, this.#election, transitions)
    const core = this
    this.#configurationChanges = new ConfigurationChanges(this.#state, {
      appendOwn: (kind, data) => this.#appendOwn(kind, data),
      resign: () => this.#transfer.resign(),
      get ownTermCommitted() {
        return core.#commit.ownTermCommitted
      },
      get isTransferring() {
        return core.#transfer.isInProgress
      },
    })
    this.#inbox = new Inbox(
      this.#state,
      this.#election,
      this.#replication,
      this.#following,
      this.#transfer,
      transitions,
    )
  }

  get role(): Role {
    return this.#state.role
  }

  get term(): number {
    return this.#state.term
  }

  get isTransferring(): boolean {
    return this.#transfer.isInProgress
  }

  get wasHandedOver(): boolean {
    return this.#state.role === 'leader' && this.#election.isForTransfer
  }

  get leader(): MemberId | null {
    return this.#state.leader
  }

  get commitIndex(): number {
    return this.#state.commitIndex
  }

  get lastIndex(): number {
    return this.#state.log.lastIndex
  }

  get firstIndex(): number {
    return this.#state.log.snapshotIndex + 1
  }

  get configuration(): Configuration {
    return this.#state.configuration
  }

  configurationAt(index: number): Configuration | undefined {
    const { log, configurations } = this.#state
    return index < log.snapshotIndex || index > log.lastIndex ? undefined : configurations.at(index)
  }

  progress(): readonly PeerProgress[] {
    return this.#replication.progress()
  }

  get nextTickMs(): number {
    const roleTickMs = this.#state.role === 'leader' ? this.#replication.nextTickMs : this.#election.nextTickMs
    return Math.min(roleTickMs, this.#transfer.nextTickMs)
  }

  get dirty(): boolean {
    const { outbox, persistence, log, role } = this.#state
    if (!outbox.isEmpty || persistence.isDirty(log.lastIndex)) return true
    return role === 'leader' && (this.#reads.canBegin || this.#replication.hasSomethingToSend)
  }

  status(): RaftStatus {
    const { id, role, term, leader, commitIndex, appliedIndex, log, persistence, malformedMessages } = this.#state
    return {
      id,
      role,
      term,
      leader,
      commitIndex,
      appliedIndex,
      lastIndex: log.lastIndex,
      durableIndex: persistence.durableIndex,
      malformedMessages,
    }
  }

  termAt(index: number): number | undefined {
    return this.#state.log.termAt(index)
  }

  entries(firstIndex: number, lastIndex: number, maxBytes: number): readonly Entry[] {
    return this.#state.log.entries(firstIndex, lastIndex, maxBytes)
  }

  /** The leader's view of a follower, for inspection only. Undefined on a non-leader and for a non-member. */
  progressOf(peer: MemberId): Readonly<Progress> | undefined {
    return this.#replication.progressOf(peer)
  }

  /** The bytes of this leader's own entries beyond the commit index. It is 0 on a non-leader. */
  get uncommittedBytes(): number {
    return this.#commit.uncommittedBytes
  }

  /** The bytes of entries held in memory. */
  get tailBytes(): number {
    return this.#state.log.tailBytes
  }

  step(input: Input): void {
    const { commitIndex } = this.#state
    this.#dispatch(input)
    // The leader reacts to a new commit index, or to a follower that has caught up, once here for every kind of input.
    if (this.#state.role !== 'leader') return
    if (commitIndex !== this.#state.commitIndex) this.#configurationChanges.committed()
    this.#transfer.proceed()
  }

  #dispatch(input: Input): void {
    switch (input.type) {
      case 'tick':
        this.#tick(input.nowMs)
        break
      case 'message':
        this.#inbox.receive(input.message)
        break
      case 'propose':
        this.#propose(input.id, input.data)
        break
      case 'read':
        this.#read(input)
        break
      case 'persisted':
        this.#state.persistence.persisted(input.sequence, this.#state.nowMs)
        this.#evict()
        break
      case 'applied':
        this.#applied(input.index)
        break
      case 'fetched':
        this.#replication.onFetched(input.peer, input.entries)
        break
      case 'configure':
        this.#configurationChanges.configure(input.id, input.voters, input.learners)
        break
      case 'transfer':
        this.#transfer.begin(input.id, input.to)
        break
      case 'compacted':
        this.#compacted(input.index)
        break
      case 'restored':
        this.#restored(input.index, input.term, input.configuration)
        break
      case 'unreachable':
        this.#replication.onUnreachable(input.peer)
        this.#election.onUnreachable(input.peer)
        if (input.isDown) this.#election.onDown(input.peer)
        break
      default:
        unreachable(input)
    }
  }

  peerReceiving(peer: MemberId): void {
    this.#replication.progressOf(peer)?.recordReceiving()
  }

  drain(): Output {
    const { log, persistence, outbox, id, nowMs } = this.#state
    if (this.#state.role === 'leader') {
      this.#replication.beginReads()
      this.#replication.sendAppends()
    }
    const { term, vote } = this.#state
    const work = persistence.take({ term, vote }, log, nowMs)
    if (this.#state.role === 'leader' && work !== null && work.entries.length > 0) {
      const matchIndex = log.lastIndex
      outbox.acknowledge({
        type: 'append-reply',
        from: id,
        to: id,
        term,
        session: 0,
        sequence: 0,
        accepted: true,
        matchIndex,
        conflictTerm: 0,
        conflictIndex: 0,
      })
    }
    return outbox.take(work)
  }

  #tick(nowMs: number): void {
    const state = this.#state
    if (nowMs > state.nowMs) {
      // The host was paused for this long. During that time it could neither read replies nor report completed writes.
      const lateMs = nowMs - Math.max(state.nowMs, this.nextTickMs)
      if (lateMs > 0) {
        state.persistence.discountPause(lateMs)
        this.#replication.discountPause(lateMs)
      }
      state.nowMs = nowMs
    }
    if (this.#state.role === 'leader') this.#replication.tick()
    else this.#election.tick()
    this.#transfer.tick()
  }

  #read({ id, lease = false, assent }: Extract<Input, { type: 'read' }>): void {
    const { role, outbox, commitIndex } = this.#state
    if (lease) this.#replication.leaseRequested()
    const hasLease =
      lease &&
      role === 'leader' &&
      this.#commit.ownTermCommitted &&
      !this.#transfer.isLeaseInvalid &&
      this.#replication.holdsLease
    if (hasLease || (assent !== undefined && this.#reads.isConfirmedBy(assent))) {
      outbox.read(id, commitIndex)
      this.#replication.unquiesce()
    } else this.#reads.add(id)
  }

  #propose(id: number, data: Uint8Array): void {
    const { role, outbox, log, term } = this.#state
    if (role !== 'leader') {
      outbox.rejected(id, 'not-leader')
      return
    }
    if (this.#transfer.isInProgress) {
      outbox.rejected(id, 'transferring')
      return
    }
    const entry: Entry = { term, index: log.lastIndex + 1, kind: EntryKind.command, data }
    if (!this.#commit.admits(entryBytes(entry))) {
      outbox.rejected(id, 'overloaded')
      return
    }
    this.#append(entry)
    outbox.accepted(id, entry.index, term)
  }

  #append(entry: Entry): void {
    this.#state.append(entry)
    this.#commit.appended(entry)
    this.#replication.unquiesce()
    if (entry.kind === EntryKind.configuration) this.#replication.configurationChanged()
  }

  #appendOwn(kind: EntryKind, data: Uint8Array): void {
    const { term, log } = this.#state
    this.#append({ term, index: log.lastIndex + 1, kind, data })
  }

  #applied(index: number): void {
    invariant(index <= this.#state.commitIndex, 'Only committed entries may be applied')
    if (index <= this.#state.appliedIndex) return
    this.#state.appliedIndex = index
    this.#evict()
  }

  #compacted(index: number): void {
    const { log, configurations, appliedIndex, persistence } = this.#state
    invariant(
      index <= Math.min(appliedIndex, persistence.durableIndex),
      'Only applied and durable entries may be compacted',
    )
    log.compact(index)
    configurations.compacted(index)
  }

  #restored(index: number, term: number, configuration: Configuration): void {
    const state = this.#state
    const { log, configurations, persistence, appliedIndex, commitIndex } = state
    invariant(index >= appliedIndex, 'A Raft snapshot must not move a replica backwards')
    if (index <= log.snapshotIndex) return
    // The snapshot's entries were committed in its term or later. A leader of an earlier term could contradict them, so
    // this replica stops following it.
    if (term > state.term) this.#becomeFollower(term, null)
    const lastIndex = log.lastIndex
    const isKept = log.restore(index, term)
    configurations.restored(index, configuration, isKept)
    persistence.restored(
      { index, term, configuration: state.configurations.at(index) },
      isKept ? lastIndex : commitIndex,
    )
    state.commitUpTo(index)
    state.appliedIndex = index
    this.#reconsiderRole(isKept)
    this.#following.restored()
    if (state.role === 'leader') this.#replication.configurationChanged()
    this.#evict()
  }

  /**
   * Updates the role after a snapshot, which reveals what was committed without this replica. A candidate that the
   * snapshot removes stops campaigning (hazard D3.26). A leader whose log the snapshot contradicts was deposed in a
   * later term. It may have sent entries in its own term that are now gone, so it must never append different entries
   * at those indexes (hazards D2.14, D6.47).
   */
  #reconsiderRole(isLogKept: boolean): void {
    const { role, term, mayLead } = this.#state
    const mustStepDown = role === 'leader' ? !isLogKept : role !== 'follower' && !mayLead
    if (mustStepDown) this.#becomeFollower(term, null)
  }

  /**
   * Evicts entries from memory, oldest first. It evicts durable, applied entries, and also durable entries that are
   * only committed if the state machine lags far behind.
   */
  #evict(): void {
    const { log, persistence, appliedIndex, commitIndex, options } = this.#state
    log.evict(Math.min(persistence.durableIndex, appliedIndex), options.maxTailBytes)
    log.evict(Math.min(persistence.durableIndex, commitIndex), options.maxTailBytes * unappliedTailFactor)
  }

  #becomeFollower(term: number, leader: MemberId | null): void {
    const state = this.#state
    const wasLeader = state.role === 'leader'
    if (term > state.term) state.enterTerm(term, null)
    state.role = 'follower'
    state.leader = leader
    if (wasLeader) this.#stopLeading()
    if (leader !== null) this.#transfer.leaderKnown(leader)
  }

  #stopLeading(): void {
    this.#replication.stop()
    this.#commit.stopLeading()
    this.#reads.rejectAll()
    this.#configurationChanges.stopLeading()
    this.#transfer.stopLeading()
    this.#election.restartTimer()
  }

  #becomeLeader(): void {
    const state = this.#state
    invariant(state.role === 'candidate', 'Only a candidate may become leader')
    state.role = 'leader'
    state.leader = state.id
    const firstOwnIndex = state.log.lastIndex + 1
    this.#commit.startLeading(firstOwnIndex)
    // Committing this no-op also commits the entries that earlier leaders left behind (§5.4.2, §8).
    this.#appendOwn(EntryKind.noop, noData)
    this.#replication.start()
    this.#transfer.leaderKnown(state.id)
  }
}
