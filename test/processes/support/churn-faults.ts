/**
 * Membership faults: nodes leave, return, are replaced or removed, or restart at other addresses with edited bootstrap
 * lists.
 *
 * Invariant: like all faults, these restore the cluster before they return.
 */
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { freeAddresses } from '../../../scripts/workspace.js'
import type { BootstrapOptions, ClusterNode } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { type NodeProcess, StartFailedError } from '../../support/node-process.js'
import { join, leave, move } from './churn.js'
import type { Fault, FaultContext } from './fault.js'
import { addressOf, type ProcessCluster, untilReported } from './process-cluster.js'

/**
 * A removed node closes once its groups no longer need it, or after this timeout, which must not be reached while the
 * other nodes are up.
 */
const leaveWithinMs = 30_000

/** The longest delay before a leaving node is killed. By then it may have left, or not have started to. */
const maxKillDelayMs = 300

/** The nodes of an earlier fault may still be reconnecting, which must not make the operator's call fail. */
const unchecked = { force: true }

/** Returns the bootstrap options that an operator would write for the current members. */
export function bootstrapOptionsOf({
  nodes,
  groups,
  replicas,
}: ProcessCluster): BootstrapOptions & { readonly nodes: readonly ClusterNode[] } {
  return { nodes: nodes.map((node) => ({ id: node.id, address: addressOf(node) })), groups, replicas }
}

async function leaveInTime(context: FaultContext, nodes: readonly NodeProcess[]): Promise<void> {
  const startMs = performance.now()
  await Promise.all(nodes.map((node) => leave(context, node)))
  const tookMs = performance.now() - startMs
  if (tookMs > leaveWithinMs) throw new Error(`${nodes.map(({ id }) => id)} needed ${Math.round(tookMs)} ms to leave`)
}

/**
 * Returns bootstrap options that a node with data must ignore: other group counts, a node that does not exist, or a
 * list without the node itself.
 */
function editedList(
  cluster: ProcessCluster,
  random: SeededRandom,
  node: NodeProcess,
  freeAddress: string,
): BootstrapOptions {
  const list = bootstrapOptionsOf(cluster)
  const nodes = random.chance(0.3) ? list.nodes.filter(({ id }) => id !== node.id) : [...list.nodes]
  if (random.chance(0.5)) nodes.push({ id: 'planned', address: freeAddress })
  return { nodes, groups: random.integer(1, 6), replicas: random.pick([1, 3, 5]) }
}

/** Restarts nodes with edited options, and most of them at new addresses. */
async function restartEdited(
  { cluster, random }: FaultContext,
  nodes: readonly NodeProcess[],
  stays: NodeProcess,
): Promise<void> {
  const isKilled = random.chance(0.5)
  await Promise.all(nodes.map((node) => (isKilled ? node.kill() : node.close())))
  for (const node of nodes) {
    if (node === stays || random.chance(0.3)) continue
    await move(node)
    await cluster.proxy?.addNode({ id: node.id, target: node.options.listen, address: addressOf(node) })
  }
  const freeAddress = (await freeAddresses(1))[0]!
  for (const node of nodes) {
    const { bootstrap, seeds, ...options } = node.options
    // An operator may forget to edit the list, which then has a dead address for the node itself.
    if (random.chance(0.2)) continue
    node.options = {
      ...options,
      ...(random.chance(0.7)
        ? { bootstrap: editedList(cluster, random, node, freeAddress) }
        : { seeds: cluster.addresses }),
    }
  }
  await Promise.all(nodes.map((node) => node.start()))
}

/** Starts a node, checks that it fails with the code while it opens or afterwards, and stops it. */
export async function expectRefused(node: NodeProcess, code: string): Promise<void> {
  try {
    await node.start()
    await untilReported(async () => (await node.status()).failure?.code === code, `${node.id} fails with ${code}`)
  } catch (error) {
    if (!(error instanceof StartFailedError) || error.code !== code) throw error
  }
  await node.kill()
}

export const churnFaults = {
  'leave-one': {
    hazards: 'm4 m12',
    async run(context) {
      const node = context.random.pick(context.cluster.nodes)
      await leaveInTime(context, [node])
      await context.load.progress()
      await join(context, node)
    },
  },
  'leave-two': {
    hazards: 'm4 m12',
    async run(context) {
      const nodes = context.random.shuffle(context.cluster.nodes).slice(0, 2)
      await leaveInTime(context, nodes)
      await context.load.progress()
      await Promise.all(nodes.map((node) => join(context, node)))
    },
  },
  'replace-one': {
    hazards: 'm1 m4 m7',
    async run(context) {
      const { cluster, load, operator, random } = context
      if (cluster.spares.length === 0) await leaveInTime(context, [random.pick(cluster.nodes)])
      const old = random.pick(cluster.nodes)
      const replacement = random.pick(cluster.spares)
      await join(context, replacement)
      await untilReported(async () => (await replacement.status()).state === 'member', `${replacement.id} has joined`)
      cluster.reserve(old)
      const diesFirst = random.chance(0.5)
      if (diesFirst) await old.kill()
      await operator.cluster.replace(old.id, replacement.id, unchecked)
      if (random.chance(0.5)) await old.kill()
      else await old.close()
      await load.progress()
      await cluster.vacate(old)
    },
  },
  'remove-dead': {
    hazards: 'm4 m6 m7',
    async run(context) {
      const { cluster, load, operator, random } = context
      const victim = random.pick(cluster.nodes)
      cluster.reserve(victim)
      // The node dies either before its removal or right after it, like a process that is given no time to leave.
      const diesFirst = random.chance(0.5)
      if (diesFirst) await victim.kill()
      await operator.cluster.remove(victim.id, unchecked)
      await victim.kill()
      await load.progress()
      await expectRefused(victim, 'REMOVED')
      await cluster.vacate(victim)
      await join(context, victim)
    },
  },
  'die-on-the-way': {
    hazards: 'm2 m4 m7',
    async run(context) {
      const { cluster, load, operator, random } = context
      const node = random.pick(cluster.nodes)
      cluster.reserve(node)
      const leaving = node.leave()
      await sleep(random.integer(0, maxKillDelayMs))
      await node.kill()
      await leaving
      // Only an operator can know that the node is gone permanently.
      await operator.cluster.remove(node.id, unchecked)
      await load.progress()
      await cluster.vacate(node)
      await join(context, node, random.integer(1, 2))
    },
  },
  'edit-lists': {
    hazards: 'n16 E1.35',
    async run(context) {
      const { cluster, load, random } = context
      const nodes = random.shuffle(cluster.nodes)
      // One node keeps its address, because the nodes could not find each other if all of them moved.
      const stays = nodes[0]!
      if (random.chance(0.5)) return restartEdited(context, nodes, stays)
      for (const node of nodes) {
        await restartEdited(context, [node], stays)
        await load.progress(1)
      }
    },
  },
} satisfies Record<string, Fault>
