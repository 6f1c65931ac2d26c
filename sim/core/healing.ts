/**
 * The healing phase at the end of a run. Faults stop, first only for a majority and then for all replicas.
 *
 * It checks liveness (R18):
 * 1. Once a majority is running, mutually connected and healthy, a leader serves within `healElectionTimeouts` election
 *    timeouts and remains leader. The other replicas may be down, paused, partitioned in one direction, or connected to
 *    only a part of the majority. The exception is when entries sent by a leader outside the majority leave no replica
 *    in it able to win an election.
 * 2. Once all replicas are healthy, no joint configuration remains, the logs and states of all members converge, and no
 *    request is left pending.
 * 3. Every acknowledged write is in every log (R8), no command appears twice (K3), and no command that was reported as
 *    refused or lost appears at all (K4).
 */
import type { MemberId } from '../../src/base/node-id.js'
import { hasQuorum, isMember, isVoter } from '../../src/raft/quorum.js'
import type { Configuration } from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import { InvariantViolation } from '../violation.js'
import type { InvariantChecker } from './checks/invariants.js'
import type { EventQueue } from './event-queue.js'
import type { SimulatedNetwork } from './network.js'
import { healthyNetwork, type SimulationPlan } from './plan.js'
import type { SimulatedReplica } from './replica.js'
import { commandIdOf, type Workload } from './workload.js'

/** The number of election timeouts after the last fault within which a leader must serve. */
export const healElectionTimeouts = 20

/** Returns the term and index of the last entry in a replica's log. */
function lastEntryOf({ core, disk }: SimulatedReplica): readonly [number, number] {
  return core === null ? [disk.shape.lastTerm, disk.lastIndex] : [core.termAt(core.lastIndex) ?? 0, core.lastIndex]
}

export interface HealingEnvironment {
  readonly queue: EventQueue
  readonly plan: SimulationPlan
  readonly replicas: readonly SimulatedReplica[]
  readonly network: SimulatedNetwork
  readonly checker: InvariantChecker
  readonly workload: Workload
  stream(name: string): SeededRandom
  runUntil(condition: () => boolean, durationUs: number): boolean
  reach(state: string): void
  trace(id: string, event: string, a: number, b: number, detail: () => string): void
}

export class Healing {
  readonly #environment: HealingEnvironment
  readonly #random: SeededRandom
  readonly #electionTimeoutUs: number

  constructor(environment: HealingEnvironment) {
    this.#environment = environment
    this.#random = environment.stream('healing')
    this.#electionTimeoutUs = environment.plan.host.limits.electionTimeoutMs * 1000
  }

  run(): void {
    const { replicas, checker, workload, trace } = this.#environment
    const size = replicas.length
    const healthy = this.#pickHealthyQuorum()
    this.#healSome(healthy)
    if (healthy.length < size) {
      this.#environment.reach('majority-alone-healed')
      const when = `${healthy.map(({ id }) => id)} became healthy and connected`
      const lastEntries = healthy.map((replica) => lastEntryOf(replica))
      const isServed = this.#checkServes(when, () => this.#isElectionBlocked(healthy, lastEntries)) > 0
      if (isServed) this.#checkLeaderIsStable(when)
      else this.#environment.reach('majority-alone-spoiled')
    }
    trace.call(this.#environment, '-', 'heal', size, size, () => 'all')
    this.#healAll()
    const freshIndex = this.#checkServes('all replicas became healthy and connected')
    this.#converge(freshIndex)
    this.#checkLeaderIsStable('all replicas became healthy and connected')
    checker.checkFinal(
      this.#members().map(({ id }) => id),
      commandIdOf,
    )
    workload.checkFinal(checker.appliedEntries)
  }

  /**
   * Picks random replicas that form a quorum in every configuration that a replica uses or could use after a restart.
   */
  #pickHealthyQuorum(): SimulatedReplica[] {
    const { replicas, checker } = this.#environment
    // Otherwise a paused leader could act on a recent operator request when it resumes.
    for (const replica of replicas) replica.forgetRequests()
    const order = this.#random.shuffle(replicas)
    const all = replicas.flatMap(({ core, disk }) => [core?.configuration, disk.configurations().at(-1)?.configuration])
    all.push(...checker.pendingConfigurations)
    const configurations = all.filter(
      (configuration) => configuration !== undefined && configuration.voters.length > 0,
    ) as Configuration[]
    let count = this.#random.integer(1, replicas.length)
    const isHealthy = (id: MemberId): boolean => order.slice(0, count).some((replica) => replica.id === id)
    const isEnough = (): boolean =>
      configurations.every((configuration) => hasQuorum(configuration, isHealthy)) &&
      this.#canElect(order.slice(0, count))
    while (count < replicas.length && !isEnough()) count++
    return order.slice(0, count)
  }

  /**
   * Returns whether one of these replicas can win an election using only their votes. A quorum alone is not enough: a
   * replica that considers itself a learner does not campaign, but its longer log can block every other candidate.
   */
  #canElect(healthy: readonly SimulatedReplica[]): boolean {
    return healthy.some((candidate) => {
      const configuration = candidate.core?.configuration ?? candidate.disk.configurations().at(-1)?.configuration
      if (configuration === undefined || !isVoter(configuration, candidate.id)) return false
      const [term, index] = lastEntryOf(candidate)
      return hasQuorum(configuration, (id) => {
        const voter = healthy.find((replica) => replica.id === id)
        if (voter === undefined) return false
        const [voterTerm, voterIndex] = lastEntryOf(voter)
        return term > voterTerm || (term === voterTerm && index >= voterIndex)
      })
    })
  }

  /**
   * Returns whether a leader outside the healthy set has left all healthy replicas unable to win an election. This
   * happens when that leader appends entries to a replica that it treats as a learner. The learner does not campaign,
   * and its longer log blocks the candidates whose own configuration requires its vote. Raft promises no progress in
   * this state, which ends when that leader, or a replica that can vote for it, is healthy.
   */
  #isElectionBlocked(
    healthy: readonly SimulatedReplica[],
    lastEntries: readonly (readonly [number, number])[],
  ): boolean {
    if (this.#canElect(healthy)) return false
    return healthy.some((replica, position) => {
      const [term, index] = lastEntryOf(replica)
      const [termBefore, indexBefore] = lastEntries[position] as readonly [number, number]
      const isNew = term !== termBefore || index !== indexBefore
      return isNew && !healthy.some(({ id }) => id === this.#environment.checker.leaderOf(term))
    })
  }

  /** Returns the members according to the leader of the highest term. */
  #members(): SimulatedReplica[] {
    const { replicas } = this.#environment
    let leader: SimulatedReplica | undefined
    for (const replica of replicas) {
      if (replica.core?.role === 'leader' && !replica.paused && replica.core.term > (leader?.core?.term ?? 0))
        leader = replica
    }
    const configuration = leader?.core?.configuration
    return configuration === undefined || configuration.votersOutgoing.length > 0
      ? []
      : replicas.filter(({ id }) => isMember(configuration, id))
  }

  #healSome(healthy: readonly SimulatedReplica[]): void {
    const { replicas, network, plan, trace } = this.#environment
    const random = this.#random
    network.clearFaults(healthyNetwork(plan.host.limits.electionTimeoutMs), this.#electionTimeoutUs)
    for (const replica of replicas) this.#clearFaults(replica)
    trace.call(this.#environment, '-', 'heal', healthy.length, replicas.length, () =>
      healthy.map(({ id }) => id).join(' '),
    )
    for (const replica of replicas) {
      if (healthy.includes(replica)) this.#wake(replica)
      else {
        const roll = random.next()
        if (roll < 0.3) replica.crash()
        else if (roll < 0.4) replica.pause()
        else this.#wake(replica)
        for (const other of replicas) {
          if (other === replica) continue
          if (random.chance(0.5)) network.disconnect(replica.id, other.id)
          if (random.chance(0.5)) network.disconnect(other.id, replica.id)
        }
      }
    }
  }

  #healAll(): void {
    const { replicas, network, plan } = this.#environment
    network.clearFaults(healthyNetwork(plan.host.limits.electionTimeoutMs), this.#electionTimeoutUs)
    for (const replica of replicas) this.#wake(replica)
  }

  #clearFaults(replica: SimulatedReplica): void {
    const { plan } = this.#environment
    const electionTimeoutUs = this.#electionTimeoutUs
    replica.clockRate = 1 + (this.#random.next() * 2 - 1) * Math.min(plan.clockDrift, 0.1)
    replica.disk.clearFaults({
      writeMeanUs: Math.min(plan.disk.writeMeanUs, electionTimeoutUs / 100),
      readMeanUs: Math.min(plan.disk.readMeanUs, 100),
    })
    replica.model = {
      ...plan.host,
      applyDelayUs: Math.min(plan.host.applyDelayUs, 1000),
      snapshotUs: Math.min(plan.host.snapshotUs, electionTimeoutUs / 2),
      crashAtChange: 0,
      crashAtConfiguration: 0,
      crashAtTruncation: 0,
    }
  }

  #wake(replica: SimulatedReplica): void {
    if (!replica.up) replica.start()
    else if (replica.paused) replica.resume(false)
  }

  /**
   * Requires a new write to be acknowledged in time, unless `isExcused` returns true. Returns its index, or 0 if
   * excused.
   */
  #checkServes(when: string, isExcused: () => boolean = () => false): number {
    const { queue, replicas, checker, workload, runUntil } = this.#environment
    const electionTimeoutUs = this.#electionTimeoutUs
    const fresh: number[] = []
    let proposedAtUs = Number.NEGATIVE_INFINITY
    let freshIndex = 0
    const hasLeader = (): boolean => replicas.some(({ core, paused }) => core?.role === 'leader' && !paused)
    const served = (): boolean => {
      for (const command of fresh) freshIndex = Math.max(freshIndex, checker.indexOf(command) ?? 0)
      if (freshIndex > 0) return true
      // Propose repeatedly to every replica that claims to lead, because an earlier proposal may have been lost with
      // its leader.
      if (queue.nowUs - proposedAtUs < electionTimeoutUs / 2) return false
      for (const replica of replicas) {
        if (replica.core?.role !== 'leader' || replica.paused) continue
        proposedAtUs = queue.nowUs
        fresh.push(workload.propose(replica, 8))
      }
      return false
    }
    const startedUs = queue.nowUs
    if (!runUntil.call(this.#environment, hasLeader, electionTimeoutUs * healElectionTimeouts)) {
      if (isExcused()) return 0
      throw new InvariantViolation(
        'R18',
        `There is no leader ${healElectionTimeouts} election timeouts after ${when}: ${this.#describe()}`,
      )
    }
    if (!runUntil.call(this.#environment, served, electionTimeoutUs * healElectionTimeouts + this.#backlogUs())) {
      if (isExcused()) return 0
      throw new InvariantViolation('R18', `No write was acknowledged after ${when}: ${this.#describe()}`)
    }
    const timeouts = (queue.nowUs - startedUs) / electionTimeoutUs
    this.#environment.reach(
      `served-within-${[1, 2, 4, 8, 16].find((limit) => timeouts <= limit) ?? 'more'}-election-timeouts`,
    )
    return freshIndex
  }

  /**
   * Checks that the leader stays the same once it serves and conditions are stable, even if some replicas cannot reach
   * it.
   */
  #checkLeaderIsStable(when: string): void {
    const { runUntil } = this.#environment
    const electionTimeoutUs = this.#electionTimeoutUs
    // A replica with a higher term may not have reached the leader yet.
    runUntil.call(this.#environment, () => false, electionTimeoutUs * 5)
    // An earlier membership change may still remove the leader, once the entries before it are committed (seed
    // 10009400).
    const hasStableLeader = () =>
      this.#environment.replicas.some(
        ({ id, core, paused }) => core?.role === 'leader' && !paused && isStableVoter(core.configuration, id),
      )
    runUntil.call(this.#environment, hasStableLeader, electionTimeoutUs * healElectionTimeouts + this.#backlogUs())
    const before = this.#leader()
    runUntil.call(this.#environment, () => false, electionTimeoutUs * 10)
    const after = this.#leader()
    if (before !== after)
      throw new InvariantViolation(
        'R18',
        `The leader changed from ${before} to ${after} long after ${when}: ${this.#describe()}`,
      )
  }

  #leader(): string {
    let leader = 'nobody'
    let highest = 0
    for (const { id, core, paused } of this.#environment.replicas) {
      if (core?.role !== 'leader' || paused || core.term < highest) continue
      highest = core.term
      leader = `${id} of term ${core.term}`
    }
    return leader
  }

  /**
   * Returns the time allowed for replicating existing entries, which go first and take one round trip each at worst.
   */
  #backlogUs(): number {
    const entries = Math.max(...this.#environment.replicas.map(({ disk }) => disk.lastIndex))
    return (entries * this.#electionTimeoutUs) / 10
  }

  #converge(freshIndex: number): void {
    const { replicas, runUntil } = this.#environment
    const hasConverged = (): boolean => {
      const members = this.#members()
      const first = members[0]
      // A removed replica may never learn the outcome of the entries in its log.
      if (first === undefined || !replicas.every(({ core, unanswered }) => core !== null && unanswered === 0))
        return false
      return members.every(
        ({ core, appliedIndex, disk, waiting }) =>
          core !== null &&
          waiting === 0 &&
          appliedIndex >= freshIndex &&
          appliedIndex === first.appliedIndex &&
          core.lastIndex === appliedIndex &&
          disk.lastIndex === appliedIndex &&
          disk.shape.hashAt(appliedIndex) === first.disk.shape.hashAt(appliedIndex),
      )
    }
    if (
      !runUntil.call(
        this.#environment,
        hasConverged,
        this.#electionTimeoutUs * healElectionTimeouts + this.#backlogUs(),
      )
    ) {
      throw this.#whyNotConverged()
    }
    const [first, ...others] = this.#members() as [SimulatedReplica, ...SimulatedReplica[]]
    for (const { id, stateHash } of others) {
      if (stateHash !== first.stateHash)
        throw new InvariantViolation('R14', `The final state of ${id} differs from that of ${first.id}`)
    }
  }

  #whyNotConverged(): InvariantViolation {
    const { replicas } = this.#environment
    const when = `after the last fault: ${this.#describe()}`
    if (replicas.some(({ core }) => core?.role === 'leader' && core.configuration.votersOutgoing.length > 0))
      return new InvariantViolation('R22', `A joint configuration remains ${when}`)
    if (replicas.some(({ unanswered }) => unanswered > 0))
      return new InvariantViolation('R21', `A request has no response ${when}`)
    return new InvariantViolation('R18', `The replicas did not converge ${when}`)
  }

  #describe(): string {
    return this.#environment.replicas
      .map(({ id, core, paused, appliedIndex, disk, waiting }) =>
        core === null
          ? `${id} down`
          : `${id} ${core.configuration.voters.includes(id) ? '' : 'non-voter '}${paused ? 'paused ' : ''}${core.role} term ${core.term} last ${core.lastIndex} durable ${disk.lastIndex} commit ${core.commitIndex} applied ${appliedIndex} waiting ${waiting}`,
      )
      .join('; ')
  }
}

/** Returns whether the member is a voter and the configuration is not joint. */
function isStableVoter({ voters, votersOutgoing }: Configuration, id: MemberId): boolean {
  return votersOutgoing.length === 0 && voters.includes(id)
}
