/** Tests what the reads of totals return, and which arguments they refuse. */
import { expect } from 'chai'
import type { KeyPart, TotalsScanOptions } from '../../src/index.js'
import { openMemory } from '../../src/testing/index.js'
import { withWarnings } from '../support/warnings.js'
import {
  declare,
  everywhere,
  expectCounted,
  failureOf,
  fill,
  groupsOf,
  inMemory,
  keyAt,
  ordersOf,
  outcomeOf,
  type Site,
  spendingOf,
  storedKeys,
} from './support.js'

describe('a read of totals', () => {
  everywhere('includes each write that another process has just made', async ({ store, connect }) => {
    const [maintained, other] = [await declare(store), await connect()]
    const followed = await declare(other)
    for (let cents = 1; cents <= 20; cents++) {
      await ordersOf(cents % 2 ? store : other).put(`${cents}`, { customer: 'ada', cents })
      const sums = { orders: cents, cents: (cents * (cents + 1)) / 2 }
      const reads = [followed.get('ada'), maintained.get('ada'), groupsOf(followed), followed.page()] as const
      const [first, second, scanned, { entries }] = await Promise.all(reads)
      expect([first, second, scanned.ada, entries[0]?.value]).to.deep.equal(Array(4).fill(sums))
    }
  })

  everywhere('is current after a long pause in which nothing was read', async ({ store, sleep }) => {
    const [orders, spending] = [ordersOf(store), await declare(store)]
    for (const cents of [1, 2]) {
      await fill(orders, 10, cents)
      await expectCounted(spending, orders)
      await sleep(70_000)
    }
    await orders.put('late', { customer: 'ada', cents: 1 })
    expect(await spending.get('ada')).to.deep.equal({ orders: 1, cents: 1 })
  })

  everywhere('finds a group whose sums are zero, but none whose last value has gone', async ({ store }) => {
    const orders = ordersOf(store)
    const sums = await store.totals(orders, 'cents', ({ customer, cents }) => [customer, { cents }])
    const keysOfEmpty = await storedKeys(store)
    await orders.put('1', { customer: 'ada', cents: 5 })
    await orders.put('2', { customer: 'ada', cents: -5 })
    expect(await sums.get('ada')).to.deep.equal({ cents: 0 })
    await orders.put('1', { customer: 'bob', cents: 5 })
    await orders.delete('2')
    expect([await sums.get('ada'), await groupsOf(sums)]).to.deep.equal([undefined, { bob: { cents: 5 } }])
    await orders.clear()
    expect([await groupsOf(sums), await storedKeys(store)]).to.deep.equal([{}, keysOfEmpty])
  })

  it('has only the sums that the values of the group have now', () =>
    inMemory(async ({ store }) => {
      const view = store.kv.view<[string, number][]>('rows/')
      const sums = await store.totals(view, 'sums', (pairs) => ['all', Object.fromEntries(pairs)])
      await view.put('1', [['open', 1]])
      await view.put('2', [['__proto__', 2]])
      expect(Object.entries((await sums.get('all'))!)).to.have.deep.members([
        ['open', 1],
        ['__proto__', 2],
      ])
      await view.put('1', [])
      await view.delete('2')
      expect(await sums.get('all')).to.deep.equal({})
    }))

  it('keeps totals of other names and of nested views apart', () =>
    inMemory(async ({ store }) => {
      const prefixes = ['o/', 'o/x/', 'o', '{o}/', 'o{', 'o}', 'ö/']
      const names = ['a', 'ab', 'a/', '{}', '{a}', 'a\0', '😀']
      await using opened = new AsyncDisposableStack()
      const all = []
      for (const prefix of prefixes)
        for (const [at, name] of names.entries()) {
          const view = store.kv.view(prefix)
          all.push({ view, at, totals: opened.use(await store.totals(view, name, () => ['{g}', { values: 1, at }])) })
        }
      for (const prefix of prefixes) await store.kv.view(prefix).put('{k}', 1)
      for (const { view, at, totals } of all) {
        const values = await view.count()
        expect(await totals.get('{g}'), `${view.prefix} ${totals.name}`).to.deep.equal({ values, at: values * at })
      }
    }))

  it('warns if its group has other types than all stored ones', () =>
    withWarnings('QUORATE_TOTALS', async (warnings) => {
      await inMemory(async ({ store }) => {
        const orders = ordersOf(store)
        await orders.put('1', { customer: 'ada', cents: 7 })
        const sums = await store.totals(orders, 'prices', ({ cents }) => [cents as KeyPart, { orders: 1 }])
        expect([await sums.get(8), await sums.get(7), warnings]).to.deep.equal([undefined, { orders: 1 }, []])
        expect(await sums.get('7')).to.equal(undefined)
        await new Promise(setImmediate)
        expect(warnings.join()).to.match(/"prices".*\[number\].*\[string\]/)
      })
    }))

  it('rejects after `close`, which leaves another object of the same totals open', () =>
    inMemory(async ({ store }) => {
      const [first, second] = [await declare(store), await declare(store)]
      await first.close()
      await first.close()
      const reads = [first.get('ada'), groupsOf(first), first.page(), first.status()]
      expect(await Promise.all(reads.map(outcomeOf))).to.deep.equal(Array(4).fill('CLOSED'))
      await fill(ordersOf(store), 3)
      await expectCounted(second, ordersOf(store))
      await store.close()
      expect([await outcomeOf(second.get('ada')), await outcomeOf(declare(store))]).to.deep.equal(['CLOSED', 'CLOSED'])
    }))
})

describe('groups of several parts', () => {
  type Group = readonly [string, number]
  const groups = ['ada', 'ada b', 'bob'].flatMap((customer) => [-1, 2, 10].map((cents): Group => [customer, cents]))

  async function openPrices({ store }: Site, name = 'prices') {
    const orders = ordersOf(store)
    await Promise.all(groups.map(([customer, cents], at) => orders.put(`${9 - at}`, { customer, cents })))
    return store.totals(orders, name, ({ customer, cents }) => [[customer, cents] as Group, { orders: 1 }])
  }

  const ranges: [TotalsScanOptions<Group>, Group[]][] = [
    [{}, groups],
    [{ prefix: ['ada'] }, groups.slice(0, 3)],
    [{ prefix: ['ada', 2] }, groups.slice(1, 2)],
    [{ prefix: ['ad'] }, []],
    [{ gt: ['ada'] }, groups.slice(3)],
    [{ gte: ['ada', 2], lt: ['bob', 2] }, groups.slice(1, 7)],
    [{ gt: ['ada', 2], lte: ['ada b'] }, groups.slice(2, 6)],
    [{ gt: ['bob'], lt: ['ada'] }, []],
  ]

  everywhere('are scanned and paged in the order of their parts', async (site) => {
    const prices = await openPrices(site)
    expect(await prices.get(['ada b', 10])).to.deep.equal({ orders: 1 })
    for (const [range, ascending] of ranges)
      for (const reverse of [false, true]) {
        const options = { ...range, reverse }
        const entries = (reverse ? ascending.toReversed() : ascending).map((key) => ({ key, value: { orders: 1 } }))
        const pages = [await prices.page({ ...options, limit: 2 })]
        while (pages.at(-1)!.next !== undefined)
          pages.push(await prices.page({ ...options, limit: 2, cursor: pages.at(-1)!.next }))
        const scans = [prices.scan(options), prices.scan({ ...options, limit: 2 })]
        const found = [
          ...(await Promise.all(scans.map((scan) => Array.fromAsync(scan)))),
          pages.flatMap((page) => page.entries),
        ]
        expect(found, JSON.stringify(options)).to.deep.equal([entries, entries.slice(0, 2), entries])
      }
  })

  it('have cursors that suit only their own totals, range and order', () =>
    inMemory(async (site) => {
      const [prices, other] = [await openPrices(site), await openPrices(site, 'other')]
      const { next: cursor } = await prices.page({ limit: 1 })
      const pages = [
        other.page({ cursor }),
        prices.page({ cursor, reverse: true }),
        prices.page({ cursor, prefix: ['ada'] }),
        prices.page({ cursor: 'text' }),
      ]
      expect(await Promise.all(pages.map(outcomeOf))).to.deep.equal(Array(4).fill('BAD_CURSOR'))
      await ordersOf(site.store).dropTotals('prices')
      expect((await (await openPrices(site)).page({ cursor, limit: 1 })).entries[0]!.key).to.deep.equal(groups[1])
    }))

  it('come from the parts of a key, and keep their types', () =>
    inMemory(async ({ store }) => {
      const view = store.kv.view<number>('parts/').withKeyParts<[KeyPart, number]>()
      const parts: KeyPart[] = ['{é}', 1.5, 2n ** 70n, true]
      for (const part of parts) for (const at of [1, 2]) await view.put([part, at], at)
      const single = await store.totals(view, 'single', (value, [part]) => [part, { value }])
      const listed = await store.totals(view, 'listed', (value, [part]) => [[part], { value }])
      const entriesOf = (keys: unknown[]) => keys.map((key) => ({ key, value: { value: 3 } }))
      expect(await Array.fromAsync(single.scan())).to.have.deep.members(entriesOf(parts))
      expect(await Array.fromAsync(listed.scan())).to.have.deep.members(entriesOf(parts.map((part) => [part])))
    }))

  it('are each listed once if there are thousands', () =>
    inMemory(async ({ store }) => {
      const orders = ordersOf(store)
      await fill(orders, 2500)
      const all = await store.totals(orders, 'each', (_, key) => [key, { orders: 1 }])
      const keys = Array.from({ length: 2500 }, (_, at) => keyAt(at))
      const scan = (options: TotalsScanOptions<string>) => Array.fromAsync(all.scan(options), ({ key }) => key)
      expect(await scan({})).to.deep.equal(keys)
      expect(await scan({ reverse: true, limit: 2100 })).to.deep.equal(keys.toReversed().slice(0, 2100))
    }))
})

describe('the arguments of totals', () => {
  it('are refused with the cause, and nothing is stored', () =>
    inMemory(async ({ store }) => {
      await using other = await openMemory()
      const refusals: [RegExp, unknown, unknown?, unknown?][] = [
        [/`view`.*another store/, ordersOf(other)],
        [/`view`/, 'orders/'],
        [/`name`/, ordersOf(store), ''],
        [/`name`/, ordersOf(store), '\ud800'],
        [/`totalsOf`/, ordersOf(store), 'name', 'customer'],
        [/`totalsOf` to be synchronous/, ordersOf(store), 'name', async () => null],
        ...['', 'q', 'quorate/x/', 'a\0', 'a{}'].map((prefix): [RegExp, unknown] => [
          /cannot have totals/,
          ordersOf(store, prefix),
        ]),
        [/bytes, the limit is/, ordersOf(store), 'x'.repeat(4000)],
      ]
      for (const [cause, view, name = 'name', totalsOf = spendingOf] of refusals)
        expect((await failureOf(store.totals(view as never, name as never, totalsOf as never))).message).to.match(cause)
      expect(await store.kv.count()).to.equal(0)
    }))

  it('are refused by a read', () =>
    inMemory(async ({ store }) => {
      const spending = await declare(store)
      const reads = [
        ...[undefined, {}, [], 'x'.repeat(2000)].map((group) => spending.get(group as never)),
        spending.get('ada', { consistency: 'lease' as never }),
        groupsOf(spending, { limit: -1 }),
      ]
      expect(await Promise.all(reads.map(outcomeOf))).to.deep.equal(reads.map(() => 'INVALID_ARGUMENT'))
    }))
})
