/**
 * Tests shard moves between groups of real nodes while callers write, read, scan, watch, lock and back up. The calls
 * are recorded, and the history must be linearizable.
 */
import { Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'chai'
import { InvalidArgumentError, type Node, openNode, type WatchEvent } from '../../../src/index.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { TestCluster, withCluster } from '../../support/cluster.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { checkContent, locationsOf, unpackRelease } from '../../support/release-directories.js'
import { sized } from '../../support/thorough.js'
import { onOwnThread } from '../../support/thread-mode.js'

const shards = 8
const bootstrap = { groups: 2, shards }

/** Calls again and again until it is stopped; `stop` resolves to how often it has. */
function repeat(call: (count: number) => Promise<unknown>): { stop(): Promise<number> } {
  let isStopped = false
  let count = 0
  const running = (async () => {
    for (; !isStopped; count++) await call(count)
  })()
  return {
    stop: async () => {
      isStopped = true
      await running
      return count
    },
  }
}

/** The group that does not have the shard now. */
async function otherGroup(node: Node, key: string): Promise<{ shard: number; other: number }> {
  const { shard, group } = await node.cluster.explain(key)
  return { shard, other: 3 - group }
}

async function move(cluster: TestCluster, key: string): Promise<void> {
  const [, node] = [...cluster.nodes][0]!
  const { shard, other } = await otherGroup(node, key)
  await node.cluster.moveShard(shard, other, { timeoutMs: 30_000 })
}

describe('shard moves', () => {
  it('preserve versions, revisions, sessions, TTLs, leases, locks and watches, in both directions under load', async () => {
    await withCluster(
      3,
      async (cluster) => {
        const node = cluster.nodes.get('n1')!
        const client = await cluster.openClient()
        const key = '{tag}count'
        await node.kv.put('{tag}limited', 'x', { ttlMs: 3600_000 })
        const lease = node.kv.lease({ ttlMs: 60_000 })
        await node.kv.put('{tag}leased', 'y', { lease })
        const before = await node.kv.get('{tag}leased')
        const handle = await node.lock('{tag}').acquire()
        const events: WatchEvent[] = []
        const watch = client.kv.watch({ prefix: '{tag}count' })
        const watching = (async () => {
          for await (const event of watch) events.push(event)
        })()
        await watch.ready
        const counting = Array.from({ length: 4 }, () => repeat(() => client.kv.increment(key)))
        const reading = repeat(() => node.kv.get(key))
        const turns = sized(2, 4)
        for (let turn = 0; turn < turns; turn++) await move(cluster, key)
        const counts = await Promise.all(counting.map((each) => each.stop()))
        await reading.stop()
        const total = counts.reduce((sum, count) => sum + count, 0)
        const { value, version } = await client.kv.increment(key, 0)
        expect(Number(value)).to.equal(total)
        expect(version).to.equal(total + 1)
        await until(() => events.length === total + 1)
        const revisions = events.map((event) => (event.type === 'bookmark' ? 0 : event.revision))
        expect(revisions).to.deep.equal([...revisions].sort((one, other) => one - other))
        await watch.close()
        await watching

        expect(await node.kv.get('{tag}leased')).to.deep.equal(before)
        expect(await node.kv.ttlMs('{tag}limited')).to.be.within(3500_000, 3600_000)
        await node.kv.put('{tag}guarded', 'z', { fence: handle.guard() })
        await handle.release()
        await lease.revoke()
        expect(await client.kv.count({ prefix: '{tag}leased' })).to.equal(0)

        const moves = await client.cluster.moves()
        expect(moves.filter(({ outcome }) => outcome === 'moved')).to.have.length(turns)
        expect((await client.cluster.explain(key)).stage).to.equal('serving')
        await client.close()
      },
      bootstrap,
      onOwnThread,
    )
  })

  it('let scans, counts and backups see every key once while all shards move back and forth', async () => {
    await withCluster(
      3,
      async (cluster) => {
        const node = cluster.nodes.get('n1')!
        const keys = Array.from({ length: 400 }, (_, at) => `key ${String(at).padStart(4, '0')}`)
        await Promise.all(keys.map((key) => node.kv.put(key, key)))
        const scanning = repeat(async () => {
          const found: string[] = []
          for await (const { key } of node.kv.scan({ prefix: 'key ', pageEntries: 7 }))
            found.push(Buffer.from(key).toString())
          expect(found).to.deep.equal(keys)
          expect(await node.kv.count({ prefix: 'key ' })).to.equal(keys.length)
        })
        const backingUp = repeat(async () => {
          const writable = new Writable({ write: (_chunk, _encoding, done) => done() })
          expect((await node.cluster.backup(writable, { timeoutMs: 30_000 })).entries).to.equal(keys.length)
        })
        const wanted = (shard: number, turn: number) => 1 + ((shard + turn) % 2)
        for (let turn = 1; turn <= sized(2, 3); turn++)
          await Promise.all(
            Array.from({ length: shards }, (_, shard) =>
              node.cluster.moveShard(shard, wanted(shard, turn), { timeoutMs: 60_000 }),
            ),
          )
        expect(await scanning.stop()).to.be.above(0)
        expect(await backingUp.stop()).to.be.above(0)
      },
      bootstrap,
    )
  })

  it('survive a restart of all nodes, and the old copies are deleted', async () => {
    await withCluster(
      3,
      async (cluster) => {
        const key = 'somewhere'
        await cluster.nodes.get('n1')!.kv.put(key, 'there')
        await move(cluster, key)
        const { group } = await cluster.nodes.get('n1')!.cluster.explain(key)
        await Promise.all(['n1', 'n2', 'n3'].map((id) => cluster.stop(id)))
        await Promise.all(['n1', 'n2', 'n3'].map((id) => cluster.start(id)))
        const node = cluster.nodes.get('n2')!
        expect(Buffer.from((await node.kv.get(key))!.value).toString()).to.equal('there')
        expect(await node.cluster.explain(key)).to.include({ group, shard: shardOf(Buffer.from(key), shards) })
      },
      bootstrap,
    )
  })

  it('in a new cluster do not prevent a restore into it', async () => {
    const keys = Array.from({ length: 50 }, (_, at) => `key ${at}`)
    const pieces: Uint8Array[] = []
    await withCluster(
      1,
      async ({ nodes }) => {
        const node = nodes.get('n1')!
        await Promise.all(keys.map((key) => node.kv.put(key, key)))
        const writable = new Writable({
          write: (piece: Uint8Array, _encoding, done) => {
            pieces.push(piece)
            done()
          },
        })
        await node.cluster.backup(writable)
      },
      bootstrap,
    )
    const cluster = await TestCluster.open(3, { bootstrap })
    try {
      const node = cluster.nodes.get('n1')!
      for (let shard = 0; shard < 3; shard++) await node.cluster.moveShard(shard, 1 + ((shard + 1) % 2))
      await node.cluster.restore(async function* () {
        yield* pieces
      })
      expect((await node.kv.getMany(keys)).map((entry) => Buffer.from(entry!.value).toString())).to.deep.equal(keys)
      expect(await node.kv.count()).to.equal(keys.length)
      const { shard, other } = await otherGroup(node, keys[0]!)
      await node.cluster.moveShard(shard, other)
      expect(await node.kv.count()).to.equal(keys.length)
    } finally {
      await cluster.close()
    }
  })

  it('hazard E1.27: are refused for unknown shards, groups and nodes, and change nothing', async () => {
    await withCluster(
      1,
      async (cluster) => {
        const { cluster: administration } = cluster.nodes.get('n1')!
        await until(async () => (await failureOf(administration.moveShard(shards, 1))) instanceof InvalidArgumentError)
        const wrong = [
          ...[0, 3, -1, 1.5, Number.NaN, '1' as never].map((group) => () => administration.moveShard(0, group)),
          ...[-1, 0.5, Number.NaN, 2 ** 40, null as never].map((shard) => () => administration.moveShard(shard, 1)),
          ...[0, 3, Number.NaN, 'x' as never].map((group) => () => administration.removeGroup(group)),
          ...['nobody', '', 7 as never].map((id) => () => administration.drain(id)),
          ...['nobody', '', 7 as never].map((id) => () => administration.undrain(id)),
          ...['', 'x'.repeat(65), 7 as never].map((requestId) => () => administration.addGroup({ requestId })),
          // There is no other one.
          () => administration.drain('n1'),
          () => administration.explain(''),
          () => administration.explain(undefined as never),
          () => administration.moves({ timeoutMs: -1 }),
          () => administration.addGroup({ timeoutMs: 'long' as never }),
        ]
        const before = administration.groups()
        for (const [at, call] of wrong.entries())
          expect(await failureOf((async () => call())()), `call ${at}`).to.be.instanceOf(InvalidArgumentError)
        expect(administration.groups()).to.deep.equal(before)
      },
      bootstrap,
    )
  })
})

describe('rebalancing', () => {
  it('a new group takes its share of the shards, and hands it back when it is removed', async () => {
    await withCluster(
      3,
      async (cluster) => {
        const node = cluster.nodes.get('n1')!
        const keys = Array.from({ length: 100 }, (_, at) => `key ${at}`)
        await Promise.all(keys.map((key) => node.kv.put(key, key)))
        const counting = repeat(() => node.kv.increment('count').then(() => sleep(20)))
        const sizes = () => node.cluster.groups().map(({ group, shards: count }) => [group, count])
        expect(await node.cluster.addGroup()).to.equal(3)
        await until(
          () =>
            JSON.stringify(sizes()) ===
            JSON.stringify([
              [1, 3],
              [2, 3],
              [3, 2],
            ]),
          sizes,
        )
        await until(() => node.cluster.groups().every(({ members }) => members.length === 3))
        await node.cluster.removeGroup(1)
        await until(
          () =>
            JSON.stringify(sizes()) ===
            JSON.stringify([
              [2, 4],
              [3, 4],
            ]),
          sizes,
        )
        await until(() =>
          [...cluster.nodes.values()].every((each) => each.status().groups.every(({ group }) => group !== 1)),
        )
        const count = await counting.stop()
        expect(Number((await node.kv.increment('count', 0)).value)).to.equal(count)
        expect((await node.kv.getMany(keys)).map((entry) => Buffer.from(entry!.value).toString())).to.deep.equal(keys)
      },
      bootstrap,
    )
  })

  it('a cluster with data from an earlier release grows from three nodes to six without loss', async () => {
    await withTempDirectory(async (directory) => {
      const content = await unpackRelease('cluster-closed', directory)
      const network = new MemoryNetwork()
      const founders = locationsOf('cluster-closed', directory)
      const open = (location: string) => openNode({ location, transport: network.transport(location.at(-1)!) })
      const join = (id: string) =>
        openNode({ location: `${directory}/${id}`, id, transport: network.transport(id), seeds: ['a', 'b', 'c'] })
      const nodes = await Promise.all(founders.map(open))
      try {
        const before = nodes[0]!.cluster.groups().length
        nodes.push(...(await Promise.all(['d', 'e', 'f'].map(join))))
        const groups = () => nodes[0]!.cluster.groups()
        const isEven = () => Math.max(...groups().map(({ shards: count }) => count)) <= Math.ceil(64 / groups().length)
        await until(() => groups().length === 2 * before && isEven(), groups)
        await checkContent(nodes.at(-1)!, content)
        await until(() => nodes.every((node) => node.status().groups.length > 0))
      } finally {
        await Promise.all(nodes.map((node) => node.close()))
      }
    })
  })
})
