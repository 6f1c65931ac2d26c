/** What index functions receive and may return, and how often they and the codec run. */
import { expect } from 'chai'
import { openMemory } from '../../../src/testing/index.js'
import { sized } from '../../support/thorough.js'
import { withWarnings } from '../../support/warnings.js'
import { bypassing, collect, failureOf, keysOf, outcomeOf, storedEntries } from './support.js'

describe('an index function', () => {
  it('keeps the default of its second parameter, and gets the key if it declares or forwards it', () =>
    withWarnings('QUORATE_INDEX', async (warnings) => {
      await using store = await openMemory()
      const withKey = (title: string, key: string) => `${key}:${title}`
      const posts = store.kv
        .view<string>('posts/')
        .withUniqueIndex('plain', (title) => title)
        .withUniqueIndex('declared', withKey)
        .withUniqueIndex('slug', (title, separator = '-') => title.replace(' ', separator))
        .withUniqueIndex('wrapped', (...args) => withKey(...args))
      await posts.put('1', 'a b')
      const { slug, declared, wrapped } = posts.indexes
      for (const found of [slug.get('a-b'), declared.get('1:a b'), wrapped.get('1:a b')])
        expect(await found).to.include({ key: '1' })
      expect(await outcomeOf(posts.put('2', 'a-b'))).to.equal('NOT_UNIQUE')
      expect(warnings.map((text) => /index "(\w+)"/.exec(text)![1])).to.deep.equal(['slug', 'wrapped'])
    }))

  let counter = 0
  const faulty: Record<string, [(value: unknown, key: string) => unknown, string]> = {
    'is asynchronous': [async () => 1, 'asynchronous'],
    rejects: [() => Promise.reject(new Error('late')), 'asynchronous'],
    counts: [(_value) => counter++, 'different index keys'],
    'counts, and takes the key': [(_value, key) => [key, counter++], 'different index keys'],
    'reads the clock': [(_value) => Date.now(), 'different index keys'],
  }
  for (const [name, [indexKeyOf, reason]] of Object.entries(faulty))
    it(`that ${name} fails every write and build`, async () => {
      await using store = await openMemory()
      const plain = store.kv.view('n/')
      const view = plain.withUniqueIndex('faulty', indexKeyOf as () => number)
      for (let round = 0; round < 20; round++) expect((await failureOf(view.put('a', {}))).message).to.include(reason)
      await plain.dropIndex('faulty')
      await plain.put('a', {})
      expect((await failureOf(view.buildIndexes())).message).to.include(reason)
      expect(await storedEntries(store.kv, 'n/')).to.deep.equal([])
    })

  it('never receives the promise of an asynchronous codec, and may modify its argument', async () => {
    await using store = await openMemory()
    const codec = { encode: JSON.stringify, decode: (async () => ({ id: 1 })) as never }
    const view = store.kv.view<{ id: number }>('a/', codec).withUniqueIndex('id', ({ id }) => id)
    expect((await failureOf(view.put('a', { id: 1 }))).message).to.include('asynchronous')
    const lists = store.kv.view<number[]>('b/').withUniqueIndex('last', (list) => list.pop())
    await lists.put('a', [1, 2])
    expect((await lists.indexes.last.get(2))!.value).to.deep.equal([1, 2])
  })
})

describe('the work of an index', () => {
  const entries = 1200

  for (const records of sized([1, 120], [1, 6, 120]))
    it(`is proportional to its entries if they are spread over ${records} records`, async () => {
      await using store = await openMemory()
      let decodedKeys = 0
      const plain = store.kv.view<number[]>('n/', {
        encode: JSON.stringify,
        decode(bytes) {
          const seats = JSON.parse(Buffer.from(bytes).toString())
          decodedKeys += seats.length
          return seats
        },
      })
      const view = plain.withUniqueMultiIndex('seat', (seats) => seats)
      const fill = (target: { put(key: string, seats: number[]): unknown }, first: number, name = '') =>
        Promise.all(
          Array.from({ length: records }, (_, record) =>
            target.put(
              name + record,
              Array.from({ length: entries / records }, (_, at) => first + record + at * records),
            ),
          ),
        )
      const { seat } = view.indexes
      const steps: Record<string, () => Promise<unknown>> = {
        put: () => fill(view, 0),
        build: () => view.buildIndexes(),
        count: async () => expect(await seat.count()).to.equal(entries),
        scan: async () => expect(await collect(seat.scan())).to.have.length(entries),
        page: async () => expect((await seat.page({ limit: entries })).entries).to.have.length(entries),
        transaction: () => view.transaction((within) => collect(within.indexes.seat.scan())),
        'own writes': () =>
          view.transaction((within) => fill(within, 0).then(() => collect(within.indexes.seat.scan()))),
        'taking leftovers': () =>
          bypassing(store.kv, 'n/', () => fill(plain, entries)).then(() => fill(view, 0, 'other')),
        repair: () =>
          bypassing(store.kv, 'n/', () => fill(plain, 2 * entries, 'other')).then(() =>
            view.buildIndexes({ repair: true }),
          ),
        clear: () => view.clear(),
      }
      for (const [name, step] of Object.entries(steps)) {
        decodedKeys = 0
        await step()
        expect(decodedKeys / entries, name).to.be.below(records === 120 ? 50 : 11)
      }
      expect(await storedEntries(store.kv, 'n/')).to.deep.equal([])
    })

  it('is linear in a transaction that alternates writes and lookups, each through a new view', async () => {
    await using store = await openMemory()
    let calls = 0
    const viewOf = () => store.kv.view<number>('n/').withUniqueIndex('value', (value) => value + 0 * calls++)
    await viewOf().buildIndexes()
    await store.kv.transaction(async (tx) => {
      for (let at = 0; at < 200; at++) {
        const view = tx.view(viewOf())
        expect(await view.indexes.value.get(at)).to.equal(undefined)
        view.put(`${at}`, at)
      }
      const view = tx.view(viewOf())
      await view.increment('0', 500)
      view.delete('1')
      expect(await keysOf(view.indexes.value.scan({ limit: 1 }))).to.deep.equal(['2'])
      expect(await view.indexes.value.get(500)).to.include({ key: '0' })
    })
    expect(calls).to.be.below(1000)
  })
})
