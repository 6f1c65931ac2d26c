/**
 * Host: drives all replicas of a node in one cycle: drain the cores, send what may leave, write what must be durable,
 * release what waited for it, apply.
 *
 * Invariants:
 * 1. At most one log write is in flight for the whole node, and it holds the work of every group that had some: one
 *    fsync serves all, and completions cannot reorder.
 * 2. A message of `sendAfterPersist` leaves when all persist work drained with it or before it, for its group, is
 *    durable.
 * 3. A failed write is final: every replica stops, nothing more is acknowledged, nothing is retried.
 * 4. No cycle costs anything for groups that had no part in it.
 */

import { storageFailure } from '../base/errors.js'
import { type MemberId, type NodeId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { Timers } from '../base/timers.js'
import type { Message, MessageAfterPersist, Role } from '../raft/types.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { Alarm } from './alarm.js'
import { NextWrite } from './next-write.js'
import type { NodeAddresses } from './node-addresses.js'
import { RaftMail } from './raft-messenger.js'
import type { Replica, ReplicaHost } from './replica.js'
import type { LogStore } from './storage/log/log-store.js'

export interface HostOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly log: LogStore
  readonly addresses: NodeAddresses
  readonly timers: Timers
  /**
   * Storage failed, and the node serves nothing any more; or one replica did, and only its group is not served here.
   */
  readonly onFailure: (error: unknown, replica: Replica | null) => void
  /** Role, term or leader of a replica changed. */
  readonly onStatus: (replica: Replica) => void
}

/** All groups together apply for so long in a cycle. */
const applySliceMs = 4

/** A replica, and what the host knows of its messages and of what it told last. */
interface HostedReplica {
  readonly replica: Replica
  /** Messages that wait for the next write, and for the one in flight. */
  waiting: MessageAfterPersist[]
  released: MessageAfterPersist[]
  /** Sequence of the work that waits for the next write, and of the one in flight; 0 for none. */
  waitingSequence: number
  writingSequence: number
  dirty: boolean
  lastRole: Role
  lastTerm: number
  lastLeader: MemberId | null
}

export class Host implements ReplicaHost {
  readonly #options: HostOptions
  readonly #hosted = new Map<number, HostedReplica>()
  readonly #mail: RaftMail
  /** When the next core is to be ticked. */
  readonly #alarm: Alarm
  readonly #nextWrite = new NextWrite()
  #dirty: HostedReplica[] = []
  #writing: Promise<void> | null = null
  #cycleScheduled = false
  #stopped = false
  #failed = false
  /** Log writes done, for those who count fsyncs. */
  logWrites = 0

  constructor(options: HostOptions) {
    this.#options = options
    const { runtime, messenger, addresses, timers } = options
    this.#mail = new RaftMail({
      ...{ runtime, messenger, addresses, timers },
      replicaOf: (group) => this.replica(group),
      onMessage: (replica, message, nowMs) => this.#deliver(replica, message, nowMs),
      onSilent: (node) => this.peerLost(node),
    })
    this.#alarm = new Alarm(runtime, () => this.#tick())
  }

  add(replica: Replica): void {
    this.#hosted.set(replica.group, {
      ...{ replica, waiting: [], released: [], waitingSequence: 0, writingSequence: 0, dirty: false },
      ...{ lastRole: 'follower', lastTerm: -1, lastLeader: null },
    })
    this.wake(replica)
  }

  /**
   * Takes a replica out for good. When this resolves nothing of it is being written any more, and another one of its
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

  /** The replica's core has work: run a cycle after this turn. */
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
    this.#guard(replica, () => {
      replica.core.step({ type: 'tick', nowMs })
      replica.core.step({ type: 'message', message })
    })
    this.wake(replica)
  }

  /** A node was lost, or is silent: a hint to every group that is led from there, or from here. */
  peerLost(node: NodeId): void {
    if (this.#stopped) return
    const nowMs = this.#options.runtime.nowMs()
    let nextMs = Number.POSITIVE_INFINITY
    for (const { replica } of this.#hosted.values()) {
      const { core } = replica
      if (replica.stopped || core.leader === null || (core.role !== 'leader' && nodeOf(core.leader) !== node)) continue
      const { voters, learners, votersOutgoing } = core.configuration
      const peers =
        core.role === 'leader'
          ? [...voters, ...learners, ...votersOutgoing].filter((peer) => nodeOf(peer) === node)
          : [core.leader]
      this.#guard(replica, () => {
        core.step({ type: 'tick', nowMs })
        for (const peer of peers) core.step({ type: 'unreachable', peer })
      })
      if (core.dirty) this.wake(replica)
      nextMs = Math.min(nextMs, core.nextTickMs)
    }
    this.#alarm.set(nextMs)
  }

  /** A core that throws has found its own invariants broken: its group stops, the others go on. */
  #guard(replica: Replica, run: () => void): void {
    try {
      run()
    } catch (error) {
      this.fail(replica, error)
    }
  }

  /** Stops one group for good. */
  fail(replica: Replica, error: unknown): void {
    if (replica.stopped) return
    replica.stop()
    this.#options.onFailure(error, replica)
  }

  #cycle(): void {
    if (this.#stopped) return
    const dirty = this.#dirty
    this.#dirty = []
    for (const hosted of dirty) {
      hosted.dirty = false
      if (!hosted.replica.stopped) this.#guard(hosted.replica, () => this.#drain(hosted))
    }
    if (this.#writing === null) this.#startWrite()
    const applyUntilMs = this.#options.runtime.nowMs() + applySliceMs
    for (const { replica } of dirty) replica.apply(applyUntilMs)
    this.#mail.flush()
    let nextMs = Number.POSITIVE_INFINITY
    for (const { replica } of dirty) if (!replica.stopped) nextMs = Math.min(nextMs, replica.core.nextTickMs)
    this.#alarm.set(nextMs)
  }

  #drain(hosted: HostedReplica): void {
    const { replica } = hosted
    const output = replica.core.drain()
    for (const message of output.sendNow) this.#mail.send(replica, message)
    if (output.persist !== null) {
      this.#nextWrite.add(replica.group, output.persist)
      // Acknowledgements of entries that are cut before they were written: they would claim what the disk never held.
      if (output.persist.truncateFrom !== null)
        hosted.waiting = hosted.waiting.filter(({ term }) => term === replica.core.term)
      hosted.waitingSequence = output.persist.sequence
    }
    if (output.sendAfterPersist.length > 0) {
      if (hosted.waitingSequence !== 0) hosted.waiting.push(...output.sendAfterPersist)
      else if (hosted.writingSequence !== 0) hosted.released.push(...output.sendAfterPersist)
      else this.#release(replica, output.sendAfterPersist)
    }
    replica.settle(output)
    const { role, term, leader } = replica.core
    if (role === hosted.lastRole && term === hosted.lastTerm && leader === hosted.lastLeader) return
    hosted.lastRole = role
    hosted.lastTerm = term
    hosted.lastLeader = leader
    this.#options.onStatus(replica)
  }

  /** Compacts a replica's log with the next write, if it is time. */
  considerCompaction(replica: Replica): void {
    if (this.#stopped || this.#hosted.get(replica.group)?.replica !== replica) return
    this.#guard(replica, () => {
      const base = replica.planCompaction()
      if (base === null) return
      this.#nextWrite.compact(replica.group, base)
      this.wake(replica)
    })
  }

  #startWrite(): void {
    if (this.#nextWrite.isEmpty) return
    const works = this.#nextWrite.take()
    const written = works.map(({ group }) => this.#hosted.get(group)!)
    for (const hosted of written) {
      hosted.writingSequence = hosted.waitingSequence
      hosted.waitingSequence = 0
      hosted.released.push(...hosted.waiting)
      hosted.waiting = []
    }
    this.logWrites++
    this.#writing = this.#options.log
      .write(works, () => this.#tellProgress(written))
      .then(
        () => {
          this.#writing = null
          // What this wakes is dealt with at once, in the cycle below.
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
          this.#failed = true
          this.#stopped = true
          this.#alarm.stop()
          for (const replica of this.replicas) replica.stop()
          this.#options.onFailure(storageFailure('the log', error), null)
        },
      )
  }

  /** A part of a large write is done: nothing is durable that can be told of yet, but the disk works. */
  #tellProgress(written: readonly HostedReplica[]): void {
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
    const released = hosted.released
    hosted.writingSequence = 0
    hosted.released = []
    this.#guard(replica, () => {
      replica.core.step({ type: 'persisted', sequence })
      if (!replica.stopped) this.#release(replica, released)
    })
    this.considerCompaction(replica)
    this.wake(replica)
  }

  #release(replica: Replica, messages: readonly MessageAfterPersist[]): void {
    for (const message of messages) {
      if (message.to === replica.member) {
        replica.core.step({ type: 'message', message })
        this.wake(replica)
      } else {
        this.#mail.send(replica, message)
      }
    }
  }

  /**
   * Ticks what is due. Only here all groups are looked at: timers were left where they stood when a group's time moved
   * on.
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

  /** Stops all replicas, and writes what they have already put out: their state may be ahead of their log no more. */
  async stop(): Promise<void> {
    this.#stopped = true
    this.#alarm.stop()
    this.#mail.stop()
    for (const replica of this.replicas) replica.stop()
    await this.#writing
    const works = this.#nextWrite.takeWork()
    if (works.length === 0 || this.#failed) return
    await this.#options.log.write(works)
    for (const { group, work } of works) this.replica(group)!.core.step({ type: 'persisted', sequence: work!.sequence })
  }
}
