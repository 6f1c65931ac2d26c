/** TestCluster runs several nodes in this process, with real LevelDB directories and real sockets on loopback. */

import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ClusterNode, Transport } from '../../src/index.js'
import { type BootstrapOptions, type ClientOptions, type MemberOptions, type Node, openNode } from '../../src/index.js'
import { History } from '../../src/testing/history.js'
import type { MemoryNetwork } from '../../src/transport/memory.js'
import { tcp } from '../../src/transport/tcp.js'
import { until } from './conditions.js'
import { freePorts } from './directories.js'
import { checkRecorded, recordNode } from './recorded.js'
import { usualThreadMode } from './thread-mode.js'

/** Generous, so that requests that must succeed do not time out on a slow machine. */
const requestTimeoutMs = 40_000

export class TestCluster {
  readonly directory: string
  readonly bootstrap: BootstrapOptions
  readonly nodes = new Map<string, Node>()
  /** Replaces TCP in tests that inject network faults. */
  readonly network: MemoryNetwork | null
  /** The key-value operations of all nodes and clients, or null if they are not recorded. */
  history: History | null = null
  #clients = 0

  constructor(directory: string, bootstrap: BootstrapOptions, network: MemoryNetwork | null = null) {
    this.directory = directory
    this.bootstrap = bootstrap
    this.network = network
  }

  /**
   * Allocates a directory and addresses, and starts the nodes. `close` stops them and removes the directory. The shards
   * are spread over two groups, so that calls span groups; `groups: undefined` selects the default of `openNode`.
   */
  static async open(
    size: number,
    options: {
      network?: MemoryNetwork
      bootstrap?: Partial<BootstrapOptions>
      node?: Partial<MemberOptions>
      record?: boolean
      /** Creates each node's transport. Default: plain TCP. */
      transport?: (address: string) => Transport
    } = {},
  ): Promise<TestCluster> {
    const directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    const ports = await freePorts(size)
    const nodes = ports.map((port, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${port}` }))
    const cluster = new TestCluster(directory, { nodes, groups: 2, ...options.bootstrap }, options.network ?? null)
    if (options.record) cluster.history = new History()
    try {
      const own = (address: string) => options.transport && { transport: options.transport(address) }
      await Promise.all(nodes.map(({ id, address }) => cluster.start(id, { ...options.node, ...own(address) })))
      // A majority can serve before the remaining initial members have learned that they are members.
      await until(() => [...cluster.nodes.values()].every((node) => node.status().state === 'member'))
    } catch (error) {
      await cluster.close()
      throw error
    }
    return cluster
  }

  get members(): readonly ClusterNode[] {
    return this.bootstrap.nodes ?? []
  }

  get addresses(): string[] {
    return this.members.map(({ address }) => address)
  }

  async start(id: string, options: Partial<MemberOptions> = {}): Promise<Node> {
    const { address } = this.members.find((member) => member.id === id)!
    const location = join(this.directory, id)
    const transport = this.network?.transport(address) ?? tcp({ listen: address })
    const node = await openNode({
      id,
      location,
      bootstrap: this.bootstrap,
      transport,
      requestTimeoutMs,
      ...usualThreadMode,
      ...options,
    })
    this.nodes.set(id, node)
    return this.#record(node, id)
  }

  async stop(id: string): Promise<void> {
    const node = this.nodes.get(id)
    this.nodes.delete(id)
    await node?.close()
  }

  async openClient(options: Partial<ClientOptions> = {}): Promise<Node> {
    const name = `client-${++this.#clients}`
    const transport = this.network?.transport(name) ?? tcp()
    return this.#record(
      await openNode({ role: 'client', transport, seeds: this.addresses, requestTimeoutMs, ...options }),
      name,
    )
  }

  #record(node: Node, client: string): Node {
    return this.history === null ? node : recordNode(node, this.history, client)
  }

  /** Returns the id of a node that reports itself as the group's leader, or undefined if none does. */
  leaderOf(group: number): string | undefined {
    for (const [id, node] of this.nodes) {
      if (node.status().groups.some((status) => status.group === group && status.role === 'leader')) return id
    }
    return undefined
  }

  /** Waits until the group has a leader, and returns its id. */
  async waitForLeader(group: number): Promise<string> {
    await until(() => this.leaderOf(group) !== undefined, `group ${group} has a leader`)
    return this.leaderOf(group)!
  }

  async close(): Promise<void> {
    await Promise.all([...this.nodes.keys()].map((id) => this.stop(id)))
    await rm(this.directory, { recursive: true, force: true })
  }
}

/**
 * Starts a cluster of `size` nodes, calls `run`, checks that the recorded operations are linearizable, and closes the
 * cluster.
 */
export async function withCluster(
  size: number,
  run: (cluster: TestCluster) => Promise<void>,
  bootstrap: Partial<BootstrapOptions> = {},
  node: Partial<MemberOptions> = {},
): Promise<void> {
  const cluster = await TestCluster.open(size, { bootstrap, node, record: true })
  try {
    await run(cluster)
    checkRecorded(cluster.history!)
  } finally {
    await cluster.close()
  }
}
