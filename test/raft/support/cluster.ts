/**
 * A Raft group built from the simulator's replicas and checker (sim/core), without faults or clients, so that a test
 * can script exactly what happens. When a request method returns, all of its immediate effects have happened.
 */

import type { HostModel } from '../../../sim/core/host-model.js'
import type { ReadOutcome } from '../../../sim/core/pending-operations.js'
import { type SimulationPlan, scriptedPlan } from '../../../sim/core/plan.js'
import { SimulatedReplica } from '../../../sim/core/replica.js'
import { defaultParts, Simulation } from '../../../sim/core/simulation.js'
import type { MemberId } from '../../../src/base/node-id.js'
import { RaftCore } from '../../../src/raft/core.js'
import {
  type Entry,
  EntryKind,
  type HardState,
  type Input,
  type InstallRequest,
  type Message,
  type RaftOptions,
} from '../../../src/raft/types.js'

export interface ClusterOptions {
  readonly voters: number
  readonly learners?: number
  /** The number of replicas that do not know any members yet. */
  readonly joiners?: number
  readonly seed?: number
  readonly raft?: Partial<HostModel['limits']>
  readonly host?: Partial<HostModel>
  readonly plan?: Partial<SimulationPlan>
  /** The state on each replica's disk before it starts. */
  readonly initial?: Record<MemberId, { hardState: HardState; entries: readonly Entry[] }>
}

/** A core that also checks internal invariants, which a host cannot observe. */
class CheckedCore extends RaftCore {
  override step(input: Input): void {
    super.step(input)
    if (input.type === 'tick' && this.nextTickMs <= input.nowMs)
      throw new Error('The core requests the same tick again')
    if (this.role !== 'leader' && this.uncommittedBytes !== 0) throw new Error('A non-leader has uncommitted bytes')
    for (const { matchIndex, nextIndex } of this.progress())
      if (matchIndex >= nextIndex) throw new Error(`match ${matchIndex} >= next ${nextIndex}`)
  }
}

class Member extends SimulatedReplica {
  /** Valid only while the replica is up. */
  declare core: RaftCore

  /** The entries in its log on disk. */
  get log(): readonly Entry[] {
    return this.disk.read(this.disk.base.index + 1, this.disk.lastIndex, Number.POSITIVE_INFINITY)
  }

  /** The commands that it has applied. The checker verifies that all replicas applied the same ones. */
  get commands(): string[] {
    const applied = this.environment.checker.appliedEntries.filter(({ index }) => index <= this.appliedIndex)
    return applied.filter(({ kind }) => kind === EntryKind.command).map(({ data }) => Buffer.from(data).toString())
  }

  /** Immediately installs a snapshot of another replica's applied state. */
  installFrom(source: Member): void {
    this.install(source.captureSnapshot()!)
  }
}

export class Cluster extends Simulation {
  declare readonly replicas: Member[]
  readonly random = this.stream('script').next
  /** Every message sent so far, in order, including those that the network then dropped. */
  sent: Message[] = []
  /** Returns false to drop a message. */
  filter: (message: Message) => boolean = () => true
  /** The result of each request: the index of a proposal or read, `done`, or the reason for its rejection. */
  readonly results = new Map<number, number | string>()
  /** The snapshots that the cores have requested. */
  installs: InstallRequest[] = []
  readonly #readFloors = new Map<number, number>()
  #requests = 0

  constructor({ voters, learners = 0, joiners = 0, seed = 1, initial = {}, ...options }: ClusterOptions) {
    const plan = scriptedPlan(seed, voters, learners + joiners)
    const host = { ...plan.host, ...options.host, limits: { ...plan.host.limits, ...options.raft } }
    const ids = Array.from({ length: voters + learners }, (_, position) => `n${position + 1}`)
    const members = { voters: ids.slice(0, voters), learners: ids.slice(voters), votersOutgoing: [] }
    super({
      seed,
      plan: { ...plan, host, ...options.plan },
      parts: {
        ...defaultParts,
        createDisk: (id, queue, random, model, observer, noMembers) =>
          defaultParts.createDisk(id, queue, random, model, observer, ids.includes(id) ? members : noMembers),
        createReplica: (...parts) => new Member(...parts),
      },
    })
    for (const [id, state] of Object.entries(initial))
      this.get(id).disk.write([{ sequence: 0, reset: null, truncateFrom: null, ...state }], () => {})
    this.advance(0)
    for (const replica of this.replicas) replica.start()
  }

  get(id: MemberId): Member {
    return this.replica(id) as Member
  }

  core(id: MemberId): RaftCore {
    return this.get(id).core
  }

  get up(): Member[] {
    return this.replicas.filter(({ up }) => up)
  }

  /** The leader of the latest term, if there is one. */
  get leader(): Member | undefined {
    return this.up.filter(({ core }) => core.role === 'leader').sort((a, b) => b.core.term - a.core.term)[0]
  }

  override createCore(options: RaftOptions): RaftCore {
    const core = new CheckedCore(options)
    core.drain = () => {
      const output = RaftCore.prototype.drain.call(core)
      for (const { id, index } of [...output.accepted, ...output.reads]) this.results.set(id, index)
      for (const { id } of [...output.configured, ...output.transferred]) this.results.set(id, 'done')
      for (const { id, reason } of output.rejected) this.results.set(id, reason)
      if (output.install !== null) this.installs.push(output.install)
      return output
    }
    return core
  }

  override transmit(message: Message): void {
    this.sent.push(message)
    if (this.filter(message)) super.transmit(message)
  }

  override proposalEnded(): void {}

  override acknowledged({ id }: Member, request: number, index: number): void {
    this.checker.acknowledge(id, request, index)
  }

  override readEnded({ id }: Member, request: number, outcome: ReadOutcome, index: number): void {
    if (outcome === 'confirmed') this.checker.readConfirmed(id, index, this.#readFloors.get(request)!)
  }

  #submit(send: (request: number) => void): number {
    const request = ++this.#requests
    send(request)
    this.advance(0)
    return request
  }

  propose(id: MemberId, command: string): number {
    return this.#submit((request) => this.get(id).propose(request, new TextEncoder().encode(command)))
  }

  read(id: MemberId, lease = false): number {
    this.#readFloors.set(this.#requests + 1, this.checker.maxCommitted)
    return this.#submit((request) => this.get(id).read(request, { lease }))
  }

  configure(id: MemberId, voters: readonly MemberId[], learners: readonly MemberId[] = []): number {
    return this.#submit((request) => this.get(id).request({ type: 'configure', id: request, voters, learners }))
  }

  transfer(id: MemberId, to: MemberId | null): number {
    return this.#submit((request) => this.get(id).request({ type: 'transfer', id: request, to }))
  }

  advance(durationMs: number): void {
    this.queue.runFor(durationMs * 1000)
  }

  /** Moves time forward until a condition holds; fails after `limitMs` of simulated time. */
  until(condition: () => boolean, description: string, limitMs = 5000): void {
    if (!this.runUntil(condition, limitMs * 1000)) {
      const states = this.up.map(({ core }) => JSON.stringify(core.status()))
      throw new Error(`Timed out after ${limitMs} simulated ms waiting for: ${description}\n${states.join('\n')}`)
    }
    this.advance(0)
  }

  /**
   * Waits for a leader that has committed an entry in its term. If `id` is given, the requests of all other replicas
   * are dropped until that replica has won.
   */
  elect(id?: MemberId): Member {
    const { filter } = this
    if (id !== undefined)
      this.filter = (message) => (message.from === id || message.type.endsWith('-reply')) && filter(message)
    this.until(() => this.leader !== undefined && this.leader.id === (id ?? this.leader.id), `${id ?? 'anyone'} leads`)
    this.filter = filter
    const leader = this.leader!
    this.until(() => leader.core.commitIndex === leader.core.lastIndex, 'the leader commits in its term')
    return leader
  }

  isolate(...ids: MemberId[]): void {
    this.filter = ({ from, to }) => !ids.includes(from) && !ids.includes(to)
  }

  /** Drops every message between different sides. */
  partition(...sides: MemberId[][]): void {
    this.filter = ({ from, to }) => sides.some((side) => side.includes(from) && side.includes(to))
  }

  heal(): void {
    this.filter = () => true
  }
}
