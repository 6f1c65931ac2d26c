/** Tests views within transactions, views with keys of several parts, and paging. */
import { isDeepStrictEqual } from 'node:util'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { type KeyPart, type Page, type PageOptions, type TransactionView, toKv, type View } from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { ModelKV, openMemory } from '../../../src/testing/index.js'
import { encodeParts, rangeOfParts } from '../../../src/view/key-parts.js'
import { fc } from '../../support/fast-check.js'
import { releaseCommits, releasedBuild } from '../../support/released-build.js'
import { collect, failureOf, keysOf, outcomeOf, useStores } from './support.js'

describe('views', () => {
  const stores = useStores()

  it('refuse to clear by a selector that is undefined, as the store and a Level database do', async () => {
    const { local: kv, prefix } = stores
    const plain = kv.view<number>(`${prefix}plain/`)
    const indexed = kv.view<number>(`${prefix}indexed/`).withIndex('value', (value) => value)
    const parts = kv.view<number>(`${prefix}parts/`).withKeyParts<[string]>()
    await using level = new QuorateLevel(kv, { prefix: `${prefix}{level}/` })
    const sublevel = level.sublevel('inner')
    await Promise.all([plain.put('a', 1), indexed.put('a', 1), parts.put(['a'], 1), sublevel.put('a', '1')])
    const store = { clear: (range: object) => kv.clear({ gte: prefix, ...range }) }
    const targets: { clear(range: object): Promise<unknown> }[] = [plain, indexed, parts, sublevel, level, store]
    for (const target of targets)
      for (const name of ['prefix', 'gt', 'gte', 'lt', 'lte', 'limit', 'key', 'keys'])
        for (const others of [{}, { gte: prefix, lte: 'z' }])
          expect((await failureOf(target.clear({ ...others, [name]: undefined }))).message).to.match(
            new RegExp(`\`${name}\` is undefined|Unknown option \`${name}\``),
          )
    for (const view of [plain, indexed, parts])
      expect((await failureOf(view.clear(undefined as never))).message).to.include('range of clear() is undefined')
    for (const [at, target] of targets.slice(0, 4).entries()) {
      await target.clear({ signal: undefined, reverse: undefined })
      expect(await kv.count({ prefix })).to.equal(3 - at)
    }
  })

  it('refuse to be deleted as a whole if their prefix may be the start of another name', async () => {
    const { local: kv, prefix } = stores
    for (const name of ['tenant1', 'tenanté', 'tenante\u0301', '租户']) {
      const view = kv.view(prefix + name)
      await kv.view(`${view.prefix}0`).put('a', 1)
      for (const remove of [
        () => view.clear(),
        () => view.clear({ limit: 5 }),
        () => view.destroy(),
        () => view.withKeyParts().clear(),
      ])
        expect((await failureOf(remove())).message).to.include('`kv.clear(')
      expect(() => toKv(view, { mode: 'replace' })).to.throw('`kv.clear(')
      expect(await view.clear({ prefix: '' })).to.equal(1)
    }
    for (const remove of [() => kv.view('').clear(), () => kv.view('').destroy()])
      expect((await failureOf(remove())).message).to.include('`kv.clear(')
    for (const name of ['tenant1/', 'tenant1:', '{tenant1}']) {
      await kv.view(prefix + name).put('a', 1)
      expect(await kv.view(prefix + name).clear()).to.equal(1)
    }
  })

  it('never clear a range that covers a part of another type than that part of a bound', async () => {
    const part = fc.constantFrom<KeyPart>('a', 'b|', 1, 2, 1n, true, new Date(1), new Date(2), Buffer.from('a'))
    const parts = fc.array(part, { minLength: 1, maxLength: 2 }) as fc.Arbitrary<[KeyPart]>
    const typeOf = (each: unknown) => Object.prototype.toString.call(each)
    const outcomes = new Set<boolean>()
    const bounds = fc.dictionary(fc.constantFrom('gt', 'gte', 'lt', 'lte'), parts, { minKeys: 1, maxKeys: 2 })
    await fc.assert(
      fc.property(fc.array(parts, { maxLength: 3 }), bounds, async (keys, range) => {
        await using store = await openMemory()
        const view = store.kv.view('events/').withKeyParts()
        for (const key of keys) await view.put(key, 1)
        const { gte, lt } = rangeOfParts(range)
        const all = await collect(view.keys())
        const [total, covered] = [all.length, all.filter((key) => gte <= encodeParts(key) && encodeParts(key) < lt)]
        const isReadable = (await outcomeOf(view.count(range))) === 'ok'
        const isMixed = Object.values(range).some((bound) =>
          covered.some((key) => {
            const at = bound.findIndex((each, index) => !isDeepStrictEqual(each, key[index]))
            return at >= 0 && at < key.length && typeOf(key[at]) !== typeOf(bound[at])
          }),
        )
        outcomes.add(isMixed)
        const isRefused = isMixed || !isReadable
        if (isRefused) expect((await failureOf(view.clear(range))).message).to.include('nothing was deleted')
        else await view.clear(range)
        expect(await view.count()).to.equal(isRefused ? total : total - covered.length)
      }),
      { numRuns: 300 },
    )
    expect(outcomes.size).to.equal(2)
  })

  it('refuse a value that would be read back as another', async () => {
    const { local: kv, prefix } = stores
    const view = kv.view(`{${prefix}}`)
    const lossy = [
      new Set([1]),
      new Map(),
      Number.NaN,
      Number.POSITIVE_INFINITY,
      Promise.resolve(),
      () => {},
      new Date(Number.NaN),
      new Error(),
      /a/,
      new Uint8Array(1),
    ]
    for (const part of lossy) {
      const value = { list: [part] }
      for (const write of [
        () => view.put('a', value),
        () => view.getOrPut('a', value),
        () => view.update('a', () => value),
        () => view.batch([{ put: 'a', value }]),
        () => view.transaction((within) => within.put('a', value)),
      ])
        expect(await failureOf(write()))
          .to.include({ code: 'INVALID_VALUE' })
          .and.to.have.property('message')
          .that.includes('value.list[0]')
    }
    expect((await failureOf(kv.view(view.prefix, 'text').put('a', '\ud800'))).message).to.include('surrogate')
    expect(await view.count()).to.equal(0)
    await view.put('a', { at: new Date(0), unset: undefined, id: { toJSON: () => 7 } })
    expect((await view.get('a'))?.value).to.deep.equal({ at: '1970-01-01T00:00:00.000Z', id: 7 })
  })

  it('keep the cursor of a watch before an event that they cannot decode, and before the rest of its batch', async () => {
    const { kv, prefix } = stores
    const texts = kv.view(`{${prefix}}`, 'text')
    for (const batch of [['bad'], ['2', 'bad'], ['bad', '2']]) {
      const watch = kv.view(texts.prefix).watch()
      await watch.ready
      await texts.put('before', '1')
      await texts.batch(batch.map((value, at) => ({ put: `${at}`, value })))
      await texts.delete('before')
      expect(await failureOf(collect(watch))).to.include({ code: 'UNREADABLE_VALUE' })
      const resumed: string[] = []
      for await (const event of texts.watch({ cursor: watch.cursor })) {
        if (event.type !== 'put') break
        resumed.push(event.value)
      }
      expect(resumed).to.deep.equal(batch)
    }
  })

  it('refuse to round a counter or any other integer, but read back every number that they have written', async () => {
    const { kv, prefix } = stores
    const numbers = kv.view<number>(prefix)
    for (const count of [2n ** 53n + 1n, -(2n ** 60n) - 1n]) {
      await numbers.increment(`${count}`, count)
      expect(await failureOf(numbers.get(`${count}`))).to.include({ code: 'UNREADABLE_VALUE' })
      expect((await kv.view(prefix, 'text').get(`${count}`))!.value).to.equal(`${count}`)
    }
    const users = kv.view<object>(prefix)
    await kv.put(`${prefix}ada`, '{"ids":[1,9007199254740993]}')
    expect(await failureOf(users.update('ada', (entry) => entry!.value))).to.include({ code: 'UNREADABLE_VALUE' })
    const raw = (JSON as unknown as { rawJSON(text: string): object }).rawJSON('9007199254740993')
    expect((await failureOf(users.put('bob', { id: raw }))).message).to.include('beyond 2^53')
    const harmless = { id: '9007199254740993', share: 0.1 + 0.2 }
    await users.put('cy', harmless)
    expect((await users.get('cy'))!.value).to.deep.equal(harmless)
    for (const number of [2 ** 53, -(2 ** 60), 1e21, Number.MAX_VALUE]) {
      await numbers.put('number', number)
      expect((await numbers.get('number'))!.value).to.equal(number)
    }
  })

  describe('within a transaction', () => {
    it('read and write typed values atomically with other views', async () => {
      const { kv, prefix } = stores
      const numbers = kv.view<number>(`${prefix}numbers/`)
      const notes = kv.view(`${prefix}notes/`, 'text')
      await Promise.all([numbers.put('a', 1), numbers.put('b', 2), notes.put('a', 'old')])
      const run = (fails: boolean) =>
        numbers.transaction(async (view, tx) => {
          view.put('c', 3, { ttlMs: 60_000 })
          view.delete('b')
          expect(await view.increment('a', 4)).to.deep.equal({ value: 5n })
          tx.view(notes).put('a', 'new')
          expect((await view.get('c'))!.value).to.equal(3)
          expect((await view.getMany(['a', 'b'])).map((entry) => entry?.value)).to.deep.equal([5, undefined])
          expect(await keysOf(view.scan({ reverse: true }))).to.deep.equal(['c', 'a'])
          expect(await collect(view.keys({ gt: 'a' }))).to.deep.equal(['c'])
          expect((await view.page({ limit: 1 })).entries.map(({ value }) => value)).to.deep.equal([5])
          if (fails) throw new Error('no')
          return view.count()
        })
      expect((await failureOf(run(true))).message).to.equal('no')
      expect(await collect(numbers.values())).to.deep.equal([1, 2])
      expect(await run(false)).to.equal(2)
      expect([await collect(numbers.values()), await collect(notes.values())]).to.deep.equal([[5, 3], ['new']])
      expect(await numbers.ttlMs('c')).to.be.within(1, 60_000)
    })

    it('refuse another store, a write if it is read-only, and a write after its end', async () => {
      const { kv, local, prefix } = stores
      const view = local.view<number>(prefix).withIndex('value', (value) => value)
      expect((await failureOf(kv.transaction((tx) => tx.view(view)))).message).to.include('another store')
      const readOnly = view.transaction((within) => within.put('a', 1), { readOnly: true })
      expect(await failureOf(readOnly)).to.include({ code: 'READ_ONLY' })
      const ended = await view.transaction((within) => within)
      expect(() => ended.put('a', 1)).to.throw('has ended')
    })

    it('refuse a write that comes while the indexes are being updated', async () => {
      let within: TransactionView<number> | undefined
      let refusal: unknown
      const view = stores.local.view<number>(stores.prefix).withIndex('value', (value) => {
        try {
          within?.put('late', 2)
        } catch (error) {
          refusal = error
        }
        return value
      })
      await view.transaction((own) => {
        within = own
        own.put('a', 1)
      })
      expect(refusal).to.include({ code: 'CLOSED' })
      expect(await collect(view.keys())).to.deep.equal(['a'])
    })
  })

  describe('with keys of several parts', () => {
    const day = (number: number) => new Date(Date.UTC(2029, 0, number))

    it('have every call of a view', async () => {
      const orders = stores.local.view<number>(stores.prefix).withKeyParts<[string, Date, number]>()
      const keys = [
        ['ada', day(2), -1],
        ['ada', day(2), 9.5],
        ['ada', day(2), 10],
        ['ada', day(11), 0],
        ['adam', day(1), 0],
      ] as const
      await using watch = orders.watch({ prefix: ['ada', day(11)] })
      await using single = orders.watch({ key: keys[1] })
      await Promise.all([watch.ready, single.ready])
      for (const key of keys.toReversed()) await orders.put(key, 1)
      expect(await collect(orders.keys())).to.deep.equal(keys)
      expect(
        await keysOf(orders.scan({ prefix: ['ada'], gt: ['ada', day(2), -1], lte: ['ada', day(2)] })),
      ).to.deep.equal(keys.slice(1, 3))
      expect((await watch[Symbol.asyncIterator]().next()).value).to.deep.include({ key: keys[3] })
      expect((await single[Symbol.asyncIterator]().next()).value).to.deep.include({ key: keys[1] })
      expect(await orders.update(keys[0], (entry) => entry!.value + 1)).to.deep.include({ key: keys[0], value: 2 })
      expect(orders.decode((await stores.local.get(orders.keyOf(keys[0])))!).key).to.deep.equal(keys[0])
      expect(await orders.transaction((view) => collect(view.keys({ gt: ['ada'] })))).to.deep.equal([keys[4]])
      expect(await orders.clear({ prefix: ['ada'] })).to.equal(4)
      expect(await orders.count()).to.equal(1)
    })

    it('form no tag from their parts, but keep the tag of the prefix', async () => {
      const { local, prefix } = stores
      const operations = Array.from({ length: 8 }, (_, at) => ({ put: ['{tag}', at] as const, value: at }))
      const batchIn = (own: string) => local.view<number>(own).withKeyParts<[string, number]>().batch(operations)
      expect(await failureOf(batchIn(prefix))).to.include({ code: 'CROSS_SHARD' })
      await batchIn(`{${prefix}}`)
    })

    it('refuse other keys, and report a stored key of another kind', async () => {
      const view = stores.local.view<number>(stores.prefix).withKeyParts<[string]>()
      for (const key of ['text', [], [null], undefined])
        expect(await failureOf(view.put(key as never, 1))).to.include({ code: 'INVALID_ARGUMENT' })
      await stores.local.put(`${stores.prefix}text`, '1')
      expect(await failureOf(collect(view.scan()))).to.include({ code: 'UNREADABLE_VALUE' })
    })
  })

  describe('in pages', () => {
    type Pager = (options: Pick<PageOptions, 'limit' | 'cursor' | 'reverse'>) => Promise<Page<{ value: number }>>
    const valuesOf = ({ entries }: Page<{ value: number }>) => entries.map(({ value }) => value)

    it('return each entry once, forwards and backwards, in both orders', async () => {
      const base = stores.kv.view<number>(stores.prefix).withIndex('half', (value) => value >> 1)
      const parts = stores.kv.view<number>(`parts ${stores.prefix}`).withKeyParts<[number]>()
      // Some keys are the closest possible successors of others.
      const keyOf = (value: number) => `${value >> 1}${'\0'.repeat(value % 2)}`
      await base.transaction((view, tx) => {
        for (let value = 0; value < 12; value++) {
          view.put(keyOf(value), value)
          tx.view(parts).put([value], value)
        }
      })
      const pagers: Pager[] = [
        (options) => base.page({ ...options, gte: '1', lt: '5' }),
        (options) => parts.page({ ...options, gt: [1], lte: [9] }),
        (options) => base.indexes.half.page({ ...options, gt: 0, lte: 4 }),
        (options) => base.transaction((view) => view.indexes.half.page({ ...options, gte: 1, lt: 5 })),
      ]
      for (const read of pagers) {
        for (const [limit, reverse] of [
          [3, false],
          [3, true],
          [4, true],
          [8, false],
        ] as const) {
          const pages = [await read({ limit, reverse, cursor: reverse ? null : '' })]
          while (pages.at(-1)!.next !== undefined)
            pages.push(await read({ limit, reverse, cursor: pages.at(-1)!.next }))
          const expected = [2, 3, 4, 5, 6, 7, 8, 9]
          expect(pages.flatMap(valuesOf)).to.deep.equal(reverse ? expected.reverse() : expected)
          expect(pages).to.have.length(Math.ceil(8 / limit))
          let page = pages.pop()!
          for (const earlier of pages.reverse()) {
            expect(page.previous).to.match(/^[\w-]+$/)
            page = await read({ limit, reverse, cursor: page.previous })
            expect(valuesOf(page)).to.deep.equal(valuesOf(earlier))
            expect(valuesOf(await read({ limit: 1, reverse, cursor: page.next }))).to.deep.equal([
              valuesOf(page).at(-1)! + (reverse ? -1 : 1),
            ])
          }
          expect(page.previous).to.equal(undefined)
        }
      }
    })

    it('continue after an entry that was deleted', async () => {
      const view = stores.local.view<number>(stores.prefix)
      for (const value of [1, 2, 3]) await view.put(`${value}`, value)
      const { next } = await view.page({ limit: 2 })
      await Promise.all([view.delete('2'), view.put('0', 0)])
      expect(valuesOf(await view.page({ cursor: next }))).to.deep.equal([3])
    })

    it('accept a cursor of 0.4.0, and stay within their range, whichever range it is from', async function () {
      const pagersOf = async (kv: ModelKV) => {
        const view = kv
          .view<number>('view/')
          .withKeyParts<[number]>()
          .withIndex('value', (value) => value)
        for (let value = 0; value < 10; value++) await view.put([value], value)
        return [
          (options: PageOptions<[number]>) => view.page(options),
          (options: PageOptions<[number]>) => view.indexes.value.page(options as PageOptions<never>),
        ]
      }
      const build = await releasedBuild(this, releaseCommits['0.4.0'])
      const released = await build.load<{ ModelKV: typeof ModelKV }>('testing/model-kv.js')
      const issuers = await pagersOf(new released.ModelKV({ runtime: systemRuntime }))
      const pagers = await pagersOf(new ModelKV({ runtime: systemRuntime }))
      const cases = fc.tuple(fc.constantFrom(0, 1), fc.integer({ min: 1, max: 9 }), fc.boolean())
      const property = fc.property(cases, async ([at, limit, reverse]) => {
        const [issue, read] = [issuers[at]!, pagers[at]!]
        const { next } = await issue({ limit, reverse })
        const { previous } = await issue({ cursor: next, reverse })
        const [after, before] = await Promise.all(
          [next, previous].map(async (cursor) => valuesOf(await read({ gte: [4], lte: [6], cursor, reverse }))),
        )
        expect([...before!, ...after!]).to.deep.equal(reverse ? [6, 5, 4] : [4, 5, 6])
      })
      await fc.assert(property, { numRuns: 60 })
    })

    it('refuse a corrupt cursor, one of another view, index, range or order, and a bad limit', async () => {
      const view = stores.local.view<number>(stores.prefix).withIndex('value', (value) => value)
      for (const value of [1, 2]) await view.put(`${value}`, value)
      const cursor = (await view.page({ limit: 1 })).next!
      const ofBound = (await view.page({ gte: '1', limit: 1 })).next
      const ofIndex = (await view.indexes.value.page({ lt: 9, limit: 1 })).next
      const calls = [
        ...[cursor.slice(0, -1), `${cursor}A`, `${cursor} `, '!', encodeParts('1')].map((bad) =>
          view.page({ cursor: bad }),
        ),
        view.page({ cursor, reverse: true }),
        view.page({ cursor, prefix: '2' }),
        view.page({ cursor: ofBound }),
        view.indexes.value.page({ cursor: ofIndex, lt: 10 }),
        view.indexes.value.page({ cursor }),
        stores.local.view('other/').page({ cursor }),
      ]
      for (const error of await Promise.all(calls.map(failureOf))) expect(error).to.include({ code: 'BAD_CURSOR' })
      for (const limit of [0, -1, 1.5, Number.NaN, Number.POSITIVE_INFINITY])
        expect((await failureOf(view.page({ limit }))).message).to.include('`limit`')
    })
  })

  it('refuse the cursor of a follower or snapshot for a wider range, and resume a narrower one', async () => {
    const kv = stores.local
    const view = kv.view<string>(stores.prefix)
    await using snapshot = await kv.snapshot({ prefix: `${stores.prefix}books/`, withCursor: true })
    await using first = view.follow({ prefix: 'books/' })
    for await (const { type } of first) if (type === 'loaded') break
    await view.put('books/1', 'Emma')
    for (const { cursor } of [snapshot, first]) {
      expect(() => view.follow({ cursor }))
        .to.throw()
        .with.property('code', 'BAD_CURSOR')
      await using narrower = view.follow({ key: 'books/1', cursor })
      expect((await narrower[Symbol.asyncIterator]().next()).value).to.include({ type: 'put', value: 'Emma' })
    }
  })

  it('have types that follow their declarations', () => {
    const view = stores.local
      .view<{ name: string; age: number }>('types/')
      .withUniqueIndex('name', ({ name }) => name)
      .withIndex('age', ({ name, age }) => (age > 0 ? [age, name] : undefined))
    const parts = view.withKeyParts<[string, number]>()
    const asReleased: View<unknown> = view
    asReleased.keyOf('a') satisfies string
    const _unused = async () => {
      ;(await parts.indexes.name.get('Ada'))!.key[1] satisfies number
      await view.indexes.age.count({ prefix: [7], lt: [7, 'B'] })
      // @ts-expect-error: the first part is a number
      await view.indexes.age.count({ prefix: ['7'] })
      // @ts-expect-error: the index is not unique
      await view.indexes.age.get([7, 'Ada'])
      // @ts-expect-error: the index key is a string
      await view.indexes.name.get(7)
      // @ts-expect-error: there is no such index
      await view.indexes.city.count()
      // @ts-expect-error: a part is missing
      await parts.get(['a'])
      // @ts-expect-error: a lookup within a transaction has no timeout of its own
      await view.transaction((within) => within.indexes.name.count({ timeoutMs: 1 }))
    }
    expect(_unused).to.be.a('function')
  })
})
