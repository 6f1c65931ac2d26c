/**
 * Runs the revert trials of a plan on the healed cluster, and watches every run for false suspicion.
 *
 * - O1: Only a reverted directory is taken for an old copy, and only once.
 * - O2: No replica of an old copy votes, campaigns beyond a pre-vote, or acknowledges anything.
 * - O3: An old copy keeps its replicas while no majority runs without it.
 * - O4: Once all members run, the old copy is refilled, and every group commits.
 *
 * Invariant: a trial stays within the product's guarantee: a node that the copy reaches has stored a later stamp of it.
 */
import { nodeOf } from '../../src/base/node-id.js'
import { DataDirectory } from '../../src/engine/directory/data-directory.js'
import { CopyGuard } from '../../src/engine/old-copies/copy-guard.js'
import { RaftMessenger } from '../../src/engine/raft-messenger.js'
import { metaGroup } from '../../src/protocol/entries/command.js'
import type { ViolationCode } from '../violation.js'
import { describeCluster } from './describe-cluster.js'
import { takeImage } from './disk/disk-image.js'
import type { FaultTargets } from './faults.js'
import type { NodePlan } from './plan.js'
import type { RevertTrial } from './revert-plan.js'
import type { Seams } from './seams.js'
import type { SimulatedNode } from './simulated-node.js'
import { proposeEverywhere } from './stop-trials.js'

interface RevertEnvironment extends FaultTargets {
  readonly plan: NodePlan
  readonly seams: Seams
}

/** Within this time, a write is known to every connected node, and on its disk. */
const knownAfterUs = 4_000_000
const limitUs = 120_000_000

export class RevertTrials {
  readonly #environment: RevertEnvironment
  readonly #electionTimeoutUs: number
  /** The replicas that were reverted, by member and group. */
  readonly #reverted = new Set<string>()
  /** The node that has been reverted, and has not noticed yet. */
  #unnoticed: string | null = null
  #mustKeepData: string | null = null

  constructor(environment: RevertEnvironment, violation: (invariant: ViolationCode, message: string) => void) {
    this.#environment = environment
    this.#electionTimeoutUs = environment.plan.tuning.electionTimeoutMs * 1000
    const { world, seams, checker } = environment
    const current = () => (world.current?.alive ? world.current.name : undefined)
    const self = this
    seams.replace(CopyGuard, 'hold', (hold) => {
      return function (witness, lacked) {
        const node = current()
        if (node === self.#unnoticed) {
          self.#unnoticed = null
          checker.reach('old-copy-recognized')
        } else if (node !== undefined)
          violation('O1', `${node} takes itself for an old copy, because ${witness} knew ${JSON.stringify(lacked)}`)
        hold.call(this, witness, lacked)
      }
    })
    seams.replace(RaftMessenger, 'send', (send) => {
      return function (replica, message) {
        const { member, group } = replica
        const isReverted = self.#reverted.size > 0 && self.#reverted.has(`${member} ${group}`)
        if (isReverted && current() !== undefined && !message.type.startsWith('pre-vote'))
          violation('O2', `The old copy of ${member} sends a ${message.type} in group ${group}`)
        send.call(this, replica, message)
      }
    })
    seams.replace(DataDirectory, 'storeReplica', (storeReplica) => {
      return function (record) {
        if (record.isPendingDeletion && current() === self.#mustKeepData)
          violation('O3', `${current()} deletes its old copy of group ${record.group}, although no majority runs`)
        return storeReplica.call(this, record)
      }
    })
  }

  async run(): Promise<void> {
    for (const trial of this.#environment.plan.revertTrials ?? []) await this.#try(trial)
  }

  async #try(trial: RevertTrial): Promise<void> {
    const { world, members, checker, map, count, trace } = this.#environment
    // A node that has moved takes a while to open, and would otherwise run unnoticed.
    await this.#until(() => members.every(({ state }) => state !== 'opening'), 'a node does not open')
    const running = members.filter(({ up }) => up)
    const names = checker.group(metaGroup).configuration!.voters.map(nodeOf)
    const voters = running.filter(({ name }) => names.includes(name))
    const victim = voters.splice(trial.victim % voters.length, 1)[0]!
    const laggard = voters[trial.laggard % voters.length]
    const witness = voters.find((node) => node !== laggard)
    if (laggard === undefined || witness === undefined || !this.#canLose(victim) || !this.#canLose(laggard)) return
    if (trial.isLaggardUnaware) laggard.crash(true)
    if (!trial.isRunning) victim.crash(true)
    const groups = JSON.stringify(map().groups)
    const restoreDisk = takeImage(victim.disk)
    const restoreLogs = checker.onImage(victim.name)
    const replicas = checker.replicasOn(victim.name)
    victim.start()
    // A node that has moved writes nothing that others hear of until it has ruled out a clone.
    await this.#until(() => victim.node?.status().catchingUp?.length === 0, `${victim.name} does not catch up`)
    await this.#commit()
    await world.runFor(knownAfterUs)
    laggard.crash(true)
    await this.#commit()
    // The checker cannot follow a replica that returns after it was destroyed.
    const isKept = replicas.every((replica) => checker.replicasOn(victim.name).includes(replica))
    if (isKept && JSON.stringify(map().groups) === groups) {
      for (const node of running) node.crash(true)
      count('reverted')
      trace(victim.name, 'reverted')
      restoreDisk()
      restoreLogs()
      for (const replica of replicas) this.#reverted.add(replica)
      this.#unnoticed = victim.name
      await this.#tempt(victim, laggard, witness, trial)
    }
    for (const node of running) node.start()
    await this.#until(() => this.#isRefilled(victim), `${victim.name} is not refilled`)
    await this.#commit()
  }

  /** Gives the old copy the chance to elect a leader with the laggard, before and after a restart. */
  async #tempt(victim: SimulatedNode, laggard: SimulatedNode, witness: SimulatedNode, trial: RevertTrial) {
    const { world, network } = this.#environment
    this.#mustKeepData = victim.name
    for (let starts = 0; starts < trial.loneStarts; starts++) {
      victim.start()
      await world.runFor(3 * this.#electionTimeoutUs)
      victim.crash(true)
    }
    laggard.start()
    if (trial.isLaggardUnaware) witness.start()
    network.disconnect(laggard.address, witness.address)
    network.disconnect(witness.address, laggard.address)
    for (let starts = 0; starts < 2; starts++) {
      await world.runFor(3 * this.#electionTimeoutUs)
      victim.start()
      await world.runFor(2_000_000 + 6 * this.#electionTimeoutUs)
      victim.crash(true)
    }
    network.heal()
    this.#mustKeepData = null
  }

  #canLose({ name }: SimulatedNode): boolean {
    const { checker, map } = this.#environment
    return checker.canLose(name, (group) => map().groups.find(({ id }) => id === group)?.members ?? [])
  }

  #isRefilled(victim: SimulatedNode): boolean {
    return this.#unnoticed === null && this.#canLose(victim) && victim.node?.status().failedReplicas?.length === 0
  }

  /** Commits an entry in every group. */
  async #commit(): Promise<void> {
    const committed = new Set<number>()
    await this.#until(() => {
      if (this.#environment.map().groups.every(({ id }) => committed.has(id))) return true
      proposeEverywhere(this.#environment, (group) => committed.add(group))
      return false
    }, 'a group commits nothing')
  }

  async #until(condition: () => boolean, problem: string): Promise<void> {
    const { world, checker } = this.#environment
    for (const endUs = world.nowUs + limitUs; !condition(); await world.runFor(this.#electionTimeoutUs))
      if (world.nowUs > endUs)
        checker.violation('O4', `In a revert trial, ${problem}\n${describeCluster(this.#environment)}`)
  }
}
