/**
 * Runs the stop trials of a plan, and judges each answer of `cluster.checkStop` that calls a stop safe.
 *
 * - H1: The node is really stopped, and every group must then commit new entries.
 * - H2: The disks of a quorum without the node hold all that was committed before the call. H1 alone would accept a
 *   group that is unavailable while a follower catches up.
 *
 * Invariants:
 * 1. The faults are frozen from before the first call until the end of the trial. None that begins later is blamed on
 *    the answer, and none that ends hides a wrong answer.
 * 2. Slowness and random loss of frames end when a node is stopped, because they would make any time limit unsound.
 */
import { ClosedError, InvalidArgumentError, RefusedError, UnavailableError } from '../../src/base/errors.js'
import { type MemberId, nodeOf } from '../../src/base/node-id.js'
import type { Replica } from '../../src/engine/replica.js'
import { encodeRetentionEntry } from '../../src/protocol/entries/history-entries.js'
import { hasQuorum, sameMembers } from '../../src/raft/quorum.js'
import type { Configuration } from '../../src/raft/types.js'
import { describeCluster } from './describe-cluster.js'
import type { FaultTargets, NodeFaults } from './faults.js'
import { healthyNetwork } from './network.js'
import type { NodePlan } from './plan.js'
import { describeError, type SimulatedNode } from './simulated-node.js'
import type { PlannedStop, StopTrial } from './stop-plan.js'

interface StopEnvironment extends FaultTargets {
  readonly plan: NodePlan
}

/** A group at the start of a call. */
interface GroupBefore {
  readonly group: number
  /** The number of its members in the cluster map. */
  readonly size: number
  readonly commitIndex: number
  readonly configuration: Configuration | null
}

const checkTimeoutMs = 3000
/** The fault that should start a change may have been refused. */
const changeLimitUs = 3_000_000
/** A snapshot transfer whose source has stopped is abandoned after ten seconds. */
const commitLimitUs = 30_000_000

export class StopTrials {
  readonly #environment: StopEnvironment
  readonly #faults: NodeFaults
  readonly #electionTimeoutUs: number

  constructor(environment: StopEnvironment, faults: NodeFaults) {
    this.#environment = environment
    this.#faults = faults
    this.#electionTimeoutUs = environment.plan.tuning.electionTimeoutMs * 1000
  }

  async run(): Promise<void> {
    const { plan, network, nodes } = this.#environment
    for (const trial of plan.stopTrials ?? []) {
      await this.#prepare(trial)
      this.#faults.freeze()
      for (const stop of trial.stops) await this.#tryStop(stop)
      this.#faults.thaw()
      network.model = plan.network
      for (const node of nodes) if (!node.isAbsent) node.start()
    }
  }

  async #prepare({ pauseUs, change, faults, delayUs }: StopTrial): Promise<void> {
    const { world } = this.#environment
    await world.runFor(pauseUs)
    if (change !== undefined) {
      const { fault, until } = change
      this.#faults.inflict(fault)
      if (until !== 'requested') await world.runUntil(() => this.#isAtStage(until), changeLimitUs)
    }
    for (const fault of faults) this.#faults.inflict(fault)
    // The clients have stopped, and a follower can lag only if there are writes.
    for (let atUs = 0; atUs < delayUs; atUs += this.#electionTimeoutUs / 5)
      world.schedule(atUs, () => proposeEverywhere(this.#environment, () => {}))
    await world.runFor(delayUs)
  }

  #isAtStage(stage: 'learner' | 'joint'): boolean {
    const { groups } = this.#environment.checker
    const list = stage === 'joint' ? 'votersOutgoing' : 'learners'
    return [...groups].some(([, { configuration }]) => configuration !== null && configuration[list].length > 0)
  }

  async #tryStop(stop: PlannedStop): Promise<void> {
    const { world, checker, map } = this.#environment
    const target = this.#faults.targetOf(stop)
    const before = map()
      .groups.filter(({ beginsOn }) => beginsOn === undefined)
      .map(({ id, members }): GroupBefore => {
        const { committed, configuration } = checker.group(id)
        return { group: id, size: members.length, commitIndex: committed.lastIndex, configuration }
      })
    const situations = this.#situations()
    const answer = await this.#ask(target, stop)
    checker.reach(`stop-${answer}`)
    if (answer === 'failed') return
    for (const situation of situations) checker.reach(`stop-${answer}-with-${situation}`)
    if (answer === 'unsafe') return
    const behind = before.filter((group) => !this.#isStoredWithout(target, group)).map(({ group }) => group)
    await this.#stop(target, stop)
    await this.#awaitCommits(target, before)
    // A membership change that was in flight may take the majority only now.
    await world.runFor(3 * this.#electionTimeoutUs)
    await this.#awaitCommits(target, before)
    if (behind.length > 0)
      this.#fail('H2', target, `no quorum without it had the committed entries of groups ${behind}`)
  }

  /** Names what is wrong with the cluster, so that a campaign shows what its checks have met. */
  #situations(): string[] {
    const { world, network, members, replicas, map } = this.#environment
    const present = members.filter(({ isAbsent }) => !isAbsent)
    const situations = {
      'hung-disk': present.some(({ disk }) => disk.hangUntilUs > world.nowUs),
      'node-down': present.some(({ state }) => state === 'down'),
      'cut-link': present.some((from) => present.some((to) => network.link(from.address, to.address).disconnects > 0)),
      corruption: present.flatMap(replicas).some(({ corruption }) => corruption !== null),
      drain: map().nodes.some(({ isDrained }) => isDrained),
      learner: this.#isAtStage('learner'),
      'joint-configuration': this.#isAtStage('joint'),
    }
    return Object.entries(situations).flatMap(([name, holds]) => (holds ? [name] : []))
  }

  async #ask({ name }: SimulatedNode, { caller, wait }: PlannedStop): Promise<'safe' | 'unsafe' | 'failed'> {
    const { world, nodes, checker, trace } = this.#environment
    const running = nodes.filter(({ up, process }) => up && !process?.paused)
    const { node, process } = running[caller % running.length] ?? {}
    if (!node || !process) return 'failed'
    trace(process.name, 'check-stop', name)
    const call = new Promise<void>((resolve) => process.complete(0, resolve)).then(() =>
      node.cluster.checkStop(name, { wait, timeoutMs: checkTimeoutMs }),
    )
    const [outcome] = await world.settle(Promise.allSettled([call]), 100 * checkTimeoutMs * 1000, 'checkStop')
    if (outcome.status === 'fulfilled') {
      const answer = outcome.value.isSafe ? 'safe' : 'unsafe'
      trace(process.name, `stop-${answer}`, outcome.value.reasons.join('; '))
      return answer
    }
    const error: unknown = outcome.reason
    trace(process.name, 'stop-error', String(error))
    if (wait && error instanceof UnavailableError && error.code === 'TIMEOUT') return 'unsafe'
    // The target may not have joined, and the caller may have been removed.
    if ([InvalidArgumentError, ClosedError, RefusedError].some((type) => error instanceof type)) return 'failed'
    return checker.violation('exception', `checkStop on ${process.name} failed: ${describeError(error)}`)
  }

  /** Returns true for a group whose members changed during the call, because the answer may rest on any of them. */
  #isStoredWithout({ name }: SimulatedNode, before: GroupBefore): boolean {
    const { group, commitIndex, configuration } = before
    const { checker } = this.#environment
    const { committed, configuration: latest } = checker.group(group)
    if (this.#hasShrunk(before) || !configuration || !latest || !sameMembers(configuration, latest)) return true
    const holds = (member: MemberId) =>
      nodeOf(member) !== name &&
      checker.isIntact(member, group) &&
      checker.stored(nodeOf(member), group).shape.hashAt(commitIndex) === committed.hashAt(commitIndex)
    return hasQuorum(configuration, holds)
  }

  async #stop(target: SimulatedNode, { how }: PlannedStop): Promise<void> {
    const { world, network, nodes } = this.#environment
    network.model = healthyNetwork(network.model)
    for (const { process, disk } of nodes) {
      process?.slow(0)
      disk.slowFactor = 1
      disk.reschedule()
    }
    if (how === 'close') {
      target.close()
      await world.runUntil(() => target.state === 'down', 10 * this.#electionTimeoutUs)
    }
    target.crash(how === 'power-loss')
  }

  async #awaitCommits(target: SimulatedNode, groups: readonly GroupBefore[]): Promise<void> {
    const { world } = this.#environment
    const waiting = new Set(groups.map(({ group }) => group))
    const endUs = world.nowUs + commitLimitUs
    while (waiting.size > 0) {
      if (world.nowUs >= endUs) this.#fail('H1', target, `groups ${[...waiting]} commit nothing without it`)
      proposeEverywhere(this.#environment, (group) => waiting.delete(group))
      await world.runUntil(() => waiting.size === 0, this.#electionTimeoutUs)
      for (const before of groups) if (this.#hasShrunk(before)) waiting.delete(before.group)
    }
  }

  /** The answer reserves nothing, so it does not cover a removal that reaches the cluster map after the call began. */
  #hasShrunk({ group, size }: GroupBefore): boolean {
    const { groups } = this.#environment.map()
    return (groups.find(({ id }) => id === group)?.members.length ?? 0) < size
  }

  #fail(invariant: 'H1' | 'H2', { name }: SimulatedNode, problem: string): never {
    const message = `${name} was reported as safe to stop, but ${problem}\n${describeCluster(this.#environment)}`
    return this.#environment.checker.violation(invariant, message)
  }
}

/** Proposes an entry without effect on each leader. A client could not reach every leader, or a group without shards. */
export function proposeEverywhere({ members, replicas }: FaultTargets, onCommit: (group: number) => void): void {
  const propose = (replica: Replica) => {
    const stampMs = replica.logTimeMs()
    replica.propose(encodeRetentionEntry({ stampMs, untilMs: stampMs, shards: [] }), (results) => {
      if (results !== null) onCommit(replica.group)
    })
  }
  for (const member of members)
    member.process?.complete(0, () => {
      for (const replica of replicas(member)) if (replica.isLeader && replica.isCurrent) propose(replica)
    })
}
