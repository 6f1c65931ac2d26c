/**
 * Site starts nodes the way deployment scripts do, each with a data directory, an id and an address that the test can
 * change freely. It uses real LevelDB directories and real sockets.
 */

import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { type ClusterNode, type MemberOptions, type Node, openNode } from '../../src/index.js'
import type { Refusal } from '../../src/transport/rpc/messenger.js'
import { tcp } from '../../src/transport/tcp.js'
import { freePorts, withTempDirectory } from './directories.js'
import { usualThreadMode } from './thread-mode.js'

export class Site {
  readonly directory: string
  readonly nodes = new Map<string, Node>()
  readonly addresses = new Map<string, string>()
  readonly refusals: Refusal[] = []
  readonly failures: unknown[] = []

  constructor(directory: string) {
    this.directory = directory
  }

  location(id: string): string {
    return join(this.directory, id)
  }

  address(id: string): string {
    return this.addresses.get(id)!
  }

  /** Assigns new free addresses to these nodes. */
  async assignAddresses(...ids: string[]): Promise<void> {
    const ports = await freePorts(ids.length)
    for (const [at, id] of ids.entries()) this.addresses.set(id, `127.0.0.1:${ports[at]}`)
  }

  /** Returns a bootstrap list of these nodes with their current addresses. */
  list(...ids: string[]): ClusterNode[] {
    return ids.map((id) => ({ id, address: this.address(id) }))
  }

  async open(id: string, options: Partial<MemberOptions> = {}): Promise<Node> {
    const transport = tcp({ listen: this.address(id) })
    const node = await openNode({
      id,
      location: this.location(id),
      transport,
      requestTimeoutMs: 20_000,
      ...usualThreadMode,
      ...options,
    })
    this.nodes.set(id, node)
    node.on('refused', (refusal) => this.refusals.push(refusal))
    // A failure during opening was emitted before a listener could be attached.
    const { failure } = node.status()
    if (failure !== null) this.failures.push(failure)
    node.on('failure', (later) => this.failures.push(later))
    return node
  }

  /** Bootstraps a cluster with these nodes as its initial members, and with shards in two groups. */
  async bootstrap(...ids: string[]): Promise<Node[]> {
    await this.assignAddresses(...ids)
    const bootstrap = { nodes: this.list(...ids), groups: 2 }
    return Promise.all(ids.map((id) => this.open(id, { bootstrap })))
  }

  async close(...ids: string[]): Promise<void> {
    await Promise.all(
      ids.map(async (id) => {
        const node = this.nodes.get(id)
        this.nodes.delete(id)
        await node?.close()
      }),
    )
  }

  async wipe(id: string): Promise<void> {
    await this.close(id)
    await rm(this.location(id), { recursive: true })
  }

  /**
   * Returns whether every group is led by an open node and has exactly these voters, all live and holding a replica.
   */
  isReplicatedOn(...ids: string[]): boolean {
    if (!ids.every((id) => this.nodes.get(id)?.status().groups.length === 3)) return false
    const led = [...this.nodes.values()].flatMap((node) => node.status().groups).filter(({ role }) => role === 'leader')
    const isHealthy = led.every(
      ({ voters, learners, live }) =>
        [...voters].sort().join() === ids.join() && learners.length === 0 && live === ids.length,
    )
    return new Set(led.map(({ group }) => group)).size === 3 && isHealthy
  }
}

export function withSite(run: (site: Site) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const site = new Site(directory)
    try {
      await run(site)
    } finally {
      await site.close(...site.nodes.keys())
    }
  })
}
