/**
 * Tests calls that a node receives before it has rejoined its cluster with an empty data directory. Until then it knows
 * only the shards and groups of its own `bootstrap` options, which may differ from the cluster's.
 */
import { expect } from 'chai'
import { type BootstrapOptions, fromKv, type Node, toArray, type Watch } from '../../../src/index.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { Queue } from '../../../src/queue/index.js'
import { failureOf } from '../../support/conditions.js'
import { withSite } from '../../support/site.js'

const ids = ['a', 'b', 'c']
const layout = { shards: 12, groups: 3, replicas: 3 }
const keys = Array.from({ length: 40 }, (_, at) => `old/${at + 10}`)
const text = (bytes: Uint8Array | undefined) => bytes && Buffer.from(bytes).toString()

interface Rejoin {
  /** The node that lost its data directory. It cannot join until `join` is called. */
  readonly node: Node
  /** The cursor of a watch on `old/` that started before those keys were written. */
  readonly cursor: string
  /** Starts the other nodes, and resolves to one of them. */
  join(): Promise<Node>
}

function withRejoin(options: Partial<BootstrapOptions>, run: (rejoin: Rejoin) => Promise<void>): Promise<void> {
  return withSite(async (site) => {
    const all = [...ids, 'd']
    await site.assignAddresses(...all)
    const bootstrap = { nodes: site.list(...all), ...layout }
    const [a] = await Promise.all(all.map((id) => site.open(id, { bootstrap })))
    const watch = a!.kv.watch({ prefix: 'old/' })
    await watch.ready
    const { cursor } = watch
    await watch.close()
    await Promise.all(keys.map((key) => a!.kv.put(key, key, { ttlMs: 600_000 })))
    const { shard, group } = await a!.cluster.explain(keys[0]!)
    await a!.cluster.moveShard(shard, (group % layout.groups) + 1)
    await site.close(...all)
    await site.wipe('d')
    const node = await site.open('d', { bootstrap: { ...bootstrap, ...options }, requestTimeoutMs: 60_000 })
    const join = async () => (await Promise.all(ids.map((id) => site.open(id, { bootstrap }))))[0]!
    await run({ node, cursor, join })
    expect(site.failures).to.deep.equal([])
  })
}

async function collect<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const all: Item[] = []
  for await (const item of items) all.push(item)
  return all
}

async function keysSeenBy(watch: Watch, count: number): Promise<unknown[]> {
  const seen: unknown[] = []
  for await (const event of watch) if (event.type === 'put' && seen.push(text(event.key)) === count) break
  return seen.sort()
}

describe('calls on a node that is rejoining with an empty data directory', () => {
  const cases = {
    'the same shards and groups': {},
    'fewer groups': { groups: 1 },
    'fewer shards': { shards: 5 },
    'more shards and groups': { shards: 64, groups: 7 },
  }
  for (const [name, options] of Object.entries(cases))
    it(`succeed if its options specify ${name}`, () =>
      withRejoin(options, async ({ node, cursor, join }) => {
        const { kv, locks } = node
        await using lease = kv.lease({ ttlMs: 60_000 })
        const fresh = kv.watch({ prefix: 'new/' })
        const single = kv.watch({ key: 'new/x' })
        const resumed = kv.watch({ prefix: 'old/', cursor })
        expect(resumed.cursor).to.equal(cursor)
        const queue = new Queue<string>(kv, 'mail')
        let worker!: ReturnType<typeof queue.work>
        const job = { job: 'sort', input: fromKv({ prefix: 'old/' }), engine: 'inline' } as const
        const calls = {
          get: kv.getMany(keys).then((found) => found.map((entry) => text(entry?.value))),
          ttl: Promise.all(keys.map((key) => kv.ttlMs(key))).then((all) => all.every((ttlMs) => ttlMs! > 0)),
          scan: collect(kv.keys({ prefix: 'old/' })).then((found) => found.map(text)),
          scanOne: collect(kv.keys({ gte: keys[7]!, lte: keys[7]! })).then((found) => found.map(text)),
          count: kv.count({ prefix: 'old/' }),
          put: Promise.all(keys.map((key) => kv.put(`put/${key}`, '1'))).then(({ length }) => length),
          fenced: kv.increment('{f}n', 2, { fence: { key: '{f}absent', revision: 0 } }).then(({ value }) => value),
          txn: kv.txn({ then: [{ put: '{t}a', value: '1' }] }).then(({ succeeded }) => succeeded),
          leasedPut: kv.put('leased/{u}', '1', { lease }).then(({ version }) => version),
          leasedBatch: kv.batch([{ put: 'leased/{v}', value: '1', lease }]).then(({ revision }) => revision > 0),
          lock: locks.lock('report').run(() => 'held'),
          leader: locks
            .election('cron')
            .campaign()
            .then((handle) => handle.release().then(() => 'led')),
          added: queue.add('hello').then(() => true),
          worked: new Promise((resolve) => {
            worker = queue.work(({ data }) => resolve(data))
          }),
          resumed: keysSeenBy(resumed, keys.length),
          explain: node.cluster.explain(keys[1]!).then(({ shard }) => shard),
          job: node
            .mapReduce({ ...job, output: toArray() })
            .result()
            .then(({ output }) => output.pairs.length),
        }
        const results = Promise.all(
          Object.entries(calls).map(async ([call, result]) => [call, await result.catch((error: unknown) => error)]),
        )
        const other = await join()
        expect(Object.fromEntries(await results)).to.deep.equal({
          get: keys,
          ttl: true,
          scan: keys,
          scanOne: [keys[7]],
          count: keys.length,
          put: keys.length,
          fenced: 2n,
          txn: true,
          leasedPut: 1,
          leasedBatch: true,
          lock: 'held',
          leader: 'led',
          added: true,
          worked: 'hello',
          resumed: keys,
          job: keys.length,
          explain: shardOf(Buffer.from(keys[1]!), layout.shards),
        })
        await worker.close()
        expect(await other.kv.count({ prefix: 'put/' })).to.equal(keys.length)
        expect(await other.kv.count({ prefix: 'leased/' })).to.equal(2)
        await lease.revoke()
        expect(await other.kv.count({ prefix: 'leased/' })).to.equal(0)

        await Promise.all([fresh.ready, single.ready])
        const written = [...keys.map((key) => `new/${key}`), 'new/x']
        await Promise.all(written.map((key) => other.kv.put(key, '1')))
        expect(await keysSeenBy(fresh, written.length)).to.deep.equal(written)
        expect(await keysSeenBy(single, 1)).to.deep.equal(['new/x'])
      }))

  it('are refused if their keys share a shard only by the options of the node', () =>
    withRejoin({ shards: 1, groups: 1 }, async ({ node: { kv }, join }) => {
      const refusals = [
        kv.batch(keys.map((key) => ({ delete: key }))),
        kv.delete(keys[0]!, { fence: { key: keys[1]!, revision: 0 } }),
      ].map(failureOf)
      await join()
      for (const refusal of refusals) expect(await refusal).to.include({ code: 'CROSS_SHARD' })
      expect(await kv.count({ prefix: 'old/' })).to.equal(keys.length)
    }))
})
