/**
 * Nodes as scripts start them: each with a folder, an id and an address that a test changes at will. Real LevelDB
 * folders and real sockets.
 */
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { type ClusterNode, type MemberOptions, type Node, openNode } from '../../src/index.js'
import type { Refusal } from '../../src/transport/rpc/messenger.js'
import { tcp } from '../../src/transport/tcp.js'
import { freePorts, withFolder } from './directories.js'

export class Site {
  readonly folder: string
  readonly nodes = new Map<string, Node>()
  readonly addresses = new Map<string, string>()
  readonly refusals: Refusal[] = []
  readonly failures: unknown[] = []

  constructor(folder: string) {
    this.folder = folder
  }

  location(id: string): string {
    return join(this.folder, id)
  }

  address(id: string): string {
    return this.addresses.get(id)!
  }

  /** Gives these nodes free addresses, others than they had. */
  async place(...ids: string[]): Promise<void> {
    const ports = await freePorts(ids.length)
    for (const [at, id] of ids.entries()) this.addresses.set(id, `127.0.0.1:${ports[at]}`)
  }

  /** The founders' list of these nodes, where they are now. */
  list(...ids: string[]): ClusterNode[] {
    return ids.map((id) => ({ id, address: this.address(id) }))
  }

  async open(id: string, options: Partial<MemberOptions> = {}): Promise<Node> {
    const transport = tcp({ listen: this.address(id) })
    const node = await openNode({ id, location: this.location(id), transport, requestTimeoutMs: 20_000, ...options })
    this.nodes.set(id, node)
    node.on('refused', (refusal) => this.refusals.push(refusal))
    // What went wrong while it opened was told before anybody could listen.
    const { failure } = node.status()
    if (failure !== null) this.failures.push(failure)
    node.on('failure', (later) => this.failures.push(later))
    return node
  }

  /** Opens founders by one list. */
  async found(...ids: string[]): Promise<Node[]> {
    await this.place(...ids)
    const bootstrap = { nodes: this.list(...ids) }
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

  /** Whether each group is led by one of the open nodes, and has exactly these as its voters, all alive, and here. */
  isOn(...ids: string[]): boolean {
    if (!ids.every((id) => this.nodes.get(id)?.status().groups.length === 3)) return false
    const led = [...this.nodes.values()].flatMap((node) => node.status().groups).filter(({ role }) => role === 'leader')
    const isWhole = led.every(
      ({ voters, learners, live }) =>
        [...voters].sort().join() === ids.join() && learners.length === 0 && live === ids.length,
    )
    return new Set(led.map(({ group }) => group)).size === 3 && isWhole
  }
}

export function withSite(run: (site: Site) => Promise<void>): Promise<void> {
  return withFolder(async (folder) => {
    const site = new Site(folder)
    try {
      await run(site)
    } finally {
      await site.close(...site.nodes.keys())
    }
  })
}
