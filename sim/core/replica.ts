/**
 * One simulated replica: a real core, the host cycle around it (drain, send, persist, release, apply), a simulated log
 * disk, and a state machine that only keeps a hash of the entries it has applied.
 *
 * Invariants:
 * 1. Messages in `sendNow` are sent immediately. Messages in `sendAfterPersist` are sent once all persist work that was
 *    drained with or before them is durable.
 * 2. At most one write is in flight, and work items are written in order.
 * 3. Only the disk survives a crash.
 * 4. Committed entries are applied in order, from memory or from the disk.
 * 5. After a restart, the state machine resumes at an index that its background flush could have reached, and never
 *    ahead of the log on disk.
 * 6. A snapshot is another replica's state and applied index, captured at one point in time. It is installed later,
 *    durably, if it is still ahead. The log is reset afterwards; if a crash intervenes, the reset is done at the next
 *    start.
 * 7. The log is compacted only up to the index that the state machine holds durably.
 */
import type { MemberId } from '../../src/base/node-id.js'
import {
  type Configuration,
  type Consensus,
  type Entry,
  EntryKind,
  type FetchRequest,
  type Input,
  type InstallRequest,
  type LeadershipEvidence,
  type Message,
  type Output,
  type PersistWork,
  type RaftOptions,
} from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import { InvariantViolation, violationCodeOf } from '../violation.js'
import type { InvariantChecker } from './checks/invariants.js'
import type { EventQueue } from './event-queue.js'
import type { HostModel } from './host-model.js'
import type { SimulatedLogDisk } from './log-disk.js'
import { LogWriter } from './log-writer.js'
import { type OperationObserver, PendingOperations } from './pending-operations.js'
import { SimulatedClock } from './simulated-clock.js'

/** A state machine's content at an index. */
interface Snapshot {
  readonly index: number
  readonly term: number
  readonly configuration: Configuration
  readonly stateHash: number
}

/** The maximum number of inputs that queue up for a paused replica. Further messages are dropped. */
const maxInbox = 20_000

/** The services that the simulation provides to a replica. */
export interface ReplicaEnvironment extends OperationObserver<SimulatedReplica> {
  readonly queue: EventQueue
  readonly checker: InvariantChecker
  /** Returns a replica from which to fetch a snapshot, or undefined if the id is unknown. */
  replica(id: MemberId): SimulatedReplica | undefined
  randomReplica(random: SeededRandom): SimulatedReplica
  createCore(options: RaftOptions): Consensus
  /** Returns the random stream with this name, derived from the run's seed. */
  stream(name: string): SeededRandom
  transmit(message: Message): void
  count(fault: string): void
  /** Records an event in the trace. `detail` is called only if the trace is being printed. */
  trace(id: MemberId, event: string, a: number, b: number, detail: () => string): void
  applied(replica: SimulatedReplica, entry: Entry): void
}

export class SimulatedReplica {
  readonly id: MemberId
  readonly disk: SimulatedLogDisk
  core: Consensus | null = null
  paused = false
  appliedIndex = 0
  stateHash = 0
  /** The number of times that the replica has started. */
  incarnation = 0
  protected readonly environment: ReplicaEnvironment
  readonly #random: SeededRandom
  readonly #clock: SimulatedClock
  readonly #operations: PendingOperations<SimulatedReplica>
  #model: HostModel
  #writer: LogWriter
  #inbox: Input[] = []
  /** Completions that arrived while the process was paused. */
  #whilePaused: (() => void)[] = []
  #cycleScheduled = false
  /**
   * While this is above zero, inputs are only queued. The caller that incremented it processes the inbox afterwards.
   */
  #holding = 0
  #applyScheduled = false
  #timerAtUs = Number.POSITIVE_INFINITY
  #stateFloor = 0
  /** The index up to which the state is synced and survives any crash. */
  #syncedFloor = 0
  #lastStampMs = 0
  #flushable = 0
  /** The last snapshot that was installed. */
  #installed: Snapshot | null = null
  #installing = false

  constructor(id: MemberId, disk: SimulatedLogDisk, environment: ReplicaEnvironment, model: HostModel, clockRate = 1) {
    this.id = id
    this.disk = disk
    this.environment = environment
    this.#random = environment.stream(`host/${id}`)
    this.#model = model
    this.#clock = new SimulatedClock(environment.queue, this.#random.integer(0, 999_999), clockRate)
    this.#operations = new PendingOperations<SimulatedReplica>(this, environment)
    this.#writer = this.#newWriter()
  }

  get up(): boolean {
    return this.core !== null
  }

  set model(model: HostModel) {
    this.#model = model
  }

  /** The number of proposals, reads and requests that have no outcome yet. */
  get waiting(): number {
    return this.#operations.size
  }

  /** The number of waiting operations to which the core has not responded. */
  get unanswered(): number {
    return this.#operations.unanswered
  }

  get clockRate(): number {
    return this.#clock.rate
  }

  /** Changes the clock's rate from now on. */
  set clockRate(rate: number) {
    this.#clock.rate = rate
    this.#timerAtUs = Number.POSITIVE_INFINITY
    this.#arm()
  }

  /** Starts or restarts the replica from its disk. */
  start(): void {
    if (this.core !== null) throw new Error(`${this.id} is already running`)
    const environment = this.environment
    this.incarnation++
    const stateCeiling = Math.max(this.#stateFloor, Math.min(this.appliedIndex, this.#flushable))
    const { losesState } = this.#model
    let applied = stateCeiling
    if (losesState === 'some') applied = this.#random.integer(this.#stateFloor, stateCeiling)
    else if (losesState === 'all') applied = this.#syncedFloor
    if (applied < this.appliedIndex) environment.count('state-lost')
    this.#stateFloor = applied
    this.restoreState(applied)
    this.resetLog()
    if (applied > this.disk.lastIndex)
      throw new InvariantViolation(
        'D10',
        `${this.id} starts with a state at index ${applied}, but its log ends at ${this.disk.lastIndex}`,
      )
    const random = environment.stream(`core/${this.id}/${this.incarnation}`)
    const core = this.build({
      id: this.id,
      configurations: this.disk.configurations(),
      hardState: this.disk.hardState,
      terms: this.disk.termRuns(),
      lastIndex: this.disk.lastIndex,
      snapshotIndex: this.disk.base.index,
      snapshotTerm: this.disk.base.term,
      commitIndex: applied,
      nowMs: this.#clock.nowMs,
      ...this.#model.limits,
      random: () => random.next(),
    })
    this.core = core
    this.#inbox = []
    this.#writer = this.#newWriter()
    this.#applyScheduled = false
    this.#cycleScheduled = false
    this.#holding = 0
    this.#whilePaused = []
    this.#timerAtUs = Number.POSITIVE_INFINITY
    this.#lastStampMs = 0
    this.#installing = false
    this.paused = false
    environment.checker.started(this.id, core, applied)
    environment.trace(
      this.id,
      'start',
      core.term,
      core.lastIndex,
      () => `term ${core.term}, ${core.lastIndex} entries, applied ${applied}`,
    )
    this.#cycle()
  }

  /** Completes a snapshot installation if a crash came between replacing the state and resetting the log. */
  protected resetLog(): void {
    const { disk } = this
    const installed = this.#installed
    if (installed === null || installed.index <= disk.base.index) return
    const holds = disk.lastIndex >= installed.index && disk.shape.termAt(installed.index) === installed.term
    if (holds) return
    this.environment.reach('log-reset-at-start')
    disk.restore({ ...installed, keepsLater: false })
  }

  /** Restores the state machine to its state at an index. */
  protected restoreState(appliedIndex: number): void {
    this.appliedIndex = appliedIndex
    this.stateHash = appliedIndex === 0 ? 0 : this.environment.checker.stateHashAt(appliedIndex)
  }

  /**
   * Returns the highest index to which the state machine may have been flushed. It is never ahead of the log on disk,
   * because a restart would then treat uncommitted entries of a stale log as committed.
   */
  protected flushableIndex(core: Consensus): number {
    return core.status().durableIndex
  }

  /** Builds the core. */
  protected build(options: RaftOptions): Consensus {
    return this.environment.createCore(options)
  }

  /** Crashes the replica immediately. Only the disk survives, with or without the write in flight. */
  crash(): void {
    const core = this.core
    if (core === null) return
    const environment = this.environment
    this.#flushable = this.flushableIndex(core)
    this.core = null
    this.paused = false
    if (this.#writer.waiting > 0) environment.count('unwritten-lost')
    this.#writer.abandon()
    this.disk.crash()
    environment.checker.stopped(this.id)
    environment.trace(
      this.id,
      'crash',
      this.disk.hardState.term,
      this.disk.lastIndex,
      () => `disk: term ${this.disk.hardState.term}, ${this.disk.lastIndex} entries`,
    )
    this.#operations.crashed()
  }

  /** Pauses the replica, like SIGSTOP. Inputs queue up meanwhile. */
  pause(): void {
    if (this.core === null || this.paused) return
    this.paused = true
    this.environment.trace(this.id, 'pause', 0, 0, () => '')
  }

  /**
   * Resumes the replica. With `staleClock`, queued inputs are handled with the time that was read before the pause, as
   * if the pause had come between reading the clock and using the value.
   */
  resume(staleClock: boolean): void {
    if (this.core === null || !this.paused) return
    this.paused = false
    this.environment.trace(
      this.id,
      'resume',
      this.#inbox.length,
      staleClock ? 1 : 0,
      () => `${this.#inbox.length} inputs waiting${staleClock ? ', stale clock' : ''}`,
    )
    const completions = this.#whilePaused
    this.#whilePaused = []
    this.#holding++
    for (const completion of completions) completion()
    this.#holding--
    this.#cycle(staleClock)
  }

  /** Delivers a message from the network. */
  receive(message: Message): void {
    if (this.core === null) return
    this.#enqueue({ type: 'message', message })
  }

  /** Proposes a command. */
  propose(commandId: number, data: Uint8Array): void {
    if (this.core === null) return
    this.#operations.propose(commandId)
    this.#enqueue({ type: 'propose', id: commandId, data })
  }

  /** Requests a linearizable read. */
  read(readId: number, evidence: LeadershipEvidence = {}): void {
    if (this.core === null) return
    this.#operations.read(readId)
    this.#enqueue({ type: 'read', id: readId, ...evidence })
  }

  /** Requests a membership change or a leadership transfer. */
  request(input: Extract<Input, { type: 'configure' | 'transfer' }>): void {
    if (this.core === null) return
    this.#operations.request(input.id)
    this.#enqueue(input)
  }

  /** Drops queued membership changes, as if the operator had cancelled them before the replica processed them. */
  forgetRequests(): void {
    const forgotten = this.#inbox.filter(({ type }) => type === 'configure')
    this.#inbox = this.#inbox.filter(({ type }) => type !== 'configure')
    for (const input of forgotten) if (input.type === 'configure') this.#operations.forget(input.id)
  }

  /** Delivers the transport's hint that a connection was lost, or that the peer's process is down. */
  unreachable(peer: MemberId, isDown = false): void {
    if (this.core === null) return
    this.#enqueue({ type: 'unreachable', peer, isDown })
  }

  #enqueue(input: Input): void {
    if (this.#inbox.length >= maxInbox && input.type === 'message') {
      this.environment.count('inbox-full')
      return
    }
    this.#inbox.push(input)
    this.#wake()
  }

  #wake(): void {
    if (this.paused || this.#holding > 0 || this.#cycleScheduled) return
    if (this.#model.cycleDelayUs === 0) {
      this.#cycle()
      return
    }
    this.#cycleScheduled = true
    const incarnation = this.incarnation
    this.environment.queue.schedule(this.#random.integer(0, this.#model.cycleDelayUs - 1), () => {
      if (this.core === null || this.incarnation !== incarnation) return
      this.#cycleScheduled = false
      if (!this.paused) this.#cycle()
    })
  }

  /** Runs one host cycle: reads the clock, steps the core with every queued input, and handles the output. */
  #cycle(staleClock = false): void {
    const core = this.core
    if (core === null) return
    this.#holding++
    const checker = this.environment.checker
    const role = core.role
    const term = core.term
    const leaderTerm = role === 'leader' ? term : 0
    try {
      if (!staleClock || this.#lastStampMs === 0) this.#lastStampMs = this.#clock.nowMs
      core.step({ type: 'tick', nowMs: this.#lastStampMs })
      checker.stepped(this.id, core)
      this.#drain(core, leaderTerm)
      while (this.#inbox.length > 0) {
        const inputs = this.#inbox
        this.#inbox = []
        for (const input of inputs) {
          // A lease must be checked against the current time.
          if (input.type === 'read' && input.lease === true) core.step({ type: 'tick', nowMs: this.#clock.nowMs })
          if (input.type === 'restored') checker.restored(this.id, input.index)
          core.step(input)
          checker.stepped(this.id, core)
        }
        this.#drain(core, leaderTerm)
      }
    } catch (cause) {
      if (cause instanceof InvariantViolation) throw cause
      throw new InvariantViolation(
        violationCodeOf(cause),
        `${this.id}: ${cause instanceof Error ? (cause.stack ?? cause.message) : String(cause)}`,
        { cause },
      )
    }
    this.#holding--
    if (core.role !== role || core.term !== term) {
      this.environment.trace(
        this.id,
        core.role,
        core.term,
        core.lastIndex,
        () => `term ${core.term}, last ${core.lastIndex}, commit ${core.commitIndex}`,
      )
      if (this.#random.chance(this.#model.crashAtChange)) {
        this.environment.count('crash-at-change')
        this.crash()
        this.onCrashedItself(this)
        return
      }
    }
    this.#scheduleApply()
    this.#arm()
  }

  /** Called when the replica crashes at a point that it chose itself. The owner decides when to restart it. */
  onCrashedItself: (replica: SimulatedReplica) => void = () => {}

  #drain(core: Consensus, leaderTerm: number): void {
    const checker = this.environment.checker
    do {
      if (core.dirty) this.#handle(core, core.drain(), leaderTerm)
      checker.drained(this.id, core)
    } while (core.dirty)
  }

  #handle(core: Consensus, output: Output, leaderTerm: number): void {
    const environment = this.environment
    const work = output.persist
    if (work !== null) {
      environment.checker.persistWork(this.id, core, work, leaderTerm)
      this.#writer.push(work)
      if (work.reset !== null) this.#operations.replaced(work.reset.index + 1, (index) => core.termAt(index))
      if (work.truncateFrom !== null) this.#truncated(work.truncateFrom)
      environment.trace(
        this.id,
        'persist',
        work.sequence,
        work.entries.length,
        () =>
          `work ${work.sequence}${work.hardState === null ? '' : ` term ${work.hardState.term} vote ${work.hardState.vote}`}${work.reset === null ? '' : ` reset ${work.reset.index}@${work.reset.term}${work.reset.keepsLater ? ' keeps' : ''}`}${work.truncateFrom === null ? '' : ` truncate ${work.truncateFrom}`} entries ${work.entries.length}`,
      )
    }
    if (!this.#crashesAfterAppend(core, work)) for (const message of output.sendNow) this.release(message)
    if (output.sendAfterPersist.length > 0) this.gate(this.#writer.lastSequence, output.sendAfterPersist)
    this.#operations.handleOutput(output, (index) => core.termAt(index))
    for (const request of output.fetch) this.#fetch(request)
    if (output.install !== null) this.#fetchSnapshot(output.install)
    this.#writer.write()
  }

  /** Decides whether the leader crashes just after appending a configuration. If so, its outgoing messages are lost. */
  #crashesAfterAppend(core: Consensus, work: PersistWork | null): boolean {
    if (core.role !== 'leader' || work === null || !work.entries.some(({ kind }) => kind === EntryKind.configuration))
      return false
    if (!this.#random.chance(this.#model.crashAtConfiguration)) return false
    this.#crashAfter(this.#random.exponential(this.disk.writeMeanUs * 3), 'crash-at-configuration')
    return true
  }

  #truncated(firstIndex: number): void {
    this.#operations.truncated(firstIndex)
    this.environment.reach('truncation')
    this.#maybeCrashSoon('crash-at-truncation')
  }

  /** Schedules a crash, with some probability, while a truncation or a log reset is being written. */
  #maybeCrashSoon(fault: string): void {
    if (this.#random.chance(this.#model.crashAtTruncation))
      this.#crashAfter(this.#random.exponential(this.disk.writeMeanUs), fault)
  }

  #crashAfter(delayUs: number, fault: string): void {
    const { incarnation } = this
    this.environment.queue.schedule(delayUs, () => {
      const crashesDisabled = this.#model.crashAtTruncation === 0 && this.#model.crashAtConfiguration === 0
      if (this.core === null || this.incarnation !== incarnation || crashesDisabled) return
      this.environment.count(fault)
      this.crash()
      this.onCrashedItself(this)
    })
  }

  /** Holds messages until the work with this sequence number is durable. */
  protected gate(sequence: number, messages: readonly Message[]): void {
    if (this.#writer.isDurable(sequence)) for (const message of messages) this.release(message)
    else this.#writer.hold(sequence, messages)
  }

  #newWriter(): LogWriter {
    return new LogWriter(this.disk, (works, failed) => {
      if (failed) {
        // A failed sync is fatal to the node and is never retried.
        this.crash()
        this.onCrashedItself(this)
      } else if (this.paused) this.#whilePaused.push(() => this.#durable(works))
      else this.#durable(works)
    })
  }

  /**
   * Handles a completed write: releases the messages that waited for it, starts the next write, and notifies the core.
   */
  #durable(works: readonly PersistWork[]): void {
    const sequence = works[works.length - 1]?.sequence ?? 0
    const { compacted } = this.#writer
    this.environment.trace(
      this.id,
      'durable',
      sequence,
      this.disk.lastIndex,
      () =>
        `work ${sequence}, disk ends at ${this.disk.lastIndex}${compacted > 0 ? `, begins after ${compacted}` : ''}`,
    )
    this.#holding++
    for (const message of this.#writer.written()) this.release(message)
    this.#writer.write()
    if (this.#model.reportsEachWork)
      for (const work of works) this.#inbox.push({ type: 'persisted', sequence: work.sequence })
    else if (sequence > 0) this.#inbox.push({ type: 'persisted', sequence })
    if (compacted > 0) this.#inbox.push({ type: 'compacted', index: compacted })
    this.#holding--
    this.#wake()
  }

  /** Sends a message to the network, or to this replica's own inbox. */
  protected release(message: Message): void {
    const environment = this.environment
    environment.checker.released(message, this.core as Consensus)
    if (message.to === this.id) {
      this.#inbox.push({ type: 'message', message })
      this.#wake()
      return
    }
    environment.transmit(message)
  }

  #fetch(request: FetchRequest): void {
    const environment = this.environment
    environment.reach('fetch')
    environment.trace(
      this.id,
      'fetch',
      request.firstIndex,
      request.lastIndex,
      () => `for ${request.peer}: ${request.firstIndex} to ${request.lastIndex}`,
    )
    const incarnation = this.incarnation
    const read = (): readonly Entry[] => this.disk.read(request.firstIndex, request.lastIndex, request.maxBytes)
    // A slow read may see the log as of its start or as of its end, and the log can change in between.
    const early = this.#random.chance(0.5) ? read() : null
    environment.queue.schedule(this.disk.readDelayUs(), () => {
      if (this.core === null || this.incarnation !== incarnation) return
      const entries = early ?? read()
      this.#enqueue({ type: 'fetched', peer: request.peer, entries })
    })
  }

  #scheduleApply(): void {
    const core = this.core
    if (core === null || this.#applyScheduled || this.appliedIndex >= core.commitIndex) return
    this.#applyScheduled = true
    const incarnation = this.incarnation
    const inMemory = core.entries(this.appliedIndex + 1, core.commitIndex, 1).length > 0
    const delayUs = this.#random.exponential(this.#model.applyDelayUs) + (inMemory ? 0 : this.disk.readDelayUs())
    this.environment.queue.schedule(delayUs, () => {
      if (this.core !== core || this.incarnation !== incarnation) return
      this.#applyScheduled = false
      if (this.paused) return
      this.#applySlice(core)
    })
  }

  #applySlice(core: Consensus): void {
    const environment = this.environment
    const commitIndex = core.commitIndex
    if (this.appliedIndex >= commitIndex) return
    const wanted = this.appliedIndex + 1
    let entries = core.entries(wanted, commitIndex, this.#model.applySliceBytes)
    if (entries.length === 0) entries = this.readToApply(core, wanted, commitIndex, this.#model.applySliceBytes)
    if (entries.length === 0)
      throw new InvariantViolation('R17', `${this.id}: committed entry ${wanted} is neither in memory nor on disk`)
    this.#holding++
    for (const entry of entries) {
      if (entry.index > commitIndex)
        throw new InvariantViolation(
          'R5',
          `${this.id}: entry ${entry.index} was returned for applying, but the commit index is ${commitIndex}`,
        )
      this.stateHash = environment.checker.applied(this.id, entry, this.appliedIndex, this.stateHash)
      this.appliedIndex = entry.index
      environment.applied(this, entry)
      this.#operations.applied(entry)
    }
    environment.trace(this.id, 'apply', this.appliedIndex, this.stateHash, () => `up to ${this.appliedIndex}`)
    this.#compactIfLong(core)
    this.#holding--
    this.#enqueue({ type: 'applied', index: this.appliedIndex })
    this.#scheduleApply()
  }

  #compactIfLong(core: Consensus): void {
    const { compactEntries, compactKeeps } = this.#model
    const flushed = Math.min(this.appliedIndex, this.flushableIndex(core))
    if (compactEntries === 0 || flushed - this.disk.base.index < compactEntries + compactKeeps) return
    this.compact(flushed, compactKeeps)
  }

  /** Flushes the state up to an index, and compacts the log up to that index except for the last `keeps` entries. */
  compact(flushed: number, keeps = 0): void {
    this.#syncedFloor = Math.max(this.#syncedFloor, flushed)
    this.#stateFloor = Math.max(this.#stateFloor, flushed)
    this.environment.reach('compaction')
    this.#writer.compact(flushed - keeps)
    this.#writer.write()
  }

  /** Captures a snapshot for another replica. Returns null if this replica cannot provide one. */
  captureSnapshot(): Snapshot | null {
    const { core, appliedIndex: index, stateHash } = this
    const term = core?.termAt(index)
    const configuration = core?.configurationAt(index)
    // A snapshot that was just installed is not in the core's log yet, which may hold a different entry at its index.
    // The real host has no such window, because it changes the state and the log in one event loop tick.
    if (core !== null && index > core.commitIndex) return null
    // A joining replica that has not learned the group's members yet has no snapshot to provide.
    return index === 0 || term === undefined || configuration === undefined || configuration.voters.length === 0
      ? null
      : { index, term, configuration, stateHash }
  }

  /** Fetches a snapshot from the replica that offered it, or from a random replica that has one. */
  #fetchSnapshot({ from, index }: InstallRequest): void {
    const environment = this.environment
    const source = this.#random.chance(0.7) ? environment.replica(from) : environment.randomReplica(this.#random)
    if (source !== undefined) this.fetchSnapshotFrom(source, index)
  }

  /** Starts to fetch a snapshot, if the source has applied at least `index` and no other fetch is in progress. */
  fetchSnapshotFrom(source: SimulatedReplica, index: number): void {
    if (this.#installing || this.core === null || source === this || source.paused) return
    const environment = this.environment
    const snapshot = source.captureSnapshot()
    if (snapshot === null || snapshot.index < index) return
    this.#installing = true
    environment.trace(
      this.id,
      'snapshot',
      snapshot.index,
      index,
      () => `from ${source.id}, up to ${snapshot.index}@${snapshot.term}`,
    )
    const { incarnation } = this
    const { snapshotUs } = this.#model
    environment.queue.schedule(Math.min(this.#random.exponential(snapshotUs), snapshotUs * 2), () => {
      if (this.core === null || this.incarnation !== incarnation) return
      const end = (): void => {
        this.#installing = false
        this.install(snapshot)
      }
      if (this.paused) this.#whilePaused.push(end)
      else end()
    })
  }

  /** Installs a snapshot, unless this replica has already applied its index. */
  protected install(snapshot: Snapshot): void {
    if (snapshot.index <= this.appliedIndex) {
      this.environment.reach('snapshot-late')
      return
    }
    this.replaceState(snapshot)
  }

  protected replaceState(snapshot: Snapshot): void {
    const { index, term, configuration, stateHash } = snapshot
    const environment = this.environment
    environment.reach('snapshot-installed')
    environment.checker.installed(this.id, snapshot, this.appliedIndex)
    environment.trace(this.id, 'install', index, term, () => `up to ${index}@${term}`)
    this.appliedIndex = index
    this.stateHash = stateHash
    this.#stateFloor = index
    this.#syncedFloor = index
    this.#installed = snapshot
    this.#operations.covered(index)
    this.#maybeCrashSoon('crash-at-install')
    this.#enqueue({ type: 'restored', index, term, configuration })
  }

  /**
   * Reads committed entries from the disk. A write in flight may be about to truncate some of them, so only the entries
   * whose terms match the core's log are returned.
   */
  protected readToApply(core: Consensus, firstIndex: number, lastIndex: number, maxBytes: number): readonly Entry[] {
    const entries = this.disk.read(firstIndex, lastIndex, maxBytes)
    const stale = entries.findIndex(({ index, term }) => core.termAt(index) !== term)
    return stale < 0 ? entries : entries.slice(0, stale)
  }

  /** Sets a timer for the core's next tick. */
  #arm(): void {
    const core = this.core
    if (core === null) return
    const environment = this.environment
    const nextTickMs = core.nextTickMs
    if (nextTickMs === Number.POSITIVE_INFINITY) return
    const atUs = Math.max(environment.queue.nowUs + 1, this.#clock.timeOfUs(nextTickMs))
    if (this.#timerAtUs <= atUs) return
    this.#timerAtUs = atUs
    const incarnation = this.incarnation
    environment.queue.schedule(atUs - environment.queue.nowUs, () => {
      if (this.core !== core || this.incarnation !== incarnation || this.#timerAtUs !== atUs) return
      this.#timerAtUs = Number.POSITIVE_INFINITY
      if (this.paused) return
      if (this.core.nextTickMs > this.#clock.nowMs) this.#arm()
      else this.#cycle()
    })
  }
}
