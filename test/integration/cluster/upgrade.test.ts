/**
 * Tests rolling upgrades: nodes of this release and of a synthetic next release (test/support/releases.ts) run in one
 * cluster, with real directories and sockets.
 */
import { join } from 'node:path'
import { expect } from 'chai'
import { protocol } from '../../../src/base/protocol.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { describeCluster } from '../../../src/cluster/discovery/seeds.js'
import { type Node, openNode, type QuorateError, RefusedError } from '../../../src/index.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf, until } from '../../support/conditions.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { type Release, useNextRelease } from '../../support/releases.js'

const thisRelease: Release = { openNode, tcp }
const tuning = { electionTimeoutMs: 500, heartbeatIntervalMs: 100 }
const ids = ['n1', 'n2', 'n3']

/** Three nodes, each of whatever release it was started with last. */
class MixedCluster {
  readonly nodes = new Map<string, Node>()
  readonly failures: unknown[] = []
  readonly addresses: readonly string[]
  readonly #folder: string

  constructor(directory: string, ports: readonly number[]) {
    this.#folder = directory
    this.addresses = ports.map((port) => `127.0.0.1:${port}`)
  }

  async start(id: string, release: Release): Promise<Node> {
    const address = this.addresses[ids.indexOf(id)]!
    const nodes = ids.map((each, at) => ({ id: each, address: this.addresses[at]! }))
    const location = join(this.#folder, id)
    const node = await release.openNode({
      id,
      location,
      tuning,
      // The next release counts its entries in a global variable of this thread.
      thread: false,
      transport: release.tcp({ listen: address }),
      bootstrap: { nodes, groups: 1 },
    })
    node.on('failure', (error) => this.failures.push(error))
    this.nodes.set(id, node)
    return node
  }

  async stop(id: string): Promise<void> {
    const node = this.nodes.get(id)
    this.nodes.delete(id)
    await node?.close()
  }

  async restart(id: string, release: Release): Promise<Node> {
    await this.stop(id)
    return this.start(id, release)
  }

  openClient(release: Release): Promise<Node> {
    return release.openNode({
      role: 'client',
      transport: release.tcp(),
      seeds: this.addresses,
      requestTimeoutMs: 30_000,
    })
  }

  /**
   * Waits until the cluster map lists `version` as the highest that a node supports. A node announces its version in
   * the background, so it may serve calls before that.
   */
  async announced(id: string, version: number): Promise<void> {
    const clusterId = Buffer.from(this.nodes.get(id)!.status().clusterId, 'hex')
    const messenger = new Messenger({ transport: tcp(), runtime: systemRuntime, clusterId, nodeId: 'observer' })
    await messenger.open()
    try {
      await until(async () => {
        const { nodes } = await describeCluster(messenger, [this.addresses[ids.indexOf(id)]!], systemRuntime, 30_000)
        return nodes.find((node) => node.id === id)?.maxProtocolVersion === version
      }, `${id} to announce protocol version ${version}`)
    } finally {
      await messenger.close()
    }
  }

  /** Waits until every replica has applied all that there is. */
  async settle(): Promise<void> {
    const replicas = () => [...this.nodes.values()].flatMap((node) => node.status().groups)
    await until(
      () => {
        const ends = new Set(replicas().map(({ group, appliedIndex }) => `${group} ${appliedIndex}`))
        return replicas().length === 2 * ids.length && ends.size === 2
      },
      () => replicas(),
    )
  }
}

async function withMixedCluster(run: (cluster: MixedCluster, directory: string) => Promise<void>): Promise<void> {
  await withTempDirectory(async (directory) => {
    const cluster = new MixedCluster(directory, await freePorts(ids.length))
    try {
      await Promise.all(ids.map((id) => cluster.start(id, thisRelease)))
      await run(cluster, directory)
    } finally {
      await Promise.all([...cluster.nodes.keys()].map((id) => cluster.stop(id)))
    }
  })
}

/**
 * Callers that count up a key each, one increment after the other, until they are stopped; then every key must hold
 * what was acknowledged.
 */
function countUp(client: Node): { readonly counts: readonly number[]; readonly stop: () => Promise<void> } {
  const counts = Array.from({ length: 8 }, () => 0)
  let isStopped = false
  const running = counts.map(async (_, at) => {
    while (!isStopped) {
      await client.kv.increment(`count ${at}`)
      counts[at]!++
    }
  })
  const stop = async () => {
    isStopped = true
    await Promise.all(running)
    const found = await Promise.all(counts.map((_, at) => client.kv.increment(`count ${at}`, 0)))
    expect(found.map(({ value }) => Number(value))).to.deep.equal(counts)
  }
  return { counts, stop }
}

const codeOf = (error: unknown) => (error as QuorateError | undefined)?.code

describe('an upgrade to a future release', () => {
  const next = useNextRelease()

  it('loses nothing and stops no replica under load, and writes new entry types only after the last node', async () => {
    await withMixedCluster(async (cluster, directory) => {
      const client = await cluster.openClient(thisRelease)
      try {
        const load = countUp(client)
        const more = async () => {
          const before = load.counts.reduce((sum, count) => sum + count, 0)
          await until(() => load.counts.reduce((sum, count) => sum + count, 0) > before + 100)
        }
        for (const id of ['n1', 'n2']) {
          const node = await cluster.restart(id, next)
          await until(() => node.status().state === 'member')
          // Its entries go to those that are not upgraded yet.
          await node.cluster.transfer(1, id, { timeoutMs: 20_000 })
          await more()
          expect(next.newEntries, `after the upgrade of ${id}`).to.equal(0)
        }
        await cluster.restart('n3', next)
        await until(() => next.newEntries > 100)
        await load.stop()
        await cluster.settle()
        expect(cluster.failures).to.deep.equal([])

        // The cluster has gone on for good: nodes of this release are refused, its clients are not.
        await cluster.stop('n3')
        const refusal = await failureOf(cluster.start('n3', thisRelease))
        expect(refusal).to.be.instanceOf(RefusedError).with.property('code', 'WRONG_PROTOCOL')
        const later = protocol.latest + 1
        expect((refusal as Error).message).to.include(
          `is at protocol version ${later}, but this release supports at most ${protocol.latest}: start a release that supports version ${later}`,
        )
        const joining = thisRelease.openNode({
          location: join(directory, 'n4'),
          thread: false,
          transport: tcp({ listen: '127.0.0.1:0' }),
          seeds: cluster.addresses,
        })
        expect(codeOf(await failureOf(joining))).to.equal('WRONG_PROTOCOL')
        const late = await cluster.openClient(thisRelease)
        expect(Number((await late.kv.increment('count 0')).value)).to.equal(load.counts[0]! + 1)
        await late.close()
      } finally {
        await client.close()
      }
    })
  })

  it('a node that is downgraded too late reports it, keeps its data intact, and serves after a new upgrade', async () => {
    await withMixedCluster(async (cluster) => {
      await (await cluster.restart('n1', next)).kv.put('a', '1')
      await cluster.announced('n1', protocol.latest + 1)
      // While the others support only this release's version, there is a way back.
      await (await cluster.restart('n1', thisRelease)).kv.put('a', '2')
      await cluster.announced('n1', protocol.latest)
      await (await cluster.restart('n1', next)).kv.put('a', '3')
      await cluster.announced('n1', protocol.latest + 1)
      await cluster.stop('n1')
      for (const id of ['n2', 'n3']) await (await cluster.restart(id, next)).kv.put('a', '4')
      await until(async () => {
        await cluster.nodes.get('n2')!.kv.put('a', '5')
        return next.newEntries > 0
      }, 'a log entry of the next release')
      expect(cluster.failures).to.deep.equal([])
      const back = await cluster.start('n1', thisRelease)
      await until(() => codeOf(back.status().failure) === 'WRONG_PROTOCOL')
      cluster.failures.length = 0
      await cluster.restart('n1', next)
      await cluster.settle()
      expect(cluster.failures).to.deep.equal([])
    })
  })

  it('a release that writes a new entry type too early stops older replicas, and corrupts nothing', async () => {
    await withMixedCluster(async (cluster) => {
      next.writesFrom = 1
      const node = await cluster.restart('n1', next)
      await until(() => node.status().state === 'member')
      await node.cluster.transfer(1, 'n1', { timeoutMs: 20_000 })
      await node.kv.put('a', '1')
      const others = ['n2', 'n3']
      await until(() => others.every((id) => codeOf(cluster.nodes.get(id)!.status().failure) === 'WRONG_PROTOCOL'))
      for (const id of others) await cluster.stop(id)
      expect(new Set(cluster.failures.map(codeOf))).to.deep.equal(new Set(['WRONG_PROTOCOL']))
      cluster.failures.length = 0
      await Promise.all(others.map((id) => cluster.start(id, next)))
      expect(String((await node.kv.get('a'))?.value)).to.equal('1')
      await cluster.settle()
      expect(cluster.failures).to.deep.equal([])
    })
  })
})
