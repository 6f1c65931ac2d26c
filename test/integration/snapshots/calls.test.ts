/** Tests snapshots, read-only transactions and `follow` on each kind of store, with default options. */

import { join } from 'node:path'
import { expect } from 'chai'
import { type FollowEvent, type LocalStore, type Node, openLocal, type Store } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { shell } from '../../command/support.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { sized } from '../../support/thorough.js'
import { collect, failureOf, text } from '../transactions/support.js'

const secret = 'nodes'.padEnd(32, '.')
const rule = { secret: 'reader'.padEnd(32, '.'), readOnly: true, prefix: 'test ' }
const names = Array.from({ length: 12 }, (_, at) => `k${at + 10}`)
const codeOf = async (call: Promise<unknown>) => (await failureOf(call)).code

async function next(events: AsyncIterable<FollowEvent<unknown, unknown>>, count: number) {
  const found: string[] = []
  while (found.length < count) {
    const { value } = await events[Symbol.asyncIterator]().next()
    found.push([value.type, value.key, value.value].join(' ').trim())
  }
  return found
}

describe('a snapshot', () => {
  let cluster: TestCluster
  let client: Node
  let local: LocalStore
  /** The reader, and another connection that writes. */
  const stores: Record<string, [Store, Store]> = {}
  let tests = 0

  before(async () => {
    const transport = (listen: string) => tcp({ listen, secret, clients: [rule] })
    cluster = await TestCluster.open(3, { transport })
    client = await cluster.openClient({ transport: tcp({ secret: rule.secret }) })
    local = await openLocal({ location: join(cluster.directory, 'local') })
    const memory = await openMemory()
    const [first, second] = [...cluster.nodes.values()]
    stores.member = [first!.kv, second!.kv]
    stores['restricted client'] = [client.kv, second!.kv]
    stores['local store'] = [local.kv, local.kv]
    stores['store in memory'] = [memory.kv, memory.connect().kv]
  })

  after(async () => {
    await Promise.all([client.close(), local.close()])
    await cluster.close()
  })

  for (const kind of ['member', 'restricted client', 'local store', 'store in memory'])
    describe(`of a ${kind}`, () => {
      let [kv, writer] = [] as unknown as [Store, Store]
      let prefix = ''
      const fill = (value: number) => Promise.all(names.map((name) => writer.view(prefix).put(name, value)))

      beforeEach(async () => {
        ;[kv, writer] = stores[kind]!
        prefix = `test é${tests++}/`
        await fill(1)
      })

      it('shows one point in time in every reading call', async () => {
        const readAll = async (source: Pick<Store, 'get' | 'getMany' | 'scan' | 'keys' | 'values' | 'count'>) => [
          await source.get(`${prefix}k10`),
          await source.getMany([...names, 'new'].map((name) => prefix + name)),
          await collect(source.scan({ prefix, pageEntries: 2 })),
          await collect(source.keys({ prefix, reverse: true, limit: 3 })),
          await collect(source.values({ prefix, gt: `${prefix}k15` })),
          await source.count({ prefix }),
        ]
        const before = await readAll(kv)
        await using snapshot = await kv.snapshot()
        await fill(2)
        await writer.clear({ prefix, limit: 5 })
        await writer.put(`${prefix}new`, '')
        expect(await readAll(snapshot)).to.deep.equal(before)
      })

      it('keeps the keys and the TTLs that it had, although a lease ends', async () => {
        const lease = writer.lease({ ttlMs: 600_000 })
        await writer.put(`${prefix}leased`, '', { lease })
        await writer.put(`${prefix}timed`, '', { ttlMs: 600_000 })
        await using snapshot = await kv.snapshot({ prefix })
        const read = () =>
          Promise.all(['leased', 'timed', 'k10', 'absent'].map((name) => snapshot.ttlMs(prefix + name)))
        const before = await read()
        for (const ttlMs of before.slice(0, 2)) expect(ttlMs).to.be.within(500_000, 600_000)
        expect(before.slice(2)).to.deep.equal([Number.POSITIVE_INFINITY, undefined])
        const later = await kv.snapshot()
        await Promise.all([lease.revoke(), writer.touch(`${prefix}timed`, { ttlMs: Number.POSITIVE_INFINITY })])
        await later.close()
        expect(await read()).to.deep.equal(before)
      })

      for (const tag of ['view/', '{tag}'])
        it(`serves the indexes and pages of the view ${tag}`, async () => {
          const viewOf = (store: Store) =>
            store
              .view<number>(prefix + tag)
              .withKeyParts<[number]>()
              .withUniqueIndex('value', (value) => value)
          for (const key of [1, 2, 3]) await viewOf(writer).put([key], -key)
          await using snapshot = await kv.snapshot({ prefix: prefix + tag })
          await viewOf(writer).clear()
          await viewOf(writer).put([9], -1)
          const view = snapshot.view(viewOf(kv))
          expect((await view.indexes.value.get(-1))?.key).to.deep.equal([1])
          expect((await view.indexes.value.page()).entries.map(({ value }) => value)).to.deep.equal([-3, -2, -1])
          const { entries } = await view.page({ cursor: (await view.page({ limit: 1 })).next })
          expect(entries.map(({ value }) => value)).to.deep.equal([-2, -3])
          expect(view).to.not.have.property('put')
        })

      it('refuses reads beyond its range, and after it is closed', async () => {
        const snapshot = await kv.snapshot({ prefix: `${prefix}k1` })
        expect([await snapshot.count(), await snapshot.count({ gt: `${prefix}k17` })]).to.deep.equal([10, 2])
        for (const read of [
          () => snapshot.get(`${prefix}k20`),
          () => snapshot.count({ gt: `${prefix}k20` }),
          () => collect(snapshot.view(kv.view(prefix)).scan()),
        ])
          expect(await codeOf(read())).to.equal('OUTSIDE_SNAPSHOT')
        expect(() => snapshot.cursor).to.throw(/withCursor/)
        expect(() => snapshot.view(prefix as never)).to.throw(/Expected a view/)
        const foreign = (await openMemory()).kv.view(prefix)
        expect(() => snapshot.view(foreign)).to.throw(/another store/)
        await snapshot.close()
        expect(await codeOf(snapshot.count())).to.equal('CLOSED')
        await using empty = await kv.snapshot({ prefix, lt: '' })
        expect(await empty.count()).to.equal(0)
      })

      it('is adopted by its id, and lasts until its last reader closes it', async () => {
        const first = await kv.snapshot({ prefix })
        const { id } = first
        const second = await writer.snapshot({ id })
        await first.close()
        await writer.clear({ prefix })
        expect(await second.count()).to.equal(names.length)
        for (const options of [{ id: id.slice(0, -1) }, { id, withCursor: true }, { id, prefix: 'other' }])
          expect(await codeOf(kv.snapshot(options))).to.equal('INVALID_ARGUMENT')
        await second.close()
        expect(await failureOf(kv.snapshot({ id }))).to.include({ code: 'SNAPSHOT_LOST', retryable: true })
      })

      it('has whole transactions, and a cursor with neither gap nor duplicate', async () => {
        let isRunning = true
        const transfers = [0, 1, 2, 3].map(async (at) => {
          while (isRunning)
            await writer
              .view(prefix)
              .transaction((view) => [2, -1, -1].map((by, own) => view.increment(names[3 * at + own]!, by)))
        })
        const snapshots = []
        try {
          while (snapshots.length < sized(4, 10)) snapshots.push(await kv.snapshot({ prefix, withCursor: true }))
        } finally {
          isRunning = false
          await Promise.all(transfers)
        }
        await writer.clear({ prefix })
        const view = kv.view<number>(prefix)
        for (const snapshot of snapshots) {
          const entries = await collect(snapshot.view(view).scan())
          expect(entries.reduce((sum, { value }) => sum + value, 0)).to.equal(names.length)
          const versions = new Map(entries.map(({ key, version }) => [key, version]))
          for await (const event of view.watch({ cursor: snapshot.cursor })) {
            if (event.type === 'delete' && versions.delete(event.key) && versions.size === 0) break
            if (event.type !== 'put') continue
            expect(event.version).to.equal(versions.get(event.key)! + 1)
            versions.set(event.key, event.version)
          }
          await snapshot.close()
        }
      })

      it('lets a report finish in its second run, while transactions write its range', async () => {
        let runs = 0
        const report = await kv.view<number>(prefix).transaction(
          async (view) => {
            const count = await view.count()
            runs++
            await writer.view(prefix).transaction((own) => [own.put(`new ${runs}`, 0), own.increment('k10')])
            return [count, (await collect(view.scan())).length, (await view.get('k10'))?.value]
          },
          { readOnly: true },
        )
        expect([runs, ...report]).to.deep.equal([2, 13, 13, 2])
      })

      it('is loaded and followed by `follow`, which resumes from its cursor', async () => {
        const range = { gte: 'k20' }
        const follower = kv.view(prefix).follow(range)
        expect(await next(follower, 1)).to.deep.equal(['reset'])
        await writer.view(prefix).put('k21', 2)
        expect(await next(follower, 2)).to.deep.equal(['put k20 1', 'put k21 1'])
        expect(follower.cursor).to.equal(undefined)
        expect(await next(follower, 2)).to.deep.equal(['loaded', 'put k21 2'])
        const rest = collect(follower)
        await follower.close()
        expect(await rest).to.deep.equal([])
        await writer.view(prefix).delete('k20')
        await using resumed = kv.view(prefix).follow({ ...range, cursor: follower.cursor })
        expect(await next(resumed, 1)).to.deep.equal(['delete k20'])
        const controller = new AbortController()
        const single = kv.view(prefix).follow({ key: 'k10', signal: controller.signal })
        expect(await next(single, 3)).to.deep.equal(['reset', 'put k10 1', 'loaded'])
        controller.abort()
        expect(await failureOf(collect(single))).to.equal(controller.signal.reason)
      })
    })

  it('gives a restricted client no other keys, and keeps no others on its behalf', async () => {
    const [kv, writer] = stores['restricted client']!
    await writer.put('private', 'secret')
    await using whole = await writer.snapshot()
    for (const options of [{}, { prefix: 'private' }, { id: whole.id }]) {
      await using snapshot = await kv.snapshot(options)
      for (const read of [() => snapshot.get('private'), () => snapshot.ttlMs('private'), () => snapshot.count()])
        expect(await codeOf(read())).to.equal('NOT_ALLOWED')
    }
    await using own = await kv.snapshot()
    await using adopted = await writer.snapshot({ id: own.id })
    expect([await codeOf(adopted.get('private')), await codeOf(adopted.count())]).to.deep.equal(['REFUSED', 'REFUSED'])
    expect(await codeOf(collect(kv.view('private').follow()))).to.equal('NOT_ALLOWED')
    expect((await failureOf(local.kv.snapshot({ id: whole.id }))).message).to.include('another store')
  })

  it('serves `export --prefix`, also for a client that may not take a backup', async () => {
    await stores
      .member![0].view('test export/')
      .withIndex('all', () => 0)
      .put('key', 1)
    const command = `QUORATE_SECRET=${rule.secret} quorate export - --prefix 'test export/k' --seeds ${cluster.addresses[0]}`
    const { out, error } = await shell(cluster.directory, command)
    expect(out, error).to.equal('{"key":"test export/key","value":"1"}\n')
    expect(error).to.include('omitted the indexes of the view')
  })

  it('keeps a key that expires, and reads more than one reply holds', async () => {
    const { kv } = local
    const keys = names.slice(0, 6)
    await Promise.all(keys.map((key) => kv.put(key, key.padEnd(1_000_000))))
    await using snapshot = await kv.snapshot({ prefix: 'k' })
    await Promise.all(keys.map((key) => kv.put(key, '', { ttlMs: 1 })))
    await until(async () => (await kv.count({ prefix: 'k' })) === 0)
    for (const entries of [await snapshot.getMany(keys), await collect(snapshot.scan())])
      expect(entries.map((entry) => text(entry!.value).trim())).to.deep.equal(keys)
  })

  it('is right after more changes than a replica indexes in one tick', async () => {
    const { kv } = local
    const many = Array.from({ length: 10_000 }, (_, at) => `{many}${at}`)
    await using empty = await kv.snapshot({ prefix: '{many}' })
    await kv.batch(many.map((put) => ({ put, value: '' })))
    expect(await empty.get(many.at(-1)!)).to.equal(undefined)
    expect(await collect(empty.scan({ limit: 1 }))).to.deep.equal([])
    await using full = await kv.snapshot({ prefix: '{many}' })
    await kv.batch(many.map((key) => ({ delete: key })))
    expect([await full.count(), await empty.count()]).to.deep.equal([many.length, 0])
  })

  it('is lost when its local store is reopened', async () => {
    const location = join(cluster.directory, 'reopened')
    const first = await openLocal({ location })
    const { id } = await first.kv.snapshot()
    await first.close()
    await using second = await openLocal({ location })
    expect(await codeOf(second.kv.snapshot({ id }))).to.equal('SNAPSHOT_LOST')
  })

  it('in memory lasts while its reader is connected, and a minute longer', async () => {
    const store = await openMemory()
    const { id } = await store.kv.snapshot()
    await store.advance(3_600_000)
    store.disconnect()
    await store.advance(45_000)
    await (await store.connect().kv.snapshot({ id })).close()
    await store.advance(16_000)
    expect(await codeOf(store.connect().kv.snapshot({ id }))).to.equal('SNAPSHOT_LOST')
  })
})
