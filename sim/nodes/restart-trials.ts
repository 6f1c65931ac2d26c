/**
 * Runs the restart trials of a plan on the healed cluster: all members stop, and only some of them start again.
 *
 * - H5: A member that can serve becomes ready, and stays ready.
 *
 * Invariant: whether a member can serve follows from the committed configurations and the running processes alone, and
 * never from anything that the product reports about its health.
 */
import { type MemberId, nodeOf } from '../../src/base/node-id.js'
import { metaGroup } from '../../src/protocol/entries/command.js'
import { notReadyReasons } from '../../src/status/findings.js'
import { describeCluster } from './describe-cluster.js'
import type { FaultTargets } from './faults.js'
import type { NodePlan } from './plan.js'
import type { RestartTrial } from './restart-plan.js'
import type { SimulatedNode } from './simulated-node.js'

type RestartEnvironment = FaultTargets & { readonly plan: NodePlan }

const limitUs = 90_000_000
const drainLimitUs = 10_000_000
const pollUs = 100_000
/** A member is ready at first because it knows of nothing wrong, and learns of dead addresses only as it polls them. */
const steadyUs = 3_000_000

const isIn = (set: number, { number }: SimulatedNode) => ((set >>> number) & 1) === 1

export class RestartTrials {
  readonly #environment: RestartEnvironment

  constructor(environment: RestartEnvironment) {
    this.#environment = environment
  }

  async run(): Promise<void> {
    const { plan, nodes, members, map, count, trace } = this.#environment
    for (const [number, trial] of (plan.restartTrials ?? []).entries()) {
      const listed = members.filter(({ name }) => map().nodes.some(({ id }) => id === name))
      await this.#drain(listed, trial)
      count('restart-trial')
      trace('-', 'restart-trial', JSON.stringify(trial))
      for (const node of nodes) node.crash(false)
      if (trial.moves) for (const member of listed) member.movedTo = `sim-${member.name}@moved${number}`
      for (const member of listed) member.seeds = listed.flatMap(({ movedTo }) => movedTo ?? [])
      for (const starting of [listed.filter((member) => !isIn(trial.late, member)), listed]) {
        for (const member of starting) member.start()
        await this.#awaitReadiness(starting, listed)
      }
    }
  }

  /** A drain may be refused, or may not end in time. The trial then goes on with the replicas where they are. */
  async #drain(listed: readonly SimulatedNode[], { drained }: RestartTrial): Promise<void> {
    const { world, replicas } = this.#environment
    const chosen = listed.filter((member) => isIn(drained, member))
    if (chosen.length === listed.length) chosen.shift()
    for (const { name, node, process } of chosen) process?.complete(0, () => node?.cluster.drain(name).catch(() => {}))
    const isDrained = () => chosen.every((member) => replicas(member).length === 0)
    for (const endUs = world.nowUs + drainLimitUs; !isDrained() && world.nowUs < endUs;) await world.runFor(pollUs)
  }

  async #awaitReadiness(running: readonly SimulatedNode[], listed: readonly SimulatedNode[]): Promise<void> {
    const { world, checker, replicas } = this.#environment
    const endUs = world.nowUs + limitUs
    for (let steadySinceUs = world.nowUs; world.nowUs < steadySinceUs + steadyUs; await world.runFor(pollUs)) {
      for (const member of running) {
        if (member.needsRestart) member.start()
        if (!this.#canServe(member, running)) continue
        const reasons = member.node === null ? ['it is not open'] : notReadyReasons(member.node.status())
        if (reasons.length === 0) continue
        steadySinceUs = world.nowUs
        const text = `${member.name} can serve beside ${running.map(({ name }) => name)}, but is not ready`
        if (world.nowUs > endUs)
          checker.violation('H5', `${text}: ${reasons.join('; ')}\n${describeCluster(this.#environment)}`)
      }
    }
    for (const member of running.filter((each) => this.#canServe(each, running))) {
      if (replicas(member).length === 0) checker.reach('ready-without-replicas')
      if (running.length < listed.length) checker.reach(running.length === 1 ? 'ready-alone' : 'ready-without-some')
    }
  }

  /** A member can serve if its own groups and some group with shards can commit, and are where the map says. */
  #canServe(member: SimulatedNode, running: readonly SimulatedNode[]): boolean {
    const { checker, map, plan, replicas } = this.#environment
    const { groups } = map()
    const isRunning = (voter: MemberId) => running.some(({ name }) => name === nodeOf(voter))
    const hasMajority = (voters: readonly MemberId[]) => 2 * voters.filter(isRunning).length > voters.length
    const own = new Set(replicas(member).map(({ group }) => group))
    const working = groups.filter(({ id, members }) => {
      const { voters = [], votersOutgoing = [] } = checker.group(id).configuration ?? {}
      if (members.includes(member.name) || voters.some((voter) => nodeOf(voter) === member.name)) own.add(id)
      const isInPlace = votersOutgoing.length === 0 && voters.map(nodeOf).sort().join() === members.toSorted().join()
      return isInPlace && hasMajority(voters)
    })
    const shards = Array.from({ length: plan.shards }, (_, shard) => shard)
    return (
      groups.every((group) => !own.has(group.id) || working.includes(group)) &&
      working.some(({ id }) => id !== metaGroup && shards.some((shard) => checker.group(id).reference.serves(shard)))
    )
  }
}
