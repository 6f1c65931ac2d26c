/** No put bypasses a built index: through any call, on any store, and after whatever happens to the store's state. */
import { createReadStream, createWriteStream } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { type LocalStore, openLocal, type Store } from '../../../src/index.js'
import { openMemory } from '../../../src/testing/index.js'
import { listIndexes } from '../../../src/view/indexes/stored-indexes.js'
import { withSimulatedCluster } from '../../cluster/check/support.js'
import { simulate } from '../../queue/support/simulation.js'
import { withTempDirectory } from '../../support/directories.js'
import { collect, failureOf, gate, keysOf, outcomeOf, useStores } from './support.js'

const numbersOf = (kv: Store, prefix: string) => kv.view<number>(prefix).withUniqueIndex('value', (value) => value)
const keys = [...'abcdefghijklmnopqrstuvwxyz']
/** The distinct outcomes of plain puts that are spread over the shards. */
const plainOutcomes = async (kv: Store, prefix: string) => [
  ...new Set(await Promise.all(keys.map((key) => outcomeOf(kv.put(prefix + key, '1'))))),
]
const catalogKeyOf = (prefix: string) => `quorate/index/${prefix}\0`

const plainPuts: Record<string, (kv: Store, prefix: string) => Promise<unknown>> = {
  put: (kv, prefix) => kv.put(`${prefix}b`, '2'),
  'put of the prefix itself': (kv, prefix) => kv.put(prefix, '2'),
  'put with a lease': async (kv, prefix) => {
    await using lease = kv.lease({ ttlMs: 60_000 })
    await kv.put(`${prefix}b`, '2', { lease })
  },
  increment: (kv, prefix) => kv.increment(`${prefix}a`),
  batch: (kv, prefix) => kv.batch([{ put: `${prefix}b`, value: '2' }]),
  txn: (kv, prefix) => kv.txn({ if: [{ key: `${prefix}a`, absent: true }], else: [{ put: `${prefix}a`, value: '2' }] }),
  getOrPut: (kv, prefix) => kv.getOrPut(`${prefix}b`, '2'),
  update: (kv, prefix) => kv.update(`${prefix}a`, () => '2', { keepExpiry: true }),
  updateMany: (kv, prefix) => kv.updateMany([`${prefix}a`], () => ['2']),
  touch: (kv, prefix) => kv.touch(`${prefix}a`, { ttlMs: 60_000 }),
  'plain view': (kv, prefix) => kv.view(prefix).put('b', 2),
  'wider view': (kv, prefix) => kv.view(prefix.slice(0, -1)).put('/b', 2),
  'transaction that begins elsewhere': (kv, prefix) =>
    kv.transaction((tx) => {
      for (const key of keys) tx.put(`outside ${prefix}${key}`, '2')
      tx.put(`${prefix}b`, '2')
    }),
  'transaction beside an indexed put': (kv, prefix) =>
    kv.transaction((tx) => {
      tx.put(`${prefix}b`, '2')
      for (const [at, key] of keys.slice(0, 10).entries()) tx.view(numbersOf(kv, prefix)).put(`+${key}`, 10 + at)
    }),
}

describe('a built index', () => {
  const stores = useStores()

  for (const kind of ['cluster', 'local store', 'store in memory'])
    for (const tag of ['', '{tag}/'])
      it(`refuses every plain put ${tag ? 'under a tag ' : ''}in a ${kind}, and no delete`, async () => {
        await using memory = await openMemory()
        const [kv, other] = { cluster: [stores.kv, stores.other], 'local store': [stores.local] }[kind] ?? [memory.kv]
        const prefix = stores.prefix + tag
        const numbers = numbersOf(kv!, prefix)
        await numbers.put('a', 1)
        for (const [name, put] of Object.entries(plainPuts)) {
          const { code, message } = await failureOf(put(other ?? kv!, prefix))
          expect(code, name).to.equal('INDEX_MISMATCH')
          expect(message).to.include(`bypass the unique index "value" of the view "${prefix}"`)
        }
        // A lock that a refused transaction had left would outlast this timeout.
        for (const each of [prefix, `outside ${prefix}`, `quorate/index/${prefix}\0\x15`])
          expect(await kv!.count({ prefix: each, timeoutMs: 900 })).to.equal(each.startsWith('outside') ? 0 : 1)
        await kv!.put(prefix.slice(0, -1), 'beside the view')
        await kv!.batch([{ delete: `${prefix}a` }])
        await numbers.put('b', 1)
        await numbers.dropIndex('value')
        expect(await plainOutcomes(kv!, prefix)).to.deep.equal(['ok'])
      })

  it('refuses the puts of a nested indexed view, and those of the outer view into it', async () => {
    const { kv, prefix } = stores
    const [outer, inner] = [numbersOf(kv, prefix), numbersOf(kv, `${prefix}inner/`)]
    await Promise.all([outer.buildIndexes(), inner.buildIndexes()])
    expect((await failureOf(inner.put('a', 1))).message).to.include(`"${prefix}"`)
    expect((await failureOf(outer.put('inner/a', 1))).message).to.include(`"${prefix}inner/"`)
    await outer.put('a', 1)
    await outer.dropIndex('value')
    await inner.put('a', 1)
  })

  it('lists every plain put that was accepted beside its build', async () => {
    const { kv, other, prefix } = stores
    let count = 0
    const hasBegun = gate()
    const write = async (put: (key: string, value: string) => Promise<unknown>) => {
      for (
        let outcome = 'ok';
        outcome !== 'INDEX_MISMATCH';
        outcome = await outcomeOf(put(prefix + ++count, `${count}`))
      ) {
        expect(outcome).to.equal('ok')
        if (count > 50) hasBegun.open()
      }
    }
    const inTransaction = (key: string, value: string) =>
      other.transaction((tx) => [`outside ${key}`, key].map((each) => tx.put(each, value)))
    const writers = [1, 2, 3].flatMap(() => [write((key, value) => other.put(key, value)), write(inTransaction)])
    const numbers = numbersOf(kv, prefix)
    await Promise.all([...writers, hasBegun.opened.then(() => numbers.buildIndexes())])
    expect(await keysOf(numbers.indexes.value.scan())).to.have.members(await collect(numbers.keys()))
  })

  it('no longer refuses anything after its catalog was deleted without its guard', async () => {
    const { kv, other, prefix } = stores
    await numbersOf(kv, prefix).buildIndexes()
    await kv.delete(catalogKeyOf(prefix))
    await Promise.all([other.put(`${prefix}a`, '1'), other.put(`${prefix}a`, '2')])
    expect(await kv.view(prefix).get('a')).to.include({ value: 2 })
    await numbersOf(kv, prefix).buildIndexes()
    expect(await plainOutcomes(other, prefix)).to.deep.equal(['INDEX_MISMATCH'])
  })

  it('keeps its guard when that of an earlier index is lifted late', async () => {
    const { kv, prefix } = stores
    const numbers = numbersOf(kv, prefix)
    await numbers.buildIndexes()
    await numbers.dropIndex('value')
    const { revision } = (await kv.get(catalogKeyOf(prefix)))!
    await numbers.buildIndexes()
    await kv.backend.changeGuard({ prefix: Buffer.from(prefix).toString('latin1'), revision }, false, {})
    expect(await plainOutcomes(kv, prefix)).to.deep.equal(['INDEX_MISMATCH'])
  })
})

describe('the guard of a view', () => {
  it('ends the build of a paused process before it lets a plain put pass', () =>
    simulate(async ({ kv, connect, runtime, until }) => {
      await Promise.all(Array.from({ length: 300 }, (_, at) => kv.view('n/').put(`${at}`, at)))
      const process = runtime.process('builder')
      const build = numbersOf(connect(process, { requestTimeoutMs: 60_000 }), 'n/').buildIndexes()
      await until(async () => (await kv.count({ prefix: catalogKeyOf('n/') })) > 64)
      process.pause()
      expect(await outcomeOf(kv.view('n/').put('0', -1))).to.equal('INDEX_MISMATCH')
      await runtime.sleep(15_000)
      await kv.view('n/').put('0', -1)
      expect(await collect(listIndexes(kv, '', {}))).to.have.nested.property('[0].state', 'failed')
      process.resume()
      await build
      expect(await numbersOf(kv, 'n/').indexes.value.get(-1)).to.include({ key: '0' })
      expect(await plainOutcomes(kv, 'n/')).to.deep.equal(['INDEX_MISMATCH'])
    }))

  it('is lifted by each way of removing the indexes', () =>
    simulate(async ({ kv }) => {
      const numbers = numbersOf(kv, 'n/')
      for (const remove of [
        () => numbers.destroy(),
        () => kv.clear({ prefix: '' }),
        () => numbers.dropIndex('value'),
      ]) {
        await numbers.put('a', 1)
        expect(kv.store.guards.size).to.equal(1)
        await remove()
        expect(kv.store.guards.size).to.equal(0)
      }
    }))

  it('moves with its shards into a new group, and reaches a new member in a snapshot', () =>
    withSimulatedCluster(
      'a',
      async (cluster) => {
        const { kv, cluster: administration } = cluster.node('a')
        const prefixes = ['n/', '{tag}/']
        for (const prefix of prefixes) await numbersOf(kv, prefix).put('a', 1)
        const group = await administration.addGroup()
        await cluster.until(() => administration.groups().some((each) => each.group === group && each.shards > 0))
        for (const shard of [0, 1, 2, 3]) await administration.moveShard(shard, group)
        for (const prefix of prefixes) expect(await plainOutcomes(kv, prefix)).to.deep.equal(['INDEX_MISMATCH'])
        const joined = await cluster.start('b', { bootstrap: undefined, seeds: ['a'] } as never)
        await joined.ready()
        await administration.remove('a')
        await cluster.stop('a')
        await cluster.stop('b')
        const restarted = await cluster.start('b', { bootstrap: undefined, seeds: ['a'] } as never)
        for (const prefix of prefixes)
          expect(await plainOutcomes(restarted.kv, prefix)).to.deep.equal(['INDEX_MISMATCH'])
      },
      { replicas: 1 },
    ))

  it('is there after a restart, and after a restore into another number of shards', () =>
    withTempDirectory(async (directory) => {
      const prefixes = ['n/', '{tag}/']
      const file = join(directory, 'backup')
      const withStore = async (name: string, shards: number, use: (store: LocalStore) => Promise<unknown>) => {
        await using store = await openLocal({ location: join(directory, name), shards })
        await use(store)
        for (const prefix of prefixes) expect(await plainOutcomes(store.kv, prefix)).to.deep.equal(['INDEX_MISMATCH'])
      }
      await withStore('first', 4, ({ kv }) => Promise.all(prefixes.map((prefix) => numbersOf(kv, prefix).put('a', 1))))
      await withStore('first', 4, (store) => store.backup(createWriteStream(file)))
      await withStore('second', 7, (store) => store.restore(createReadStream(file)))
    }))
})
