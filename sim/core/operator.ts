/**
 * The simulated operator. At random times, regardless of active faults, it requests membership changes and leadership
 * transfers from a replica that claims to lead.
 *
 * Invariants:
 * 1. Every requested configuration has a voter. There is no other restriction, so a request may remove the only
 *    replicas that are currently healthy.
 * 2. The operator sends no requests after `stop`.
 */
import type { MemberId } from '../../src/base/node-id.js'
import type { Configuration } from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import type { EventQueue } from './event-queue.js'
import type { SimulatedNetwork } from './network.js'
import type { SimulationPlan } from './plan.js'
import type { SimulatedReplica } from './replica.js'

export interface OperatorEnvironment {
  readonly queue: EventQueue
  readonly plan: SimulationPlan
  readonly replicas: readonly SimulatedReplica[]
  stream(name: string): SeededRandom
  count(fault: string): void
  readonly network: SimulatedNetwork
  trace(id: MemberId, event: string, a: number, b: number, detail: () => string): void
}

/** Keeps the ids of operator requests distinct from those of commands and reads. */
const firstRequestId = 1_000_000_000

type MemberRole = 'voter' | 'learner' | 'nowhere'

export class Operator {
  readonly #environment: OperatorEnvironment
  readonly #random: SeededRandom
  #nextId = firstRequestId
  #stopped = false

  constructor(environment: OperatorEnvironment) {
    this.#environment = environment
    this.#random = environment.stream('operator')
    const { membershipEveryUs, transferEveryUs } = environment.plan
    if (membershipEveryUs > 0) this.#every(membershipEveryUs, (leader) => this.#configure(leader))
    if (transferEveryUs > 0) this.#every(transferEveryUs, (leader) => this.#transfer(leader))
  }

  stop(): void {
    this.#stopped = true
  }

  #every(meanUs: number, sendRequest: (leader: SimulatedReplica) => void): void {
    this.#environment.queue.schedule(1 + this.#random.exponential(meanUs), () => {
      if (this.#stopped) return
      const claimants = this.#environment.replicas.filter(({ core }) => core?.role === 'leader')
      if (claimants.length > 0) sendRequest(this.#random.pick(claimants))
      this.#every(meanUs, sendRequest)
    })
  }

  #configure(leader: SimulatedReplica): void {
    const target = this.#target((leader.core as NonNullable<typeof leader.core>).configuration)
    const id = this.#nextId++
    this.#environment.count('configure')
    this.#environment.trace(
      leader.id,
      'configure',
      id,
      target.voters.length,
      () => `voters ${target.voters} learners ${target.learners}`,
    )
    leader.request({ type: 'configure', id, ...target })
  }

  /** Picks a target configuration, by changing the role of one replica or by choosing all roles at random. */
  #target(current: Configuration): { voters: MemberId[]; learners: MemberId[] } {
    const random = this.#random
    const ids = this.#environment.replicas.map(({ id }) => id)
    const roles = new Map<MemberId, MemberRole>()
    for (const id of ids)
      roles.set(id, current.voters.includes(id) ? 'voter' : current.learners.includes(id) ? 'learner' : 'nowhere')
    if (random.chance(0.6)) roles.set(random.pick(ids), random.pick(['voter', 'voter', 'learner', 'nowhere'] as const))
    else for (const id of ids) roles.set(id, random.pick(['voter', 'voter', 'voter', 'learner', 'nowhere'] as const))
    const voters = ids.filter((id) => roles.get(id) === 'voter')
    if (voters.length === 0) {
      const chosen = random.pick(ids)
      roles.set(chosen, 'voter')
      voters.push(chosen)
    }
    return { voters, learners: ids.filter((id) => roles.get(id) === 'learner') }
  }

  #transfer(leader: SimulatedReplica): void {
    const id = this.#nextId++
    const to = this.#random.chance(0.3) ? null : this.#random.pick(this.#environment.replicas).id
    this.#environment.count('transfer')
    this.#environment.trace(leader.id, 'transfer', id, 0, () => `to ${to ?? 'whom it likes'}`)
    leader.request({ type: 'transfer', id, to })
    if (to !== null && to !== leader.id && this.#random.chance(0.3)) this.#demoteSoon(leader, to)
  }

  /**
   * Delays the `timeout-now` message until the leader has abandoned the transfer, and possibly until the target has
   * been demoted to a learner.
   */
  #demoteSoon(leader: SimulatedReplica, to: MemberId): void {
    const { queue, network, plan } = this.#environment
    const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
    this.#environment.count('late-handover')
    network.delay(
      leader.id,
      to,
      'timeout-now',
      queue.nowUs + Math.floor(electionTimeoutUs * (1.5 + 2 * this.#random.next())),
    )
    if (plan.membershipEveryUs === 0) return
    queue.schedule(Math.floor(electionTimeoutUs * 1.2), () => {
      const configuration = leader.core?.configuration
      if (this.#stopped || leader.core?.role !== 'leader' || configuration === undefined) return
      const voters = configuration.voters.filter((voter) => voter !== to)
      if (voters.length === 0) return
      const learners = [...configuration.learners.filter((learner) => learner !== to), to]
      leader.request({ type: 'configure', id: this.#nextId++, voters, learners })
    })
  }
}
