/** Tests how much a scan of an index fetches, when it does so, and what it makes of an outdated cached catalog. */
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { ScanOptions } from '../../../src/index.js'
import { ModelKV } from '../../../src/testing/index.js'
import { collect, failureOf, keysOf, outcomeOf, useStores } from './support.js'

const keyOf = (at: number) => `${at}`.padStart(4, '0')
const settle = () => new Promise((resolve) => setImmediate(resolve))

/** Returns an index of `count` values, the number of values in each of its reads, and the limits of its scans. */
async function indexOf(count: number, bytesOf = (_at: number) => 0) {
  const kv = new ModelKV({ runtime: systemRuntime })
  const view = kv.view('v/', 'text').withIndex('head', (text) => text.slice(0, 4))
  await view.buildIndexes()
  for (let at = 0; at < count; at += 100)
    await view.transaction((tx) => {
      for (let each = at; each < at + 100; each++) tx.put(keyOf(each), keyOf(each).padEnd(bytesOf(each)))
    })
  const [read, scan] = [kv.backend.readTogether.bind(kv.backend), kv.scan.bind(kv)]
  const state = { kv, index: view.indexes.head, reads: [] as number[], limits: [] as unknown[], maxReads: 1000 }
  kv.backend.readTogether = async (keys, options) => {
    // The catalog is one of the keys.
    if (state.reads.push(keys.length - 1) > state.maxReads) throw new Error('A failed read')
    return read(keys, options)
  }
  kv.scan = (options?: ScanOptions) => {
    state.limits.push(options?.limit)
    return scan(options)
  }
  return state
}

describe('a scan of an index', () => {
  it('fetches one chunk ahead once its consumer has finished the first, and stops with its consumer', async () => {
    const { index, reads } = await indexOf(2000)
    const seen = new Map<string, number[]>()
    for await (const { key } of index.scan()) {
      if (!['0127', '0128', '0383', '0384'].includes(key)) continue
      await settle()
      seen.set(key, [...reads])
      if (key === '0384') break
    }
    await settle()
    expect([...seen.values()]).to.deep.equal([[128], [128, 256, 512], [128, 256, 512], [128, 256, 512, 512]])
    expect(reads).to.have.length(4)
  })

  it('fetches no more than its limit', async () => {
    const { index, reads, limits } = await indexOf(1000)
    const expected = { 3: [3], 128: [128], 130: [128, 2], 400: [128, 256, 16], 900: [128, 256, 512, 4] }
    for (const [limit, sizes] of Object.entries(expected)) {
      expect(await index.count({ limit: +limit })).to.equal(+limit)
      expect([reads.splice(0), limits.splice(0)]).to.deep.equal([sizes, [+limit]])
    }
  })

  it('passes a long run of leftover entries in few reads, in both directions', async () => {
    const { kv, index, reads } = await indexOf(300)
    for (let at = 1; at < 299; at++) await kv.delete(`v/${keyOf(at)}`)
    expect(await keysOf(index.scan({ limit: 2 }))).to.deep.equal(['0000', '0299'])
    expect(reads.length).to.be.at.most(10)
    expect(await keysOf(index.scan({ limit: 2, reverse: true }))).to.deep.equal(['0299', '0000'])
    expect(await index.count()).to.equal(2)
  })

  it('fetches fewer values at a time while they are large', async () => {
    const { index, reads } = await indexOf(300, (at) => (at < 192 ? 32_768 : 0))
    expect(await keysOf(index.scan())).to.deep.equal(Array.from({ length: 300 }, (_, at) => keyOf(at)))
    expect(reads).to.deep.equal([128, 32, 32, 32, 64, 12])
  })

  it('reports the failure of a read ahead only to a consumer that gets that far', async () => {
    const state = await indexOf(1000)
    const unhandled: unknown[] = []
    const record = (error: unknown) => unhandled.push(error)
    process.on('unhandledRejection', record)
    let count = 0
    const read = async (limit: number) => {
      state.maxReads = state.reads.length + 2
      count = 0
      for await (const _ of state.index.scan()) if (++count === limit) break
    }
    await read(200)
      .then(settle)
      .finally(() => process.off('unhandledRejection', record))
    expect([state.reads.length, unhandled]).to.deep.equal([3, []])
    expect([(await failureOf(read(1000))).message, count]).to.deep.equal(['A failed read', 384])
  })

  it('returns no fetched value after its signal has aborted', async () => {
    const { index } = await indexOf(100)
    const controller = new AbortController()
    const entries = index.scan({ signal: controller.signal })[Symbol.asyncIterator]()
    await entries.next()
    controller.abort(new Error('Enough'))
    expect((await failureOf(entries.next())).message).to.equal('Enough')
    expect(await entries.next()).to.include({ done: true })
  })
})

describe('a lookup with an outdated cached catalog', () => {
  const stores = useStores()

  it('refuses a dropped index, and reads a rebuilt one', async () => {
    const [own, other] = [stores.kv, stores.other].map((kv) =>
      kv.view(stores.prefix, 'text').withUniqueIndex('text', (text) => text),
    )
    const lookups = [
      () => collect(own!.indexes.text.scan()).then(({ length }) => length),
      () => own!.indexes.text.get('a').then((found) => +!!found),
      () => own!.transaction((view) => view.indexes.text.count()),
      () => own!.transaction((view) => view.indexes.text.get('a')).then((found) => +!!found),
    ]
    await own!.put('key', 'a')
    for (const lookup of lookups) {
      expect(await lookup()).to.equal(1)
      await other!.dropIndex('text')
      await other!.buildIndexes()
      expect(await lookup()).to.equal(1)
      await other!.dropIndex('text')
      expect(await outcomeOf(lookup())).to.equal('INDEX_NOT_READY')
      await other!.buildIndexes()
    }
  })
})
