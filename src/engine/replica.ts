/**
 * Replica: this node's member of one group: the consensus core, the state machine that it feeds, and the callers that
 * wait for it.
 *
 * Invariants:
 * 1. Entries are applied in index order, each once, after they committed; callers are answered after the apply.
 * 2. Applying runs in slices of a few milliseconds and pauses while the state store is congested.
 */

import { CorruptionError } from '../base/errors.js'
import { type MemberId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import { votersOf } from '../raft/quorum.js'
import {
  type Assent,
  type Consensus,
  type Entry,
  EntryKind,
  type Evidence,
  type FetchRequest,
  type Input,
  type InstallRequest,
  type Output,
} from '../raft/types.js'
import type { SnapshotManifest, SnapshotRecord } from '../snapshot/messages.js'
import type { SnapshotCapture } from '../snapshot/sender.js'
import { Compaction, type CompactionLimits, type LogRetention } from './compaction.js'
import type { KvMachine } from './machine/kv-machine.js'
import { LogClock } from './machine/log-clock.js'
import { type ChangeOutcome, WaitingCallers } from './pending-requests.js'
import type { ReadReply, ServedReplica, WriteReply } from './service/served-replica.js'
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
  /** Schedules a cycle, because the replica's core has output to drain. */
  wake(replica: Replica): void
  /** Stops the replica permanently and reports the error. */
  fail(replica: Replica, error: unknown): void
}

/** What a replica needs from the node's `Snapshots`. */
export interface ReplicaSnapshots extends LogRetention {
  /** Starts fetching a snapshot that the leader has offered to the replica. */
  offered(replica: Replica, request: InstallRequest): void
}

export interface ReplicaOptions {
  readonly group: number
  /** This replica's name in the group's configuration, and its life. */
  readonly member: MemberId
  readonly life: number
  readonly core: Consensus
  readonly store: StateStore
  readonly machine: KvMachine
  readonly log: LogStore
  readonly compaction: CompactionLimits
  readonly timers: EngineTimers
  readonly runtime: Runtime
  readonly host: ReplicaHost
  readonly snapshots: ReplicaSnapshots
}

export class Replica implements ServedReplica {
  readonly group: number
  readonly member: MemberId
  readonly life: number
  readonly core: Consensus
  readonly machine: KvMachine
  readonly #options: ReplicaOptions
  readonly #store: StateStore
  readonly #clock = new LogClock()
  readonly #callers: WaitingCallers
  readonly #compaction: Compaction
  #applying = false
  #stopped = false

  constructor(options: ReplicaOptions) {
    this.group = options.group
    this.member = options.member
    this.life = options.life
    this.core = options.core
    this.machine = options.machine
    this.#store = options.store
    this.#options = options
    this.#callers = new WaitingCallers(options.core)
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

  get isCurrent(): boolean {
    return this.isLeader && this.core.termAt(this.appliedIndex) === this.core.term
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
    return this.#clock.look(this.core.term, this.machine.timeMs, this.#options.runtime.nowMs())
  }

  /** Proposes one log entry. */
  propose(data: Uint8Array, reply: WriteReply): void {
    if (this.#stopped) return reply(null, 'stopped')
    this.#step({ type: 'propose', id: this.#callers.addWrite(reply), data })
    this.#options.host.wake(this)
  }

  /**
   * Makes these the members of the group. Resolves when that is committed and in force alone, or to the reason why it
   * may not come to that.
   */
  configure(voters: readonly MemberId[], learners: readonly MemberId[]): Promise<ChangeOutcome> {
    return this.#change((id) => ({ type: 'configure', id, voters, learners }))
  }

  /** Hands leadership to a voter, or to the one that suits best. */
  transfer(to: MemberId | null): Promise<ChangeOutcome> {
    return this.#change((id) => ({ type: 'transfer', id, to }))
  }

  #change(inputOf: (id: number) => Input): Promise<ChangeOutcome> {
    if (this.#stopped) return Promise.resolve('stopped')
    return new Promise((resolve) => {
      const id = this.#callers.addChange(resolve)
      this.#step({ type: 'tick', nowMs: this.#options.runtime.nowMs() })
      this.#step(inputOf(id))
      this.#options.host.wake(this)
    })
  }

  get assent(): Assent | undefined {
    return this.#stopped ? undefined : { from: this.member, term: this.core.term }
  }

  awaitReadable(reply: ReadReply, { lease = false, assent }: Evidence = {}): void {
    if (this.#stopped) return reply('stopped')
    const id = this.#callers.addRead(reply)
    // A read's wait is measured from its arrival, not from the last tick, which may lie before a stall of the event
    // loop.
    this.#step({ type: 'tick', nowMs: this.#options.runtime.nowMs() })
    this.#step({ type: 'read', id, lease: lease && this.#mayLease, assent })
    this.#options.host.wake(this)
  }

  /** Without the same timers on all members a lease means nothing. */
  get #mayLease(): boolean {
    return this.#options.timers.isSharedBy(votersOf(this.core.configuration))
  }

  awaitAny(reply: ReadReply): void {
    reply(this.#stopped ? 'stopped' : null)
  }

  damaged(error: CorruptionError): void {
    this.#options.host.fail(this, error)
  }

  /** A core that throws has found its own invariants broken: the group stops, and with it every caller is answered. */
  #step(input: Input): void {
    try {
      if (!this.#stopped) this.core.step(input)
    } catch (error) {
      this.#options.host.fail(this, error)
    }
  }

  /** Does what the core asks for, and takes its answers out of what it put out. The host handles the rest. */
  settle(output: Output): void {
    for (const request of output.fetch) void this.#fetch(request)
    this.#callers.settle(output, this.appliedIndex)
    if (output.install !== null) this.#options.snapshots.offered(this, output.install)
    if (this.core.role === 'leader') return
    if (this.machine.watches.size > 0) this.machine.watches.end('not-leader')
    this.machine.moves.end()
  }

  /** Reads entries for a follower that needs such as are no longer in the core's memory. */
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
   * Applies what is committed; returns at once when there is nothing, when it is under way, or when the time is used
   * up; then it goes on in a later turn.
   */
  apply(untilMs = this.#options.runtime.nowMs() + applySliceMs): void {
    if (this.#applying || this.#stopped) return
    try {
      this.#store.flushIfDue()
      while (this.appliedIndex < this.core.commitIndex) {
        if (this.#options.runtime.nowMs() >= untilMs) return this.#continueAfter(null)
        // The host applies again after its next log write.
        if (this.#store.awaitsLog) return
        if (this.#store.congested) return this.#continueAfter(this.#store.flushed())
        const entries = this.core.entries(this.appliedIndex + 1, this.core.commitIndex, applyReadBytes)
        if (entries.length === 0) return this.#continueAfter(this.#applyFromLog())
        for (const entry of entries) this.#applyEntry(entry)
        this.#reportApplied()
      }
    } catch (error) {
      this.#options.host.fail(this, error)
    }
  }

  /** Entries that are no longer, or not yet, in the core's memory: after a restart. */
  async #applyFromLog(): Promise<void> {
    const first = this.appliedIndex + 1
    const entries = await this.#options.log.read(this.group, first, this.core.commitIndex, applyReadBytes)
    // A snapshot may be taking the state's place meanwhile (hazard D6.47); applying goes on after that.
    if (this.#stopped || this.#store.isInstalling || this.appliedIndex >= first) return
    for (const entry of entries) {
      // From here on the core has cut the log, in memory and perhaps not yet on disk: what replaced this entry is in
      // its memory.
      if (entry.index !== this.appliedIndex + 1 || entry.term !== this.core.termAt(entry.index)) break
      this.#applyEntry(entry)
    }
    if (this.appliedIndex < first && this.core.entries(first, first, 1).length === 0) {
      throw new CorruptionError(`group ${this.group}: committed entry ${first} is not in the log`)
    }
    this.#reportApplied()
  }

  /** Where the log may start from now on, when it is time to compact it; null else. Cheap to ask. */
  planCompaction(): LogBase | null {
    return this.#stopped ? null : this.#compaction.plan()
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

  #applyEntry({ kind, index, term, data }: Entry): void {
    const results = kind === EntryKind.command ? this.machine.apply(data) : []
    this.#store.advance(index)
    this.#callers.answerWrite(index, term, results)
  }

  #reportApplied(): void {
    const applied = this.appliedIndex
    this.machine.watches.wake()
    this.machine.moves.wake()
    this.#callers.answerReads(applied)
    this.core.step({ type: 'applied', index: applied })
    if (this.core.dirty) this.#options.host.wake(this)
  }

  /**
   * The state as a copy of the database holds it, for sending it to a replica that the log no longer serves; undefined
   * while there is nothing to send.
   */
  capture(copy: DatabaseReader): Omit<SnapshotCapture, 'close'> | undefined {
    const { index, read } = captureState(copy, this.group)
    const term = this.core.termAt(index)
    const configuration = this.core.configurationAt(index)
    // One that was made to join, and has not heard yet who is in the group, would have others forget it too.
    if (index === 0 || term === undefined || configuration === undefined || configuration.voters.length === 0)
      return undefined
    return { index, term, configuration, read }
  }

  /** Committed entries, some at a time; none when the log does not go back so far. */
  async committed(first: number, last: number, maxBytes: number): Promise<readonly Entry[]> {
    const entries = this.core.entries(first, last, maxBytes)
    if (entries.length > 0) return entries
    const stored = await this.#options.log.read(this.group, first, last, maxBytes)
    // What has replaced an entry may be in memory alone.
    const other = stored.findIndex(({ index, term }) => term !== this.core.termAt(index))
    return other < 0 ? stored : stored.slice(0, other)
  }

  /** The index up to which the state is durable without the log. */
  get flushedIndex(): number {
    return this.#store.flushedIndex
  }

  /** Makes room for a snapshot. */
  beginInstall(): Promise<void> {
    return this.#store.beginStaging()
  }

  stage(records: readonly SnapshotRecord[]): Promise<void> {
    return this.#store.stage(records)
  }

  abandonInstall(): void {
    this.#store.discardStaging()
  }

  /** Puts what was staged in the state's place, if it is ahead; the log follows. Resolves to whether it was. */
  install({ index, term, configuration }: SnapshotManifest): Promise<boolean> {
    return this.#store.install(index, encodeOrigin({ index, term, configuration }), () => {
      if (this.#stopped) return
      this.machine.forget()
      // What the snapshot stands for is applied by nobody here: whether a write is in there, its caller finds out by
      // repeating it (hazard D6.51).
      this.#callers.loseWrites(index)
      this.#step({ type: 'restored', index, term, configuration })
      if (!this.#stopped) this.#reportApplied()
      this.#options.host.wake(this)
    })
  }

  /** Answers every caller; nothing is accepted any more. */
  stop(): void {
    if (this.#stopped) return
    this.#stopped = true
    this.#callers.stop()
    this.machine.watches.end('stopped')
    this.machine.moves.end()
    this.machine.cuts.stop()
  }
}
