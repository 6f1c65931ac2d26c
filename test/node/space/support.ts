/** SpaceCluster runs whole nodes with default options in simulated time, on volumes whose free space a test sets. */

import { pollUntil } from '../../../src/base/retry.js'
import type { Runtime } from '../../../src/base/runtime.js'
import { Volume } from '../../../src/engine/space/volume.js'
import type { OpenDatabase } from '../../../src/engine/storage/leveldb/database.js'
import { type MemberOptions, type Node, openNode, type QuorateError, type Store } from '../../../src/index.js'
import { loadForSimulation } from '../../../src/node/open-node.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { memoryDatabases } from '../../support/memory-database.js'

export const mebibyte = 2 ** 20
/** The free MiB of a volume of 500 GiB, whose reserve is 256 MiB. */
export const Free = { plenty: 2048, low: 600, full: 200, critical: 100 }
export const members = ['a', 'b', 'c']

/** Resolves to `ok`, or to the code of the error. */
export const outcomeOf = (call: Promise<unknown>): Promise<string> =>
  call.then(
    () => 'ok',
    (error: QuorateError) => error.code ?? error.message,
  )

/** Returns databases in memory on a volume of 500 GiB. */
export function onVolume(runtime: Runtime, freeMiB: () => number): OpenDatabase & { volume: Volume } {
  const space = () => ({ totalBytes: 500 * 1024 * mebibyte, freeBytes: freeMiB() * mebibyte })
  const volume = new Volume({ runtime, space: space(), measure: async () => space() })
  return Object.assign(memoryDatabases(runtime), { volume })
}

export class SpaceCluster {
  readonly runtime: SimulatedRuntime
  readonly network: MemoryNetwork
  readonly nodes = new Map<string, Node>()
  /** The free MiB by node. */
  readonly free = new Map<string, number>()
  client!: Node
  kv!: Store
  readonly #databases = new Map<string, OpenDatabase>()

  private constructor(seed: number) {
    const runtime = new SimulatedRuntime({ seed })
    this.runtime = runtime
    this.network = new MemoryNetwork({ runtime, seed, faults: { minDelayMs: 1, maxDelayMs: 1 } })
  }

  /** Starts three members with two data groups and a client, runs a scenario, and closes all nodes. */
  static async run(scenario: (cluster: SpaceCluster) => Promise<void>, { seed = 1, replicas = 3 } = {}): Promise<void> {
    await loadForSimulation()
    const cluster = new SpaceCluster(seed)
    const { runtime, network, nodes } = cluster
    try {
      await runtime.settle(cluster.#start(replicas))
      await runtime.settle(scenario(cluster), { maxSimulatedMs: 300_000 })
    } finally {
      network.heal()
      await runtime.settle(Promise.all([...nodes.values()].map((node) => node.close())))
    }
  }

  async #start(replicas: number): Promise<void> {
    const { runtime, network } = this
    const bootstrap = { nodes: members.map((id) => ({ id, address: id })), groups: 2, replicas }
    await Promise.all(members.map(async (id) => (await this.open(id, { bootstrap })).ready()))
    this.client = await openNode({ role: 'client', seeds: members, runtime, transport: network.transport('client') })
    this.nodes.set('client', this.client)
    this.kv = this.client.kv
  }

  async open(id: string, options: Partial<MemberOptions> = {}): Promise<Node> {
    const { runtime, network } = this
    const openDatabase = this.#databases.get(id) ?? onVolume(runtime, () => this.free.get(id) ?? Free.plenty)
    this.#databases.set(id, openDatabase)
    const transport = network.transport(id)
    const node = await openNode({
      id,
      location: `/simulated/${id}`,
      workers: 0,
      openDatabase,
      runtime,
      transport,
      ...options,
    })
    this.nodes.set(id, node)
    return node
  }

  /** Sets the free space of some members, and lets enough time pass for all to know. */
  async setFree(freeMiB: number, ids = members): Promise<void> {
    for (const id of ids) this.free.set(id, freeMiB)
    await this.runtime.sleep(3000)
  }

  async until(condition: () => boolean | Promise<boolean>): Promise<void> {
    await pollUntil({ runtime: this.runtime, delayMs: 20 }, condition)
  }
}
