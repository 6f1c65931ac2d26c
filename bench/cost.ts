/**
 * Counts the messages, bytes and log syncs that an operation costs in clusters of different sizes. The nodes are the
 * real ones, on the network and disks of the node simulator, and each node's application is a caller.
 *
 * 1. The result depends only on the code, and not on the machine.
 * 2. Calls arrive at a fixed mean rate, whatever their latency. Simulated processors take no time, so the rate of a
 *    closed loop would mean nothing.
 * 3. A count includes everything that the cluster does meanwhile, such as heartbeats.
 */
import { SimulatedNetwork } from '../sim/nodes/network.js'
import { type NodeEnvironment, SimulatedNode } from '../sim/nodes/simulated-node.js'
import { World } from '../sim/nodes/world.js'
import type { Node } from '../src/node/node.js'
import { valueBytes } from './load.js'
import { markdownTable } from './report.js'

export interface Cost {
  readonly messages: number
  readonly bytes: number
  readonly logSyncs: number
}

export interface ClusterCosts {
  readonly nodes: number
  /** The cost of one operation, summed over all nodes. */
  readonly operations: readonly (Cost & { readonly operation: string; readonly callsPerSecond: number })[]
  /** The cost of one second without calls, for one node. */
  readonly idle: Cost
}

type Operation = (kv: Node['kv'], nextKey: () => string) => Promise<unknown>

const value = new Uint8Array(valueBytes)
const operations = {
  put: (kv, nextKey) => kv.put(nextKey(), value),
  get: (kv, nextKey) => kv.get(nextKey()),
  transaction: (kv, nextKey) => {
    const keys = [nextKey(), nextKey()]
    return kv.transaction(async (tx) => {
      await tx.getMany(keys)
      for (const key of keys) tx.put(key, value)
    })
  },
} satisfies Record<string, Operation>

/** The calls of each node. */
const defaultLoads = [
  { callsPerSecond: 100, calls: 100 },
  { callsPerSecond: 5000, calls: 400 },
]
/** Keys are used in rotation, and there are enough that transactions do not conflict. */
const keysPerNode = 250
const secondUs = 1_000_000
const idleSeconds = 10
/** A round trip and an fsync each take 0.5 ms on average. */
const disk = { syncMeanUs: 500, writeMeanUs: 50, readMeanUs: 20, rotateBytes: 1 << 22, compactMeanUs: secondUs }
const healthyNetwork = {
  delayMinUs: 200,
  delayMeanUs: 50,
  inOrder: true,
  peerStates: true,
  crossesLives: false,
  maxLinkBytes: 1 << 26,
  lossRate: 0,
  repeatRate: 0,
  heldRate: 0,
  heldMaxUs: 0,
  flipRate: 0,
}

/** A cluster with the default options. */
class SimulatedCluster {
  readonly #world = new World(1)
  readonly #network = new SimulatedNetwork(this.#world, healthyNetwork, () => {})
  readonly #members: readonly SimulatedNode[]
  #keysUsed = 0

  constructor(size: number) {
    const ids = Array.from({ length: size }, (_, number) => `n${number + 1}`)
    const environment: NodeEnvironment = {
      world: this.#world,
      network: this.#network,
      options: () => ({ bootstrap: { nodes: ids.map((id) => ({ id, address: `sim-${id}` })) } }),
      violation: (_invariant, message) => this.#world.fail(new Error(message)),
      hasCorruptData: () => false,
      count: () => {},
      trace: () => {},
      onStored: () => {},
    }
    this.#members = ids.map((id, number) => new SimulatedNode(environment, number, id, 'initial', disk, 1))
  }

  /** Opens the nodes and writes every key once, slowly enough for the leaders to move to where they stay under load. */
  async start(): Promise<void> {
    for (const member of this.#members) member.start()
    await this.#world.runFor(5 * secondUs)
    await this.costOf(operations.put, 100, keysPerNode)
  }

  /** Makes `calls` calls on each node, at random times, and resolves to the mean cost of one. */
  async costOf(operation: Operation, callsPerSecond: number, calls: number): Promise<Cost> {
    const world = this.#world
    const total = calls * this.#members.length
    const nextKey = () => `k${String(this.#keysUsed++ % (keysPerNode * this.#members.length)).padStart(7, '0')}`
    const before = this.#counters()
    let completed = 0
    for (const { name, node, process } of this.#members) {
      const arrivals = world.stream(`calls of ${name}`)
      const call = () =>
        void operation(node!.kv, nextKey).then(
          () => completed++,
          (error: unknown) => world.fail(error),
        )
      for (let count = 0, delayUs = 0; count < calls; count++) {
        delayUs += arrivals.exponential(secondUs / callsPerSecond)
        process!.complete(delayUs, call)
      }
    }
    if (!(await world.runUntil(() => completed === total, 60 * secondUs)))
      throw new Error(`Only ${completed} of ${total} calls completed in a simulated minute`)
    return this.#costSince(before, total)
  }

  async idleCost(): Promise<Cost> {
    // Let the groups quiesce.
    await this.#world.runFor(idleSeconds * secondUs)
    const before = this.#counters()
    await this.#world.runFor(idleSeconds * secondUs)
    return this.#costSince(before, idleSeconds * this.#members.length)
  }

  #counters(): Cost {
    const { sent: messages, bytes } = this.#network.counters
    return { messages, bytes, logSyncs: this.#members.reduce((sum, { node }) => sum + node!.status().logWrites, 0) }
  }

  #costSince(before: Cost, divisor: number): Cost {
    const after = this.#counters()
    const share = (name: keyof Cost) => (after[name] - before[name]) / divisor
    return { messages: share('messages'), bytes: share('bytes'), logSyncs: share('logSyncs') }
  }
}

export async function countCosts(nodes: number, loads = defaultLoads): Promise<ClusterCosts> {
  const cluster = new SimulatedCluster(nodes)
  await cluster.start()
  const costs: ClusterCosts['operations'][number][] = []
  for (const [name, operation] of Object.entries(operations)) {
    for (const { callsPerSecond, calls } of loads)
      costs.push({ operation: name, callsPerSecond, ...(await cluster.costOf(operation, callsPerSecond, calls)) })
  }
  return { nodes, operations: costs, idle: await cluster.idleCost() }
}

/** Formats the two Markdown tables in bench/sizing.md. */
export function formatCosts(clusters: readonly ClusterCosts[]): string {
  const integer = (number: number) => Math.round(number).toLocaleString('en')
  const cells = ({ messages, bytes, logSyncs }: Cost) => [messages.toFixed(1), integer(bytes), logSyncs.toFixed(2)]
  const rows = clusters[0]!.operations.flatMap(({ operation, callsPerSecond }, position) =>
    clusters.map((cluster) => [
      ...[operation, integer(callsPerSecond), String(cluster.nodes)],
      ...cells(cluster.operations[position]!),
    ]),
  )
  return [
    ...markdownTable([['operation', 'calls/s on each node', 'nodes', 'messages', 'bytes', 'log syncs'], ...rows]),
    '',
    ...markdownTable([
      ['nodes', 'messages/s', 'bytes/s', 'log syncs/s'],
      ...clusters.map(({ nodes, idle }) => [String(nodes), ...cells(idle)]),
    ]),
  ].join('\n')
}
