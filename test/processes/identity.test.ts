/** Tests clones and a missing volume with `quorate serve` and a secret. */
import type { ChildProcess } from 'node:child_process'
import { createWriteStream } from 'node:fs'
import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { type MemberOptions, type Node, openNode } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { main } from '../command/support.js'
import { endOf, killChild, spawnChild, watchOutput } from '../support/child.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

const secret = 'the secret of the identity tests'

class Site {
  readonly directory: string
  readonly #children: ChildProcess[] = []
  readonly #nodes: Node[] = []

  constructor(directory: string) {
    this.directory = directory
  }

  static run(test: (site: Site, ...addresses: string[]) => Promise<void>): Promise<void> {
    return withTempDirectory(async (directory) => {
      const site = new Site(directory)
      try {
        await test(site, ...(await freeAddresses(4)))
      } finally {
        await Promise.all(site.#children.map((child) => killChild(child)))
        await Promise.all(site.#nodes.map((node) => node.close()))
      }
    })
  }

  command(line: string, variables = {}) {
    const env = { ...process.env, QUORATE_SECRET: secret, ...variables }
    const child = spawnChild(process.execPath, [main, ...line.split(' ')], { env, cwd: this.directory })
    this.#children.push(child)
    return child
  }

  async serve(flags: string): Promise<ChildProcess> {
    const child = this.command(`serve ${flags}`)
    await watchOutput(child.stderr)(/ready in cluster/)
    return child
  }

  async expectFailure(line: string, pattern: RegExp, variables = {}): Promise<void> {
    const { code, error } = await endOf(this.command(line, variables))
    expect(error).to.match(pattern)
    expect(code).to.equal(1)
  }

  /** Opens a member in this process, with `name` as its directory and its default id. */
  async open(name: string, listen: string, options: Partial<MemberOptions>): Promise<Node> {
    const own = { id: name, location: join(this.directory, name), requestTimeoutMs: 60_000 }
    const node = await openNode({ ...own, transport: tcp({ listen, secret }), ...options })
    this.#nodes.push(node)
    return node
  }

  /** Lets `b` and `c` join `a`, closes `a`, and returns `b`. */
  async grow(a: string, b: string, c: string): Promise<Node> {
    const first = await this.open('a', a, { bootstrap: true })
    const others = [await this.open('b', b, { seeds: [a] }), await this.open('c', c, { seeds: [a] })]
    await first.kv.put('order', 'paid')
    await until(async () => (await first.clusterStatus()).groups.every(({ responding }) => responding?.length === 3))
    await first.close()
    return others[0]!
  }
}

describe("a member's identity", function () {
  this.timeout(300_000)

  it('survives a missing volume, a clone and a move', () =>
    Site.run(async (site, a, b, c, elsewhere) => {
      const peer = await site.grow(a, b, c)
      const { clusterId } = peer.status()
      const addressOfA = () => peer.cluster.nodes().find(({ id }) => id === 'a')!.address
      const unmounted = `serve --bootstrap a=${a} --data unmounted`
      await site.expectFailure(unmounted, /`clusterId` forbids.* --cluster-id, --seeds\] \(NO_DATA/, {
        QUORATE_CLUSTER_ID: clusterId,
      })
      await site.expectFailure(unmounted, new RegExp(`--cluster-id ${clusterId}, --seeds.*SECOND_CLUSTER`))
      await site.expectFailure(`${unmounted} --listen ${elsewhere}`, /SECOND_CLUSTER/)

      await cp(join(site.directory, 'a'), join(site.directory, 'copy'), { recursive: true })
      const original = await site.serve(`--bootstrap a=${a} --data a`)
      await site.expectFailure(`serve --id a --data copy --listen ${elsewhere}`, /already running.*ID_IN_USE/)
      expect(addressOfA()).to.equal(a)

      await killChild(original)
      const moved = await site.serve(`--bootstrap a=${elsewhere} --data a`)
      await until(() => addressOfA() === elsewhere)

      await killChild(moved)
      await site.serve(`--bootstrap a=${a} --data new --cluster-id ${clusterId} --seeds ${b}`)
      const get = `get order --seeds ${a}`
      expect((await endOf(site.command(get, { QUORATE_CLUSTER_ID: clusterId }))).out).to.include('paid')
      await site.expectFailure(get, /but `clusterId` is.* QUORATE_CLUSTER_ID\]/, {
        QUORATE_CLUSTER_ID: '0123456789abcdef',
      })
    }))

  it('keeps a sole voter unready while its address leads elsewhere, unless all peers are down', () =>
    Site.run(async (site, a, b, elsewhere) => {
      const first = await site.open('a', a, { bootstrap: true })
      const peer = await site.open('b', b, { seeds: [a] })
      await peer.ready()
      await first.cluster.drain('b')
      await first.cluster.checkStop('b', { wait: true })
      await first.close()
      const transport = tcp({ listen: elsewhere, advertise: a, secret })
      const clone = await site.open('a', a, { transport })
      const isKeptUnready = () => {
        const { identityProblems, catchingUp } = clone.status()
        return identityProblems!.length > 0 && catchingUp!.length > 0
      }
      await until(isKeptUnready)
      await peer.close()
      await clone.ready()
      await site.open('b', b, { seeds: [a] })
      await until(isKeptUnready)
    }))

  it("does not stop a cluster that was restored under a member's id and address", () =>
    Site.run(async (site, a, b, c, elsewhere) => {
      const peer = await site.grow(a, b, c)
      const restoreFrom = join(site.directory, 'backup')
      await peer.cluster.backup(createWriteStream(restoreFrom))
      const filled = await site.open('filled', elsewhere, { id: 'a', bootstrap: true })
      await filled.cluster.restore(restoreFrom)
      await filled.close()
      for (const [name, bootstrap] of Object.entries({ filled: true, restored: { restoreFrom } })) {
        await using node = await site.open(name, a, { id: 'a', bootstrap })
        await node.ready()
        let calls = 0
        node.on('refused', () => calls++)
        await until(() => calls >= 5 || node.status().failure !== null)
        expect(node.status().failure).to.equal(null)
        expect(await node.kv.get('order')).to.not.equal(undefined)
      }
    }))
})
