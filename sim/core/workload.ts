/**
 * The clients of the core simulator. They send numbered commands and reads, to the presumed leader or to any other
 * replica.
 *
 * Invariants:
 * 1. Each command is proposed once. Its first four bytes are its id.
 * 2. Each outcome (acknowledged, refused, lost or unknown) is reported to the client once.
 */
import type { Entry, LeadershipEvidence } from '../../src/raft/types.js'
import { EntryKind } from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import { InvariantViolation } from '../violation.js'
import type { InvariantChecker } from './checks/invariants.js'
import type { EventQueue } from './event-queue.js'
import type { FailedOutcome, ReadOutcome } from './pending-operations.js'
import type { SimulationPlan } from './plan.js'
import type { SimulatedReplica } from './replica.js'

/** Returns the id of the command in an entry, or undefined if the entry holds no command. */
export function commandIdOf(entry: Entry): number | undefined {
  if (entry.kind !== EntryKind.command || entry.data.length < 4) return undefined
  const { data } = entry
  return ((data[0] as number) << 24) | ((data[1] as number) << 16) | ((data[2] as number) << 8) | (data[3] as number)
}

/** Returns a command with this id, padded to `bytes`. */
export function commandOf(commandId: number, bytes: number): Uint8Array {
  const data = new Uint8Array(Math.max(4, bytes)).fill(commandId & 0xff)
  new DataView(data.buffer).setUint32(0, commandId)
  return data
}

export interface WorkloadEnvironment {
  readonly queue: EventQueue
  readonly checker: InvariantChecker
  readonly plan: SimulationPlan
  readonly replicas: readonly SimulatedReplica[]
  stream(name: string): SeededRandom
}

interface ReadOptions extends LeadershipEvidence {
  readonly floor?: number
}

/** The number of operations by outcome. */
export interface WorkloadCounts {
  proposed: number
  acknowledged: number
  refused: number
  lost: number
  unknown: number
  readsAsked: number
  readsConfirmed: number
  readsRefused: number
}

export class Workload {
  readonly counts: WorkloadCounts = {
    proposed: 0,
    acknowledged: 0,
    refused: 0,
    lost: 0,
    unknown: 0,
    readsAsked: 0,
    readsConfirmed: 0,
    readsRefused: 0,
  }
  readonly #environment: WorkloadEnvironment
  readonly #open = new Set<number>()
  /** The commands that were reported to their clients as having no effect. */
  readonly #withoutEffect = new Set<number>()
  readonly #readFloors = new Map<number, number>()
  readonly #assents: SeededRandom
  #nextId = 1
  #stopped = false

  constructor(environment: WorkloadEnvironment) {
    this.#environment = environment
    this.#assents = environment.stream('assents')
    for (let client = 0; client < environment.plan.clients; client++) this.#next(environment.stream(`client/${client}`))
  }

  stop(): void {
    this.#stopped = true
  }

  #next(random: SeededRandom): void {
    const { plan, queue } = this.#environment
    queue.schedule(1 + random.exponential(plan.operationEveryUs * plan.burst), () => {
      if (this.#stopped) return
      for (let count = random.integer(1, plan.burst); count > 0; count--) this.#operate(random)
      this.#next(random)
    })
  }

  #operate(random: SeededRandom): void {
    const { plan } = this.#environment
    const target = this.#target(random)
    if (random.chance(plan.readShare)) this.#read(target, random.chance(plan.leaseShare))
    else this.propose(target, random.integer(4, plan.maxCommandBytes))
  }

  #target(random: SeededRandom): SimulatedReplica {
    const { replicas, plan } = this.#environment
    if (random.chance(plan.toClaimants)) {
      const claimants = replicas.filter(({ core }) => core?.role === 'leader')
      if (claimants.length > 0) return random.pick(claimants)
    }
    const replica = random.pick(replicas)
    // Usually follow this replica's leader hint, which can be wrong for a long time.
    const leader = replica.core?.leader
    if (leader == null || replica.paused || !random.chance(0.8)) return replica
    return replicas.find(({ id }) => id === leader) as SimulatedReplica
  }

  /** Proposes a new command and returns its id. */
  propose(target: SimulatedReplica, bytes: number): number {
    const id = this.#nextId++
    if (!target.up) return id
    this.counts.proposed++
    this.#open.add(id)
    target.propose(id, commandOf(id, bytes))
    return id
  }

  /**
   * Starts a read. Half of the reads that do not use the lease originate at a random replica: they carry that replica's
   * assent (its current term) and reach their target after a delay.
   */
  #read(target: SimulatedReplica, lease: boolean): void {
    const { queue, plan, replicas, checker } = this.#environment
    const origin = lease || this.#assents.chance(0.5) ? undefined : this.#assents.pick(replicas)
    if (origin?.core == null || origin.paused) return this.read(target, { lease })
    const assent = { from: origin.id, term: origin.core.term }
    const floor = checker.maxCommitted
    queue.schedule(1 + this.#assents.exponential(plan.network.delayMeanUs), () => {
      if (!this.#stopped) this.read(target, { assent, floor })
    })
  }

  /** Requests a read. `floor` is the highest committed index when the read began, and defaults to the current one. */
  read(
    target: SimulatedReplica,
    { floor = this.#environment.checker.maxCommitted, ...evidence }: ReadOptions = {},
  ): void {
    if (!target.up) return
    const id = this.#nextId++
    this.counts.readsAsked++
    this.#readFloors.set(id, floor)
    target.read(id, evidence)
  }

  acknowledged(replica: SimulatedReplica, commandId: number, index: number): void {
    this.#close(commandId)
    this.counts.acknowledged++
    this.#environment.checker.acknowledge(replica.id, commandId, index)
  }

  ended(commandId: number, outcome: FailedOutcome): void {
    this.#close(commandId)
    this.counts[outcome]++
    if (outcome !== 'unknown') this.#withoutEffect.add(commandId)
  }

  /**
   * Checks at the end of a run that the shared log holds no command twice, and no command that was reported as having
   * no effect.
   */
  checkFinal(entries: readonly Entry[]): void {
    const seen = new Set<number>()
    for (const entry of entries) {
      const commandId = commandIdOf(entry)
      if (commandId === undefined) continue
      if (this.#withoutEffect.has(commandId))
        throw new InvariantViolation(
          'K4',
          `Command ${commandId} is in the log at index ${entry.index}, but was reported to its client as having no effect`,
        )
      if (seen.has(commandId))
        throw new InvariantViolation(
          'K3',
          `Command ${commandId} is in the log twice, the second time at ${entry.index}`,
        )
      seen.add(commandId)
    }
  }

  #close(commandId: number): void {
    if (!this.#open.delete(commandId)) throw new Error(`Command ${commandId} ended twice, or was never proposed`)
  }

  readEnded(replica: SimulatedReplica, readId: number, outcome: ReadOutcome, index: number): void {
    const floor = this.#readFloors.get(readId)
    if (floor === undefined) throw new Error(`Read ${readId} ended twice, or was never requested`)
    this.#readFloors.delete(readId)
    if (outcome === 'confirmed') {
      this.counts.readsConfirmed++
      this.#environment.checker.readConfirmed(replica.id, index, floor)
    } else if (outcome === 'refused') this.counts.readsRefused++
  }
}
