/**
 * Runs the identity trials of a plan: clones, moved nodes, and members that bootstrap alone on an empty disk.
 *
 * - N1: A clone neither sends nor receives a Raft message, and the map keeps its original's address.
 * - N2: A clone that can receive responses stops with `ID_IN_USE`.
 * - N3: A node that has moved gets its new address into the map.
 * - N4: An accidental second cluster stops with `SECOND_CLUSTER`, and does not open again.
 *
 * Invariant: disks are copied amid the faults, but the trials run in the healed cluster. A clone whose original nobody
 * can reach is a moved node, so no verdict would be wrong under arbitrary faults.
 */
import { toLatin1 } from '../../src/base/bytes.js'
import { identityKey } from '../../src/engine/storage/metadata/format-version.js'
import type { FaultTargets } from './faults.js'
import type { IdentityTrial } from './identity-plan.js'
import type { NodePlan } from './plan.js'
import { SideMachine } from './side-machine.js'
import type { SimulatedNode } from './simulated-node.js'

type IdentityEnvironment = FaultTargets & { readonly plan: NodePlan }

const limitUs = 60_000_000

export class IdentityTrials {
  readonly #environment: IdentityEnvironment
  readonly #trials: { kind: IdentityTrial['kind']; original: SimulatedNode; machine: SideMachine }[]

  /** Call this when the phase with faults begins. */
  constructor(environment: IdentityEnvironment) {
    this.#environment = environment
    const { world, network, plan, members } = environment
    this.#trials = (plan.identityTrials ?? []).map(({ kind, node, copiedAt }, number) => {
      const original = members[node % members.length]!
      const machine = new SideMachine(network, `side${number}`, original.name, `side-${number}`)
      world.schedule(Math.floor(copiedAt * plan.faultyUs), () => machine.copy(original.disk))
      return { kind, original, machine }
    })
  }

  async run(): Promise<void> {
    const { map, checker } = this.#environment
    for (const { kind, original, machine } of this.#trials) {
      if (map().nodes.length < 2 || !map().nodes.some(({ id }) => id === original.name)) continue
      await this.#awaitAddresses()
      if (kind === 'moved') {
        original.crash(true)
        original.changesAddress = true
      } else if (kind === 'emptied') await this.#empty(original, machine)
      else await this.#clone(kind, original, machine)
      original.start()
      await this.#awaitAddresses()
      checker.reach(`identity-${kind}`)
    }
  }

  async #awaitAddresses(): Promise<void> {
    const { world, map, members, checker } = this.#environment
    const isSettled = () => {
      const { nodes } = map()
      const listed = members.filter(({ name }) => nodes.some(({ id }) => id === name))
      const knowsAll = ({ node }: SimulatedNode) =>
        listed.every((member) => node?.cluster.nodes().some(({ address }) => address === member.address))
      return listed.every((member) => nodes.some(({ address }) => address === member.address) && knowsAll(member))
    }
    for (const endUs = world.nowUs + limitUs; !isSettled(); await world.runFor(100_000))
      if (world.nowUs > endUs)
        checker.violation('N3', `A member's address is missing in ${JSON.stringify(map().nodes)}`)
  }

  async #clone(kind: IdentityTrial['kind'], original: SimulatedNode, clone: SideMachine): Promise<void> {
    const { world, network, plan, map, checker } = this.#environment
    const electionUs = plan.tuning.electionTimeoutMs * 1000
    // A copy of a directory that was replaced since has no original.
    const identityOn = ({ disk }: SimulatedNode | SideMachine) =>
      disk.file(original.logLocation).get(toLatin1(identityKey))?.join()
    if (identityOn(clone) !== identityOn(original)) clone.copy(original.disk)
    if (kind === 'clone-at-same-address') Object.assign(clone, { address: original.address, isShadowed: true })
    if (kind === 'clone-cut-off') network.silence(clone.address, original.address)
    if (kind === 'clone-of-paused') {
      original.process!.pause()
      world.schedule(500_000 + 2 * electionUs, () => original.process?.resume())
    }
    // With its new address in the list, a clone does not first spend a second on probing the listed one.
    const bootstrap = { nodes: [{ id: clone.id, address: clone.address }] }
    clone.start({ tuning: plan.tuning, bootstrap, seeds: map().nodes.map(({ address }) => address) })
    await world.runUntil(() => clone.error !== null || clone.raftMessages > 0, 3_000_000 + 10 * electionUs)
    await world.runUntil(() => clone.raftMessages > 0, 2 * electionUs)
    clone.kill()
    if (clone.raftMessages > 0 || !map().nodes.some(({ address }) => address === original.address))
      checker.violation('N1', `A clone has acted as ${original.name} (${kind})`)
    if (!clone.isShadowed && clone.error?.code !== 'ID_IN_USE')
      checker.violation('N2', `The clone of ${original.name} was not refused (${kind}): ${clone.error}`)
  }

  async #empty(original: SimulatedNode, machine: SideMachine): Promise<void> {
    const { world, checker } = this.#environment
    original.crash(false)
    machine.disk.wipe()
    // Nobody calls the second address, so only the directory can stop the node there.
    for (const address of [original.address, machine.address]) {
      machine.address = address
      machine.start({ bootstrap: true })
      await world.runUntil(() => machine.error !== null, limitUs / 4)
      machine.kill()
      if (machine.error?.code !== 'SECOND_CLUSTER')
        checker.violation('N4', `${original.name} serves a second cluster at ${address}: ${machine.error}`)
    }
  }
}
