/**
 * SilentCluster runs whole nodes with default timers in simulated time, on a network that never reports a lost peer.
 * Three members hold all groups, one of them leads them all, and the member `drained` holds none.
 */
import { pollUntil } from '../../../src/base/retry.js'
import { type MemberOptions, type Node, openNode } from '../../../src/index.js'
import { loadForSimulation } from '../../../src/node/open-node.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { memoryDatabases } from '../../support/memory-database.js'

const voters = ['a', 'b', 'c']
const groups = [0, 1, 2]

export class SilentCluster {
  readonly runtime: SimulatedRuntime
  readonly network: MemoryNetwork
  /** By address, which is also the id of a member. */
  readonly nodes = new Map<string, Node>()
  readonly members = [...voters, 'drained']
  /** The roles before any fault. */
  leader = ''
  followers: string[] = []
  readonly #openDatabase

  private constructor(seed: number) {
    const runtime = new SimulatedRuntime({ seed })
    this.runtime = runtime
    this.network = new MemoryNetwork({ runtime, seed, peerStates: false, faults: { minDelayMs: 1, maxDelayMs: 1 } })
    this.#openDatabase = memoryDatabases(runtime)
  }

  /** Starts a cluster, runs a scenario on it, and closes all nodes. */
  static async run(seed: number, scenario: (cluster: SilentCluster) => Promise<void>): Promise<void> {
    await loadForSimulation()
    const cluster = new SilentCluster(seed)
    const { runtime, network, nodes } = cluster
    try {
      await runtime.settle(cluster.#start())
      await runtime.settle(scenario(cluster), { maxSimulatedMs: 800_000 })
    } finally {
      network.heal()
      await runtime.settle(Promise.all([...nodes.values()].map((node) => node.close())))
    }
  }

  async #start(): Promise<void> {
    const bootstrap = { nodes: voters.map((id) => ({ id, address: id })), groups: 2 }
    await Promise.all(voters.map((id) => this.openMember(id, { bootstrap })))
    const drained = await this.openMember('drained', { seeds: voters })
    await drained.ready()
    await drained.cluster.drain('drained')
    await this.runtime.sleep(2000 + 1000 * this.runtime.random())
    const leadsAll = (id: string) => this.#groupsLedBy(id).length === groups.length
    await this.until(() => voters.some(leadsAll) && drained.status().drain === 'drained')
    this.leader = voters.find(leadsAll)!
    this.followers = voters.filter((id) => id !== this.leader)
  }

  async openMember(id: string, options: Partial<MemberOptions> = {}): Promise<Node> {
    const storage = { location: `/simulated/${id}`, openDatabase: this.#openDatabase }
    const node = await openNode({ id, workers: 0, ...storage, ...this.#environment(id), ...options })
    this.nodes.set(id, node)
    return node
  }

  async openClient(address: string, seeds = this.members): Promise<Node> {
    const node = await openNode({ role: 'client', seeds, ...this.#environment(address) })
    this.nodes.set(address, node)
    return node
  }

  #environment(address: string) {
    return { runtime: this.runtime, transport: this.network.transport(address) }
  }

  #groupsLedBy(id: string): number[] {
    const status = this.nodes.get(id)!.status()
    return status.groups.filter(({ role }) => role === 'leader').map(({ group }) => group)
  }

  /** Resolves when the former followers have elected a leader for each data group. */
  async elected(): Promise<void> {
    const isLed = (group: number) => this.followers.some((id) => this.#groupsLedBy(id).includes(group))
    await this.until(() => groups.slice(1).every(isLed))
  }

  /** Cuts the links from an address to all members but one, and returns the members with that one last. */
  reachOnly(address: string, reachable: string): string[] {
    const silent = this.members.filter((id) => id !== address && id !== reachable)
    for (const id of silent) this.network.cut(address, id)
    return [...silent, reachable]
  }

  async until(condition: () => boolean | Promise<boolean>): Promise<void> {
    await pollUntil({ runtime: this.runtime, delayMs: 10 }, condition)
  }

  /** Resolves to the simulated time from now until a promise resolves. */
  async durationOf(work: Promise<unknown>): Promise<number> {
    const startMs = this.runtime.nowMs()
    await work
    return this.runtime.nowMs() - startMs
  }
}
