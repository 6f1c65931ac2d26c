/**
 * Replica is this node's member of one Raft group. It joins the consensus core, the state machine that the core feeds,
 * and the pending requests.
 *
 * Invariants:
 * 1. Committed entries are applied exactly once, in index order. A write gets its reply after its entry is applied.
 * 2. Entries are applied in time slices of a few milliseconds, and applying pauses while the state store is congested.
 * 3. If applying an entry fails, nothing more is flushed, because the state in memory may hold half of the entry.
 * 4. A replica whose state is corrupt still takes part in consensus (corruption/repairs.ts).
 * 5. Entries leave the start of the log only after their effects have been flushed.
 * 6. After a violated invariant, no further flush starts. A restart continues from the last flush and the log.
 * 7. A run entry precedes a leader's proposals in each term (machine/watch/runs.ts).
 */

import { CorruptionError } from '../base/errors.js'
import { type MemberId, type NodeId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import { type CommandResult, metaGroup } from '../protocol/entries/command.js'
import { encodeRunEntry, newRun } from '../protocol/entries/history-entries.js'
import { ContradictionError, InvariantError, invariant } from '../raft/invariant.js'
import { membersOf, quorumValue, votersOf } from '../raft/quorum.js'
import {
  type Assent,
  type Consensus,
  type Entry,
  EntryKind,
  type FetchRequest,
  type Input,
  type InstallRequest,
  type LeadershipEvidence,
  type MessageAfterPersist,
  type Output,
  type PersistWork,
} from '../raft/types.js'
import type { RaftSnapshotManifest, TransferRecord } from '../snapshot/messages.js'
import type { RaftSnapshotCapture } from '../snapshot/sender.js'
import { Compaction, type CompactionLimits, type LogRetention } from './compaction.js'
import type { KvMachine } from './machine/kv-machine.js'
import { LogClock } from './machine/log-clock.js'
import { servedShards } from './machine/records/shard-ownership.js'
import type { ValueRecord } from './machine/records/value-record.js'
import { type ChangeOutcome, PendingRequests } from './pending-requests.js'
import type { Corruption, ReadReply, WriteReply } from './served-replica.js'
import { readOrReport } from './served-replica.js'
import { isServing } from './service/corrupt-replica.js'
import type { TimedReplica } from './service/downtime.js'
import type { DatabaseReader } from './storage/leveldb/database.js'
import type { LogBase, LogStore } from './storage/log/log-store.js'
import { encodeOrigin } from './storage/log/open-log.js'
import { captureState } from './storage/state/state-capture.js'
import type { StateStore } from './storage/state/state-store.js'
import type { EngineTimers } from './tuning.js'

const applySliceMs = 4
const applyReadBytes = 1024 * 1024

/** What a replica needs from the `Host` that drives it. */
export interface ReplicaHost {
  /** Each replica's share of the free disk space. It is Infinity if that is unknown. */
  readonly freeBytesPerGroup: number
  /** Whether the free disk space is below the reserve. */
  readonly isSpaceLow: boolean
  /** Whether writes wait for disk space. */
  readonly awaitsSpace: boolean
  /** Returns whether the disk lets a leader append an entry of this size, and counts the entry if so. */
  admitProposal(replica: Replica, bytes: number): boolean
  /** Schedules a cycle, because the replica's core has output to drain. */
  wake(replica: Replica): void
  /** Stops the replica permanently and reports the error. */
  fail(replica: Replica, error: unknown): void
}

/** What a replica needs from the node's `RaftSnapshots`. */
export interface ReplicaRaftSnapshots extends LogRetention {
  /** Starts fetching a Raft snapshot that the leader has offered to the replica. */
  offered(replica: Replica, request: InstallRequest): void
}

export interface ReplicaCorruption extends Corruption {
  /** The index of the last entry that may be applied. */
  readonly applyLimit: number
}

/** What a replica needs from the node's handling of corrupt states. */
export interface ReplicaRepairs {
  /** The corrupt states, by group. */
  readonly states: ReadonlyMap<number, ReplicaCorruption>
  report(replica: Replica, error: CorruptionError): void
}

/**
 * `files` verifies the blocks of the tables that hold the state. `keys` also counts the keys of each shard, and
 * `records` also reads every record.
 */
export type VerificationDepth = 'files' | 'keys' | 'records'

/** What a replica needs from the node's `StateVerifier`. */
export interface ReplicaVerifier {
  verify(replica: Replica, depth: VerificationDepth, maxAgeMs?: number): Promise<void>
  verifyShard(replica: Replica, shard: number): Promise<void>
}

export interface ReplicaOptions {
  readonly group: number
  /** The replica's id in the group's configuration: its node id and its incarnation. */
  readonly member: MemberId
  readonly incarnation: number
  readonly core: Consensus
  readonly store: StateStore
  readonly machine: KvMachine
  readonly log: LogStore
  readonly compaction: CompactionLimits
  readonly initialShardsOf?: ((group: number) => readonly number[]) | undefined
  /** Called when the replica has caught up as the leader. If it is set, a data group then waits for `resume`. */
  readonly onCaughtUp?: (() => void) | undefined
  readonly timers: EngineTimers
  readonly runtime: Runtime
  readonly host: ReplicaHost
  readonly raftSnapshots: ReplicaRaftSnapshots
  readonly repairs: ReplicaRepairs
  readonly verifier: ReplicaVerifier
}

export class Replica implements TimedReplica {
  readonly group: number
  readonly member: MemberId
  readonly incarnation: number
  readonly core: Consensus
  readonly machine: KvMachine
  readonly leaderWaits = new Set<() => void>()
  readonly #options: ReplicaOptions
  readonly #store: StateStore
  readonly #clock = new LogClock()
  readonly #pending: PendingRequests
  readonly #compaction: Compaction
  #applying = false
  #isStaging = false
  #stopped = false
  /** The last term in which `resume` was called. */
  #resumedTerm = -1
  /** The last term in which this replica has appended a run entry. */
  #runTerm = -1
  /** A backup may still read a checkpoint of this state after the group's next state has replaced it. */
  #corruptionAtStop: ReplicaCorruption | null = null

  constructor(options: ReplicaOptions) {
    this.group = options.group
    this.member = options.member
    this.incarnation = options.incarnation
    this.core = options.core
    this.machine = options.machine
    this.#store = options.store
    this.#options = options
    this.#pending = new PendingRequests(options.core)
    this.#compaction = new Compaction({ ...options, limits: options.compaction })
  }

  get appliedIndex(): number {
    return this.#store.appliedIndex
  }

  get leader(): MemberId | null {
    return this.core.leader
  }

  get isLeader(): boolean {
    return this.core.role === 'leader'
  }

  get memberNodes(): NodeId[] {
    return [...new Set(membersOf(this.core.configuration).map(nodeOf))]
  }

  get isSoleVoter(): boolean {
    const voters = votersOf(this.core.configuration)
    return voters.length === 1 && voters[0] === this.member
  }

  quorumValue(numberOf: (node: NodeId) => number): number {
    return quorumValue(this.core.configuration, (voter) => numberOf(nodeOf(voter)))
  }

  get isCurrent(): boolean {
    return this.isCaughtUp && !this.awaitsDowntime
  }

  get isCaughtUp(): boolean {
    return this.isLeader && this.core.termAt(this.appliedIndex) === this.core.term && this.#isStateUsable
  }

  get awaitsDowntime(): boolean {
    return this.#resumedTerm !== this.core.term && this.group !== metaGroup && this.#options.onCaughtUp !== undefined
  }

  resume(): void {
    this.#resumedTerm = this.core.term
    for (const endWait of [...this.leaderWaits]) endWait()
  }

  get corruption(): ReplicaCorruption | null {
    return this.#stopped ? this.#corruptionAtStop : (this.#options.repairs.states.get(this.group) ?? null)
  }

  /** Whether the replica runs, and its state may be used to respond to others. */
  get isServing(): boolean {
    return isServing(this)
  }

  get #isStateUsable(): boolean {
    return this.corruption === null || this.isServing
  }

  get isOnlyCopy(): boolean {
    return this.core.configuration.voters.length === 1 || this.corruption?.isLastCopy === true
  }

  get leaderNode(): string {
    return this.isLeader ? '' : nodeOf(this.leader ?? '')
  }

  get stopped(): boolean {
    return this.#stopped
  }

  get term(): number {
    return this.core.term
  }

  logTimeMs(): number {
    return this.#clock.read(this.core.term, this.machine.timeMs, this.#options.runtime.nowMs())
  }

  /** Proposes one log entry. */
  propose(data: Uint8Array, reply: WriteReply): void {
    if (!this.isServing) return reply(null, 'stopped')
    const { host, runtime } = this.#options
    // Like the core's refusals, this one comes in a later tick, so that a caller that retries at once cannot spin.
    if (this.isLeader && !host.admitProposal(this, data.length)) return runtime.defer(() => reply(null, 'overloaded'))
    const id = this.#pending.addWrite(reply)
    if (this.#runTerm !== this.core.term) this.#beginRun()
    this.#step({ type: 'propose', id, data })
    host.wake(this)
  }

  /** No entry is smaller than this one, so a core that refuses it also refuses the proposal that follows. */
  #beginRun(): void {
    const { runtime } = this.#options
    if (this.group === metaGroup || !this.isLeader) return
    const { lastIndex } = this.core
    this.#step({ type: 'propose', id: this.#pending.addWrite(() => {}), data: encodeRunEntry(newRun(runtime)) })
    if (this.core.lastIndex > lastIndex) this.#runTerm = this.core.term
  }

  unappliedEntries(): readonly Uint8Array[] | null {
    const { appliedIndex, core } = this
    if (!this.isCurrent) return null
    if (appliedIndex === core.lastIndex) return []
    const entries = core.entries(appliedIndex + 1, core.lastIndex, Number.POSITIVE_INFINITY)
    if (appliedIndex + entries.length < core.lastIndex) return null
    return entries.filter(({ kind }) => kind === EntryKind.command).map(({ data }) => data)
  }

  /**
   * Changes the members of the group. Resolves to null when the new configuration is committed and the joint
   * configuration has ended, or to the reason why that may not happen.
   */
  configure(voters: readonly MemberId[], learners: readonly MemberId[]): Promise<ChangeOutcome> {
    return this.#change((id) => ({ type: 'configure', id, voters, learners }))
  }

  /** Transfers leadership to a voter or, if `to` is null, to the most suitable one. */
  transfer(to: MemberId | null): Promise<ChangeOutcome> {
    return this.#change((id) => ({ type: 'transfer', id, to }))
  }

  #change(inputOf: (id: number) => Input): Promise<ChangeOutcome> {
    if (this.#stopped) return Promise.resolve('stopped')
    return new Promise((resolve) => {
      const id = this.#pending.addChange(resolve)
      this.#step({ type: 'tick', nowMs: this.#options.runtime.nowMs() })
      this.#step(inputOf(id))
      this.#options.host.wake(this)
    })
  }

  get assent(): Assent | undefined {
    // Until a leader has been heard, the term may be that of an old copy of the data directory.
    return this.#stopped || this.leader === null ? undefined : { from: this.member, term: this.core.term }
  }

  awaitReadable(reply: ReadReply, { lease = false, assent }: LeadershipEvidence = {}): void {
    if (!this.isServing) return reply('stopped')
    const id = this.#pending.addRead(reply)
    // Tick first, so that the read's wait is measured from its arrival. The last tick may predate an event loop stall.
    this.#step({ type: 'tick', nowMs: this.#options.runtime.nowMs() })
    this.#step({ type: 'read', id, lease: lease && this.#canUseLease, assent })
    this.#options.host.wake(this)
  }

  /** A leader lease is safe only if all voters use the same timers. */
  get #canUseLease(): boolean {
    return this.#options.timers.isSharedBy(votersOf(this.core.configuration))
  }

  awaitAny(reply: ReadReply): void {
    reply(this.#stopped ? 'stopped' : null)
  }

  reportCorruption(error: CorruptionError): void {
    this.#options.repairs.report(this, error)
  }

  /**
   * Verifies the state on disk, unless that was done within `maxAgeMs`. Rejects with CorruptionError, which it has
   * reported, if the state is damaged.
   */
  verify(depth: VerificationDepth, maxAgeMs?: number): Promise<void> {
    return this.#options.verifier.verify(this, depth, maxAgeMs)
  }

  /** Rejects with CorruptionError if a shard has lost a key, or has one too many. */
  verifyShard(shard: number): Promise<void> {
    return this.#options.verifier.verifyShard(this, shard)
  }

  get statePrefix(): string {
    return this.#store.prefix
  }

  /** Reads a key without confirming that the state is current. Returns undefined if the state is corrupt. */
  readLocal(key: Uint8Array): ValueRecord | undefined {
    return (this.isServing && readOrReport(this, () => this.machine.read(key))) || undefined
  }

  /**
   * Reads the records that the machine keeps in memory once they are read. Timers and callbacks use them, and can then
   * rely on them not to throw.
   */
  loadMetadata(): void {
    const { machine } = this
    void [machine.timeMs, machine.ownerships, machine.barriers.isOpen, machine.restoration.isOpen, machine.clocks]
    void machine.runs.current
  }

  /**
   * Steps the core. A core that throws has detected a broken invariant, so the replica stops and fails its pending
   * requests.
   */
  #step(input: Input): void {
    try {
      if (!this.#stopped) this.core.step(input)
    } catch (error) {
      this.#options.host.fail(this, error)
    }
  }

  /** Handles the core's output, except for messages and persistence, which the host handles. */
  settle(output: Output): void {
    for (const request of output.fetch) void this.#fetch(request)
    this.#pending.settle(output, this.appliedIndex)
    if (output.install !== null) this.#options.raftSnapshots.offered(this, output.install)
    if (this.core.role === 'leader') return
    if (this.machine.watches.size > 0) this.machine.watches.end('not-leader')
    this.machine.moves.end()
    for (const endWait of this.leaderWaits) endWait()
    this.machine.barriers.release(true)
  }

  /** Reads entries from the log store for a follower that needs entries that the core no longer has in memory. */
  async #fetch({ peer, firstIndex, lastIndex, maxBytes }: FetchRequest): Promise<void> {
    try {
      const entries = await this.#options.log.read(this.group, firstIndex, lastIndex, maxBytes)
      if (this.#stopped) return
      this.core.step({ type: 'fetched', peer, entries })
      this.#options.host.wake(this)
    } catch (error) {
      this.#options.host.fail(this, error)
    }
  }

  /**
   * Applies committed entries. It returns immediately if there are none or applying is already in progress. When
   * `untilMs` is reached, it continues in a later event loop tick.
   */
  apply(untilMs = this.#options.runtime.nowMs() + applySliceMs): void {
    if (this.#applying || this.#stopped) return
    try {
      this.#store.flushIfDue()
      while (!this.#stopped && this.appliedIndex < this.#lastApplicable()) {
        if (this.#options.runtime.nowMs() >= untilMs) return this.#continueAfter(null)
        // The host calls `apply` again after its next log write. Reads must not wait for one that has no space.
        if (this.#store.awaitsLog && !this.#options.host.awaitsSpace) return
        if (this.#store.congested) return this.#continueAfter(this.#store.relieved())
        // A follower waits for a flush without space, because only a leader's reads need the latest entries. Otherwise
        // its next flush could grow too large to fit. The host calls `apply` again after the flush.
        if (this.#store.hasTooManyChanges && !this.isLeader) return
        const entries = this.core.entries(this.appliedIndex + 1, this.#lastApplicable(), applyReadBytes)
        if (entries.length === 0) return this.#continueAfter(this.#applyFromLog())
        for (const entry of entries) this.#applyEntry(entry)
        this.#reportApplied()
      }
    } catch (error) {
      this.#options.host.fail(this, error)
    }
  }

  #lastApplicable(): number {
    const index = Math.min(this.core.commitIndex, this.corruption?.applyLimit ?? Number.POSITIVE_INFINITY)
    // A state that is ahead of a log which waits for space cannot be flushed, so that log could not be compacted.
    return !this.isLeader && this.#options.host.isSpaceLow ? Math.min(index, this.core.status().durableIndex) : index
  }

  /**
   * Applies entries that are not in the core's memory, for example after a restart, by reading them from the log store.
   */
  async #applyFromLog(): Promise<void> {
    const first = this.appliedIndex + 1
    const entries = await this.#options.log.read(this.group, first, this.#lastApplicable(), applyReadBytes)
    // A Raft snapshot may be replacing the state in the meantime (hazard D6.47). Applying resumes after the install.
    if (this.#stopped || this.#store.isInstalling || this.appliedIndex >= first) return
    for (const entry of entries) {
      // The core has truncated the log from here on, in memory but perhaps not yet on disk. The entries that replace
      // these are in its memory.
      if (entry.index !== this.appliedIndex + 1 || entry.term !== this.core.termAt(entry.index)) break
      this.#applyEntry(entry)
    }
    if (this.appliedIndex < first && this.core.entries(first, first, 1).length === 0) {
      throw new CorruptionError(`Committed entry ${first} is not in the log of group ${this.group}`)
    }
    this.#reportApplied()
  }

  /** Returns the log's new base if it is time to compact, and otherwise null. It is cheap to call. */
  planCompaction(): LogBase | null {
    // The Raft snapshot that replaces a corrupt state may be older than that state, and needs the log after it.
    if (this.#stopped || (this.#isStaging && this.corruption !== null)) return null
    const base = this.#compaction.plan()
    if (base !== null) this.#store.assertFlushed(base.index, 'Compacting the log')
    return base
  }

  /** Lets the next `planCompaction` take the size of the state into account. */
  reviewLogSize(onShrunk: () => void): void {
    if (!this.isServing) return
    const { machine } = this
    readOrReport(this, () => {
      const shards = servedShards(machine, this.#options.initialShardsOf?.(this.group) ?? [])
      if (this.#compaction.review(shards.reduce((sum, shard) => sum + machine.loadOf(shard).bytes, 0))) onShrunk()
    })
  }

  /** Throws InvariantError if writing the work would discard entries that the state on disk still needs. */
  assertWritable({ reset }: PersistWork): void {
    if (reset !== null) this.#store.assertFlushed(reset.index, 'Resetting the log to a Raft snapshot')
  }

  /** Throws InvariantError unless the term, vote or entries that a message promises are durable in this node's log. */
  assertSendable(message: MessageAfterPersist): void {
    // It may repeat the term that its receiver is only considering.
    if (message.type === 'pre-vote-reply') return
    const { core } = this
    const { hardState, lastIndex } = this.#options.log.durable(this.group)
    invariant(message.term <= hardState.term, 'A term must be durable before a message carries it')
    // A later term has released this replica from the rest.
    if (message.term < core.term) return
    if (message.type === 'vote-request' || (message.type === 'vote-reply' && message.granted)) {
      const candidate = message.type === 'vote-request' ? this.member : message.to
      invariant(hardState.vote === candidate, 'A vote must be durable before it is sent')
    } else if (message.type === 'append-reply' && message.matchIndex > lastIndex) {
      const isReplacedByRaftSnapshot = message.matchIndex < core.firstIndex || message.matchIndex > core.lastIndex
      invariant(!message.accepted || isReplacedByRaftSnapshot, 'Entries must be durable before they are acknowledged')
    }
  }

  /** Has the log compacted up to an applied index, because entries up to it were found corrupt. */
  discardLogUpTo(index: number): void {
    this.#compaction.discardUpTo(index)
  }

  #continueAfter(wait: Promise<void> | null): void {
    this.#applying = true
    const resume = () => {
      this.#applying = false
      this.apply()
    }
    if (wait === null) this.#options.runtime.defer(resume)
    else wait.then(resume, (error: unknown) => this.#options.host.fail(this, error))
  }

  /** Throws InvariantError unless the entry at `index` is the next one, and committed. */
  assertApplicable(index: number): void {
    if (index !== this.appliedIndex + 1)
      throw new InvariantError(`Entry ${index} must not be applied directly after entry ${this.appliedIndex}`)
    if (index > this.core.commitIndex)
      throw new InvariantError(`Entry ${index} must not be applied while the commit index is ${this.core.commitIndex}`)
  }

  #applyEntry({ kind, index, term, data }: Entry): void {
    this.assertApplicable(index)
    const results = kind === EntryKind.command ? this.#execute(data) : []
    // A leader's clock starts at its first read. Its no-op starts it, so that recovery need not wait for a write.
    if (kind !== EntryKind.command && this.isLeader) this.logTimeMs()
    if (kind !== EntryKind.command && this.isLeader && this.awaitsDowntime) this.#options.onCaughtUp?.()
    this.#store.advance(index)
    this.#pending.resolveWrite(index, term, results)
  }

  #execute(data: Uint8Array): CommandResult[] {
    try {
      return this.machine.apply(data)
    } catch (error) {
      this.#store.discardChanges()
      // A malformed entry is a fault of the log.
      if (error instanceof CorruptionError && error.code === 'CORRUPTION') this.reportCorruption(error)
      throw error
    }
  }

  #reportApplied(): void {
    const applied = this.appliedIndex
    this.machine.watches.wake()
    this.machine.moves.wake()
    this.machine.locks.wake()
    this.#pending.resolveReads(applied)
    this.core.step({ type: 'applied', index: applied })
    if (this.core.dirty) this.#options.host.wake(this)
  }

  /**
   * Captures the state in a database checkpoint as a Raft snapshot, for a replica that can no longer catch up from the
   * log. Returns undefined if there is nothing to send yet.
   */
  capture(checkpoint: DatabaseReader): Omit<RaftSnapshotCapture, 'close'> | undefined {
    const { index, read } = captureState(checkpoint, this.group)
    const term = this.core.termAt(index)
    const configuration = this.core.configurationAt(index)
    // A joining replica that has not learned the group's members yet would make the receiver forget them too.
    if (index === 0 || term === undefined || configuration === undefined || configuration.voters.length === 0)
      return undefined
    return { index, term, configuration, read }
  }

  /**
   * Reads committed entries, up to about `maxBytes`. The result is empty if the log no longer reaches back to `first`.
   */
  async readCommitted(first: number, last: number, maxBytes: number): Promise<readonly Entry[]> {
    const entries = this.core.entries(first, last, maxBytes)
    if (entries.length > 0) return entries
    const stored = await this.#options.log.read(this.group, first, last, maxBytes).catch((error: unknown) => {
      // The caller would fail only its own backup or digest.
      if (error instanceof InvariantError) this.#options.host.fail(this, error)
      throw error
    })
    // A stored entry may have been replaced by one that is so far only in memory.
    const replacedAt = stored.findIndex(({ index, term }) => term !== this.core.termAt(index))
    return replacedAt < 0 ? stored : stored.slice(0, replacedAt)
  }

  /** The index up to which the state is durable without the log. */
  get flushedIndex(): number {
    return this.#store.flushedIndex
  }

  /** The size of the stored entries that the state on disk does not reflect yet. */
  get unflushedBytes(): number {
    if (!this.isServing || this.flushedIndex >= this.core.status().durableIndex) return 0
    const table = this.#options.log.table(this.group)
    return table.bytes - table.bytesBefore(this.flushedIndex + 1)
  }

  /** Requests a flush of the applied state, regardless of its age and size. */
  flushSoon(): void {
    if (!this.#stopped) this.#store.flushSoon()
  }

  /** Prepares the staging area for an incoming Raft snapshot. */
  beginInstall(): Promise<void> {
    this.#isStaging = true
    return this.#store.beginStaging()
  }

  stage(records: readonly TransferRecord[]): Promise<void> {
    return this.#store.stage(records)
  }

  abandonInstall(): void {
    this.#isStaging = false
    this.#store.discardStaging()
  }

  /**
   * Replaces the state with the staged Raft snapshot if the Raft snapshot is ahead of it, and moves the log to match.
   * Resolves to whether the Raft snapshot was installed.
   */
  install({ index, term, configuration }: RaftSnapshotManifest): Promise<boolean> {
    this.#isStaging = false
    const committedTerm = index <= this.core.commitIndex ? this.core.termAt(index) : undefined
    if (committedTerm !== undefined && committedTerm !== term) {
      const message = `A Raft snapshot of term ${term} contradicts the committed entry ${index} of term ${committedTerm}`
      return Promise.reject(new ContradictionError(message))
    }
    return this.#store.install(index, encodeOrigin({ index, term, configuration }), () => {
      if (this.#stopped) return
      this.machine.invalidate()
      try {
        this.loadMetadata()
      } catch (error) {
        return this.#options.host.fail(this, error)
      }
      // This replica never applies the entries that the Raft snapshot covers. A client learns whether its write is
      // among them by retrying it (hazard D6.51).
      this.#pending.loseWrites(index)
      this.#step({ type: 'restored', index, term, configuration })
      if (!this.#stopped) this.#reportApplied()
      this.#options.host.wake(this)
    })
  }

  /**
   * Replaces a corrupt state with the staged Raft snapshot, which may be behind it as long as the log reaches back to
   * the Raft snapshot. Resolves to whether it did. The replica has then stopped, and must be loaded again.
   */
  async replaceState({ index, term, configuration }: RaftSnapshotManifest): Promise<boolean> {
    if (this.#stopped || index < this.core.firstIndex - 1) {
      this.abandonInstall()
      return false
    }
    const onInstalled = () => {
      this.#store.discardChanges()
      this.stop()
    }
    return this.#store.install(index, encodeOrigin({ index, term, configuration }), onInstalled, true)
  }

  /** Prevents all further flushes, including the one at closing, because the state in memory cannot be trusted. */
  discardChanges(): void {
    this.#store.discardChanges()
  }

  /** Fails every pending request and refuses new ones. */
  stop(): void {
    if (this.#stopped) return
    this.#corruptionAtStop = this.corruption
    this.#stopped = true
    this.#pending.stop()
    this.machine.watches.end('stopped')
    this.machine.moves.end()
    this.machine.barriers.stop()
    if (this.awaitsDowntime) for (const endWait of [...this.leaderWaits]) endWait()
  }
}
