/**
 * Host drives all replicas of a node in one cycle: it drains the cores, sends the messages that may leave immediately,
 * writes what must be durable, releases the messages that waited for that write, and applies committed entries.
 *
 * Invariants:
 * 1. At most one log write is in flight for the whole node, and it contains the pending work of every group. One fsync
 *    serves all groups, and completions cannot be reordered.
 * 2. A `sendAfterPersist` message is sent only when all of its group's persist work that was drained with it or before
 *    it is durable.
 * 3. A failed write is final: every replica stops, nothing more is acknowledged, and nothing is retried. So is an
 *    invariant that the log finds violated, because all groups share its frames and files.
 * 4. A cycle spends no time on groups that have no work in it.
 * 5. Work for which the disk has no space waits (log-gate.ts). To the cores, that is a write that takes long.
 */

import { storageFailure } from '../base/errors.js'
import { Histogram } from '../base/histogram.js'
import { type MemberId, type NodeId, nodeOf } from '../base/node-id.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import type { Timers } from '../base/timers.js'
import { explainViolation, InvariantError, invariant } from '../raft/invariant.js'
import type { AppendRequest, Message, MessageAfterPersist, Role } from '../raft/types.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { LargeWrites } from './large-writes.js'
import { LogActivity } from './log-activity.js'
import { LogGate } from './log-gate.js'
import { bytesOf, NextWrite } from './next-write.js'
import type { NodeAddresses } from './node-addresses.js'
import type { BundleStamps } from './old-copies/stamps.js'
import { RaftMessenger } from './raft-messenger.js'
import type { Replica, ReplicaHost } from './replica.js'
import { lastBytes, type SpaceKeeper } from './space/space-keeper.js'
import type { LogStore } from './storage/log/log-store.js'

export interface HostOptions {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly log: LogStore
  readonly directory?: { readonly space?: SpaceKeeper | undefined }
  readonly addresses: NodeAddresses
  readonly timers: Timers
  readonly stamps: BundleStamps
  /**
   * Called when storage fails and the node stops serving (`replica` is null), or when one replica fails and only its
   * group is no longer served here.
   */
  readonly onFailure: (error: unknown, replica: Replica | null) => void
  /** Called when a replica's role, term or leader changes. */
  readonly onStatus: (replica: Replica) => void
}

/** The time that all groups together may spend on applying entries in one cycle. */
const applySliceMs = 4
/** The interval at which the logs are fitted to the free space and to their states. */
const trimIntervalMs = 1000

/** A replica with its held messages and the status that was last reported for it. */
interface HostedReplica {
  readonly replica: Replica
  /** The messages that wait for the next write (`waiting`) and for the write in flight (`releasedByWrite`). */
  waiting: MessageAfterPersist[]
  releasedByWrite: MessageAfterPersist[]
  /** The sequence numbers of the persist work in the next write and in the write in flight; 0 if there is none. */
  waitingSequence: number
  writingSequence: number
  dirty: boolean
  lastRole: Role
  lastTerm: number
  lastLeader: MemberId | null
  /** The last term in which the replica knew a leader, and the number of such terms. */
  electedTerm: number
  elections: number
}

export class Host implements ReplicaHost {
  readonly #options: HostOptions
  readonly #hosted = new Map<number, HostedReplica>()
  readonly #raftMessenger: RaftMessenger
  /** Fires when the next core is due for a tick. */
  readonly #alarm: Alarm
  readonly #nextWrite = new NextWrite()
  readonly #space: SpaceKeeper | undefined
  readonly #gate: LogGate | undefined
  readonly #activity = new LogActivity()
  #cancelTrim: Cancel | undefined
  #dirty: HostedReplica[] = []
  /** The size of the proposals that no cycle has drained yet. */
  #proposedBytes = 0
  #writing: Promise<void> | null = null
  #cycleScheduled = false
  /** Whether a leader has sent new entries in the current cycle. */
  #hasDrainedAppends = false
  #stopped = false
  #failed = false
  /** The number of log writes started, for counting fsyncs. */
  logWrites = 0
  /** How long the log writes took to become durable. */
  readonly logWriteDurations = new Histogram()
  readonly largeWrites = new LargeWrites()
  /** Returns the free disk space that another node has reported. The cluster layer replaces it. */
  freeBytesOn: (node: NodeId) => number = () => Number.POSITIVE_INFINITY

  constructor(options: HostOptions) {
    this.#options = options
    this.#raftMessenger = new RaftMessenger({
      ...options,
      replicaOf: (group) => this.replica(group),
      onMessage: (replica, message, nowMs) => this.#deliver(replica, message, nowMs),
      onSilent: (node) => this.peerLost(node),
    })
    this.#alarm = new Alarm(options.runtime, () => this.#tick())
    this.#space = options.directory?.space
    this.#gate = this.#space && new LogGate(this.#space, () => this.#cycle())
  }

  add(replica: Replica): void {
    invariant(!this.#hosted.has(replica.group), 'A group must have only one replica on a node')
    this.#hosted.set(replica.group, {
      replica,
      waiting: [],
      releasedByWrite: [],
      waitingSequence: 0,
      writingSequence: 0,
      dirty: false,
      lastRole: 'follower',
      lastTerm: -1,
      lastLeader: null,
      electedTerm: -1,
      elections: 0,
    })
    if (this.#space !== undefined && this.#cancelTrim === undefined) this.#scheduleTrim()
    this.wake(replica)
  }

  /**
   * Removes a replica permanently. Once this resolves, none of its writes is in flight, and another replica of its
   * group may be added.
   */
  async remove(replica: Replica): Promise<void> {
    replica.stop()
    if (this.#hosted.get(replica.group)?.replica !== replica) return
    this.#hosted.delete(replica.group)
    this.#nextWrite.forget(replica.group)
    await this.#writing
  }

  replica(group: number): Replica | undefined {
    return this.#hosted.get(group)?.replica
  }

  get replicas(): Replica[] {
    return Array.from(this.#hosted.values(), ({ replica }) => replica)
  }

  /** Whether this member holds back writes until its disk has space for them. */
  get isOutOfSpace(): boolean {
    return this.#space?.isOutOfSpace ?? false
  }

  /** Unlike `isOutOfSpace`, this is false if only a Raft snapshot does not fit. */
  get awaitsSpace(): boolean {
    return (
      this.#space !== undefined &&
      (this.#space.hasWaitingWrites || (this.#gate!.isRefusing && !this.#nextWrite.isEmpty))
    )
  }

  /**
   * Whether a node's disk is too full to count on it in an election, so that this one should go on leading. Once this
   * one refuses proposals, any node that can still write is the better leader.
   */
  isTooFull(node: NodeId): boolean {
    return this.freeBytesOn(node) < (this.#isBacklogged() ? lastBytes : (this.#space?.floorBytes ?? 0))
  }

  #isBacklogged(): boolean {
    return this.#gate?.isBacklogged(this.#nextWrite.bytes + this.#proposedBytes) ?? false
  }

  /** Refuses a proposal while the log is too far behind, unless it fits into the group's allowance for the term. */
  admitProposal({ group, term }: Replica, bytes: number): boolean {
    if (this.#isBacklogged() && !this.#fitsTerm(group, term, this.#proposedBytes + bytes)) return false
    this.#proposedBytes += bytes
    return true
  }

  #fitsTerm(group: number, term: number, bytes: number): boolean {
    return this.#gate!.fitsTerm(group, term, this.#nextWrite.bytesOf(group) + bytes)
  }

  get isSpaceLow(): boolean {
    return this.#space?.volume.isBelowReserve ?? false
  }

  /** It visits every group, so it counts nothing while flushes keep up and the reserve covers them (invariant 4). */
  #unflushedBytes(): number {
    if (!this.isSpaceLow && !this.#space?.hasWaitingWrites) return 0
    return this.replicas.reduce((sum, replica) => sum + replica.unflushedBytes, 0)
  }

  get freeBytesPerGroup(): number {
    return (this.#space?.volume.freeBytes ?? Number.POSITIVE_INFINITY) / Math.max(1, this.#hosted.size)
  }

  /** The number of terms in which the group's replica has known a leader. */
  electionsOf(group: number): number {
    return this.#hosted.get(group)?.elections ?? 0
  }

  /** Whether a node has stopped sending keepalives. */
  isSilent(node: NodeId): boolean {
    return this.#raftMessenger.isSilent(node)
  }

  /** Sends a node this node's stamps, and asks for its own. */
  requestStamps(node: NodeId): void {
    this.#raftMessenger.sendStamps(node, true)
  }

  /** Schedules a cycle after the current event loop tick, because the replica's core has work. */
  wake(replica: Replica): void {
    const hosted = this.#hosted.get(replica.group)
    if (hosted === undefined || this.#stopped) return
    if (!hosted.dirty) {
      hosted.dirty = true
      this.#dirty.push(hosted)
    }
    if (this.#cycleScheduled) return
    this.#cycleScheduled = true
    this.#options.runtime.defer(() => {
      this.#cycleScheduled = false
      this.#cycle()
    })
  }

  #deliver(replica: Replica, message: Message, nowMs: number): void {
    if (message.type === 'append-request' && !this.#hasRoomFor(replica.group, message)) return
    this.#guard(replica, () => {
      replica.core.step({ type: 'tick', nowMs })
      replica.core.step({ type: 'message', message })
    })
    const { core } = replica
    // A reply that comes after those of a majority leaves a leader nothing to do.
    if (replica.isLeader && !core.dirty && core.commitIndex === replica.appliedIndex) this.#alarm.set(core.nextTickMs)
    else this.wake(replica)
  }

  #hasRoomFor(group: number, { term, entries }: AppendRequest): boolean {
    if (this.#gate === undefined || this.#gate.accepts(this.#nextWrite.bytes)) return true
    return this.#fitsTerm(group, term, bytesOf(entries))
  }

  /**
   * Reports that a node is disconnected or silent. This is a hint to every group whose leader is that node or this one.
   * `isDown` means that its process is not running.
   */
  peerLost(node: NodeId, isDown = false): void {
    if (this.#stopped) return
    const nowMs = this.#options.runtime.nowMs()
    let nextMs = Number.POSITIVE_INFINITY
    let isFollowingNode = false
    for (const { replica } of this.#hosted.values()) {
      const { core } = replica
      if (replica.stopped || core.leader === null || (core.role !== 'leader' && nodeOf(core.leader) !== node)) continue
      isFollowingNode ||= core.role !== 'leader'
      const { voters, learners, votersOutgoing } = core.configuration
      const peers =
        core.role === 'leader'
          ? [...voters, ...learners, ...votersOutgoing].filter((peer) => nodeOf(peer) === node)
          : [core.leader]
      this.#guard(replica, () => {
        core.step({ type: 'tick', nowMs })
        for (const peer of peers) core.step({ type: 'unreachable', peer, isDown })
      })
      if (core.dirty) this.wake(replica)
      nextMs = Math.min(nextMs, core.nextTickMs)
    }
    this.#alarm.set(nextMs)
    if (isFollowingNode && !isDown) this.#raftMessenger.probe(node)
  }

  /**
   * Runs a step of a core. A core that throws has detected a broken invariant, so its group stops; the others continue.
   */
  #guard(replica: Replica, run: () => void): void {
    try {
      run()
    } catch (error) {
      this.fail(replica, error)
    }
  }

  /** Stops one replica permanently and reports the error. */
  fail(replica: Replica, error: unknown): void {
    if (replica.stopped) return
    const isViolation = error instanceof InvariantError
    if (isViolation) replica.discardChanges()
    replica.stop()
    if (this.#space?.isAbandoned(error)) return
    const failure = isViolation ? explainViolation(error, `The replica of group ${replica.group}`) : error
    this.#options.onFailure(failure, replica)
  }

  #cycle(): void {
    if (this.#stopped) return
    const dirty = this.#dirty
    this.#dirty = []
    this.#proposedBytes = 0
    for (const hosted of dirty) {
      hosted.dirty = false
      if (!hosted.replica.stopped) this.#guard(hosted.replica, () => this.#drain(hosted))
    }
    // A commit waits for the followers' writes, which can start only after these messages have arrived.
    if (this.#hasDrainedAppends) this.#raftMessenger.flush()
    this.#hasDrainedAppends = false
    if (this.#writing === null) this.#startWrite()
    const applyUntilMs = this.#options.runtime.nowMs() + applySliceMs
    for (const { replica } of dirty) replica.apply(applyUntilMs)
    this.#raftMessenger.flush()
    let nextMs = Number.POSITIVE_INFINITY
    for (const { replica } of dirty) if (!replica.stopped) nextMs = Math.min(nextMs, replica.core.nextTickMs)
    this.#alarm.set(nextMs)
  }

  #drain(hosted: HostedReplica): void {
    const { replica } = hosted
    const output = replica.core.drain()
    for (const message of output.sendNow) this.#raftMessenger.send(replica, message)
    if (output.persist !== null) {
      this.#hasDrainedAppends ||= replica.isLeader
      replica.assertWritable(output.persist)
      this.#nextWrite.add(replica.group, output.persist)
      // Drop acknowledgements of entries that were truncated before being written: they would cover entries that were
      // never on disk.
      if (output.persist.truncateFrom !== null)
        hosted.waiting = hosted.waiting.filter(({ term }) => term === replica.core.term)
      hosted.waitingSequence = output.persist.sequence
    }
    if (output.sendAfterPersist.length > 0) {
      if (hosted.waitingSequence !== 0) hosted.waiting.push(...output.sendAfterPersist)
      else if (hosted.writingSequence !== 0) hosted.releasedByWrite.push(...output.sendAfterPersist)
      else this.#release(replica, output.sendAfterPersist)
    }
    replica.settle(output)
    const { role, term, leader } = replica.core
    if (role === hosted.lastRole && term === hosted.lastTerm && leader === hosted.lastLeader) return
    hosted.lastRole = role
    hosted.lastTerm = term
    hosted.lastLeader = leader
    if (leader !== null && term !== hosted.electedTerm) {
      hosted.electedTerm = term
      hosted.elections++
    }
    this.#options.onStatus(replica)
  }

  /** Adds a compaction of the replica's log to the next write, if one is due. */
  considerCompaction(replica: Replica): void {
    if (this.#stopped || this.#hosted.get(replica.group)?.replica !== replica) return
    this.#guard(replica, () => {
      const base = replica.planCompaction()
      if (base === null) return
      this.#nextWrite.compact(replica.group, base)
      this.wake(replica)
    })
  }

  #scheduleTrim(): void {
    this.#cancelTrim = this.#options.runtime.schedule(trimIntervalMs, () => {
      if (this.#stopped) return
      for (const replica of this.replicas) {
        this.#guard(replica, () => replica.reviewLogSize(() => this.#activity.onShrunk()))
        // Deletions free space only once they are in the database.
        if (this.isSpaceLow) replica.flushSoon()
        this.considerCompaction(replica)
      }
      try {
        this.#options.log.tidy(this.#activity.isQuietAfterSecond(this.isSpaceLow))
      } catch (error) {
        return this.#failLog(error)
      }
      this.#scheduleTrim()
    })
  }

  #startWrite(): void {
    if (this.#nextWrite.isEmpty) return
    const isAdmitted = this.#gate?.admits(this.#nextWrite.bytes, this.#unflushedBytes()) ?? true
    const bytes = isAdmitted ? this.#nextWrite.bytes : 0
    this.#activity.onWrite(bytes)
    // Compactions free space, so they never wait for it.
    const works = isAdmitted
      ? this.#nextWrite.take()
      : this.#nextWrite.takeSome((group, size) => this.#gate!.admitsAlone(group, this.replica(group)!.term, size))
    if (works.length === 0) return
    const written = works.map(({ group }) => this.#hosted.get(group)!)
    for (let at = 0; at < works.length; at++) {
      if (works[at]!.work === null) continue
      const hosted = written[at]!
      hosted.writingSequence = hosted.waitingSequence
      hosted.waitingSequence = 0
      hosted.releasedByWrite.push(...hosted.waiting)
      hosted.waiting = []
    }
    const { runtime } = this.#options
    const startedMs = runtime.nowMs()
    this.logWrites++
    const onWritten = this.largeWrites.start(bytes, startedMs, this.#options.timers.electionTimeoutMs)
    this.#writing = this.#options.log
      .write(works, () => this.#reportWriteProgress(written))
      .then(
        () => {
          this.#writing = null
          onWritten?.(runtime.nowMs())
          this.logWriteDurations.record(runtime.nowMs() - startedMs)
          // Replicas that are woken here are handled by the cycle below, so no further cycle is scheduled.
          const isScheduled = this.#cycleScheduled
          this.#cycleScheduled = true
          for (const [at, { compactTo }] of works.entries())
            if (compactTo !== undefined) this.#finishCompaction(written[at]!.replica, compactTo.index)
          for (const hosted of written) this.#finishWrite(hosted)
          this.#cycleScheduled = isScheduled
          this.#cycle()
        },
        (error: unknown) => {
          this.#writing = null
          this.#failLog(error)
        },
      )
  }

  /** Stops all replicas permanently and reports the error. */
  #failLog(error: unknown): void {
    this.#failed = true
    this.#stopped = true
    this.#alarm.stop()
    const isViolation = error instanceof InvariantError
    for (const replica of this.replicas) {
      if (isViolation) replica.discardChanges()
      replica.stop()
    }
    if (this.#space?.isAbandoned(error)) return
    const failure = isViolation ? explainViolation(error, "This node's Raft log") : storageFailure('The log', error)
    this.#options.onFailure(failure, null)
  }

  /**
   * Called when part of a large write is done. Nothing can be reported as durable yet, but the cores learn that the
   * disk is making progress.
   */
  #reportWriteProgress(written: readonly HostedReplica[]): void {
    for (const { replica } of written)
      if (!replica.stopped) this.#guard(replica, () => replica.core.step({ type: 'persisted', sequence: 0 }))
  }

  #finishCompaction(replica: Replica, index: number): void {
    if (replica.stopped) return
    this.#guard(replica, () => replica.core.step({ type: 'compacted', index }))
    this.wake(replica)
  }

  #finishWrite(hosted: HostedReplica): void {
    if (hosted.writingSequence === 0) return
    const { replica } = hosted
    const sequence = hosted.writingSequence
    const released = hosted.releasedByWrite
    hosted.writingSequence = 0
    hosted.releasedByWrite = []
    this.#guard(replica, () => {
      replica.core.step({ type: 'persisted', sequence })
      if (!replica.stopped) this.#release(replica, released)
    })
    this.considerCompaction(replica)
    this.wake(replica)
  }

  #release(replica: Replica, messages: readonly MessageAfterPersist[]): void {
    for (const message of messages) {
      replica.assertSendable(message)
      if (message.to === replica.member) {
        replica.core.step({ type: 'message', message })
        this.wake(replica)
      } else {
        this.#raftMessenger.send(replica, message)
      }
    }
  }

  /**
   * Ticks the cores that are due. The alarm is not postponed when a group's deadline moves later, so this method must
   * visit every group to find the next deadline.
   */
  #tick(): void {
    const nowMs = this.#options.runtime.nowMs()
    let nextMs = Number.POSITIVE_INFINITY
    for (const { replica } of this.#hosted.values()) {
      if (replica.stopped) continue
      if (replica.core.nextTickMs <= nowMs) {
        this.#guard(replica, () => replica.core.step({ type: 'tick', nowMs }))
        this.wake(replica)
      } else {
        nextMs = Math.min(nextMs, replica.core.nextTickMs)
      }
    }
    this.#alarm.set(nextMs)
  }

  /** Stops all replicas and timers, without waiting for the disk. */
  halt(): void {
    this.#stopped = true
    this.#alarm.stop()
    this.#cancelTrim?.()
    this.#gate?.stop()
    this.#raftMessenger.stop()
    for (const replica of this.replicas) replica.stop()
  }

  /**
   * Stops all replicas and writes the persist work that they have already produced, so that no state is ahead of its
   * log.
   */
  async stop(): Promise<void> {
    this.halt()
    await this.#writing
    // None of this work was acknowledged, so leaving it unwritten is like a crash.
    if (this.#space?.hasRoom(this.#space.floorBytes + this.#nextWrite.bytes) === false) return
    const works = this.#nextWrite.takeWork()
    if (works.length === 0 || this.#failed) return
    await this.#options.log.write(works)
    for (const { group, work } of works) this.replica(group)!.core.step({ type: 'persisted', sequence: work!.sequence })
  }
}

/** Alarm serves many deadlines with one timer. It fires at the earliest time that was set since it last fired. */
class Alarm {
  readonly #runtime: Runtime
  readonly #onDue: () => void
  #cancel: Cancel | null = null
  #dueMs = Number.POSITIVE_INFINITY
  #stopped = false

  constructor(runtime: Runtime, onDue: () => void) {
    this.#runtime = runtime
    this.#onDue = onDue
  }

  /** Ensures that the alarm fires no later than `timeMs`. */
  set(timeMs: number): void {
    if (this.#stopped || timeMs >= this.#dueMs) return
    this.#cancel?.()
    this.#dueMs = timeMs
    // Defer once more: after an event loop stall, timers fire before the sockets are read, and the unread messages may
    // come from a leader that is still alive.
    const onTimer = () => this.#runtime.defer(() => this.#fire())
    this.#cancel = this.#runtime.schedule(Math.max(0, timeMs - this.#runtime.nowMs()), onTimer)
  }

  #fire(): void {
    this.#cancel = null
    this.#dueMs = Number.POSITIVE_INFINITY
    if (!this.#stopped) this.#onDue()
  }

  stop(): void {
    this.#stopped = true
    this.#cancel?.()
  }
}
