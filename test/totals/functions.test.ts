/** Tests that totals are exact or refuse: functions that fail, functions that change, and sums that grow too large. */
import { expect } from 'chai'
import type { Totals } from '../../src/index.js'
import {
  declare,
  everywhere,
  expectCounted,
  failureOf,
  fill,
  groupsOf,
  inMemory,
  keyAt,
  type Order,
  observed,
  onCluster,
  ordersOf,
  outcomeOf,
  type Site,
  spendingOf,
} from './support.js'

/** Resolves to the distinct outcomes of all kinds of read. The stale ones come when all replicas have caught up. */
async function outcomesOf<Added>(totals: Totals<string, Added>, sleep: Site['sleep']): Promise<string[]> {
  const readAll = (options: object) =>
    Promise.all([totals.get('ada', options), groupsOf(totals, options), totals.page(options)].map(outcomeOf))
  const current = await readAll({})
  await sleep(500)
  return [...new Set([...current, ...(await readAll({ consistency: 'stale' }))])]
}

const raise = (thrown: unknown): never => {
  throw thrown
}

describe('a function that fails for a value', () => {
  const failures: Record<string, [cause: RegExp, result: () => unknown]> = {
    throws: [/no price/, () => raise(new Error('no price'))],
    'throws half a character': [/half/, () => raise(new Error('half \ud83d'))],
    'throws an object without a prototype': [/./, () => raise(Object.create(null))],
    'throws an error whose message is no string': [/./, () => raise(Object.assign(new Error(), { message: 7 }))],
    'returns a promise': [/asynchronous/, async () => ['ada', { cents: 1 }]],
    'returns a promise that rejects': [/asynchronous/, async () => raise(new Error('later'))],
    'returns a fraction': [/"cents".*0\.5/, () => ['ada', { orders: 1, cents: 0.5 }]],
    'returns NaN': [/"cents".*NaN/, () => ['ada', { cents: Number.NaN }]],
    'returns 2^53': [/"cents".*safe integer/, () => ['ada', { cents: 2 ** 53 }]],
    'returns 2^256': [/"cents".*256 bits/, () => ['ada', { cents: 2n ** 256n }]],
    'returns digits': [/"cents".*integer/, () => ['ada', { cents: '1' }]],
    'returns an undefined amount': [/"cents".*undefined/, () => ['ada', { cents: undefined }]],
    'returns a number for the amounts': [/amounts to be an object/, () => ['ada', 1]],
    'returns an array for the amounts': [/amounts to be an object/, () => ['ada', [1]]],
    'returns a map for the amounts': [/amounts to be an object/, () => ['ada', new Map([['cents', 1]])]],
    'returns a long name': [/name of an amount/, () => ['ada', { ['x'.repeat(129)]: 1 }]],
    'returns 257 amounts': [/256/, () => ['ada', { ...Array(257).fill(1) }]],
    'returns false': [/\[group, amounts\]/, () => false],
    'returns only a group': [/\[group, amounts\]/, () => ['ada']],
    'returns three elements': [/\[group, amounts\]/, () => ['ada', 2026, { cents: 1 }]],
    'returns an undefined group': [/undefined/, () => [undefined, { cents: 1 }]],
    'returns a group without parts': [/at least one part/, () => [[], { cents: 1 }]],
    'returns a long group': [/1024 bytes/, () => ['x'.repeat(1024), { cents: 1 }]],
  }

  for (const [what, [cause, result]] of Object.entries(failures))
    it(`stops the totals until the value is corrected, if it ${what}`, () =>
      inMemory(async ({ store }) => {
        const orders = ordersOf(store)
        const totalsOf = (order: Order) => (order.cents < 0 ? (result() as never) : spendingOf(order))
        const spending = await store.totals(orders, 'spending', totalsOf)
        await orders.put('good', { customer: 'ada', cents: 1 })
        await orders.put('bäd', { customer: 'ada', cents: -1 })
        const { code, message } = await failureOf(spending.get('bob'))
        expect(code).to.equal('TOTALS_STOPPED')
        expect(message).to.include('"spending"').and.include('bäd').and.match(cause)
        await orders.put('bäd', { customer: 'ada', cents: 2 })
        expect(await spending.get('ada')).to.deep.equal({ orders: 2, cents: 3 })
      }))

  everywhere('stops every read in every process while such a value exists', async ({ store, connect, sleep }) => {
    const orders = ordersOf(store)
    const longKey = 'x'.repeat(300)
    await orders.put('first', { customer: 'ada', cents: 0.5 })
    const all = [await declare(store), await declare(await connect())]
    await store.kv.put(`orders/${longKey}`, 'no JSON')
    await fill(orders, 10)
    for (const spending of all) {
      expect(await outcomesOf(spending, sleep)).to.deep.equal(['TOTALS_STOPPED'])
      expect((await failureOf(spending.get('ada'))).message).to.match(/first.* and 1 more/)
      expect(await spending.status()).to.include({ state: 'stopped', values: 12, failedValues: 2 })
    }
    await orders.delete('first')
    expect((await failureOf(all[1]!.get('ada'))).message)
      .to.include('orders/')
      .and.include('x'.repeat(20))
    await orders.delete(longKey)
    for (const spending of all) await expectCounted(spending, orders)
    expect(await all[1]!.status()).to.include({ state: 'ready', values: 10, failedValues: 0 })
  })

  everywhere('can be corrected without a write to the value', async (site) => {
    await fill(ordersOf(site.store), 10, 0.5)
    expect(await outcomesOf(await declare(site.store), site.sleep)).to.deep.equal(['TOTALS_STOPPED'])
    await site.restart()
    const orders = ordersOf(site.store)
    const rounded = await site.store.totals(orders, 'spending', (order) =>
      spendingOf({ ...order, cents: Math.ceil(order.cents) }),
    )
    expect(await rounded.get('customer 1')).to.deep.equal({ orders: 2, cents: 4 })
    expect(await rounded.status()).to.include({ state: 'ready', values: 10, failedValues: 0 })
  })

  it('can be corrected in the process that maintains the totals', () =>
    inMemory(async ({ store }) => {
      const orders = ordersOf(store)
      await orders.put('1', { customer: 'ada', cents: 0.5 })
      await declare(store)
      const rounded = await store.totals(orders, 'spending', (order) => spendingOf({ ...order, cents: 1 }))
      expect(await rounded.get('ada')).to.deep.equal({ orders: 1, cents: 1 })
    }))

  it('is named by the timeout of a corrected one, for as long as it maintains the totals', () =>
    onCluster(async ({ store, connect }) => {
      await ordersOf(store).put('half', { customer: 'ada', cents: 0.5 })
      const [failing, other] = [await declare(store), await connect()]
      const rounded = await other.totals(ordersOf(other), 'spending', (order) => spendingOf({ ...order, cents: 1 }))
      const { code, message } = await failureOf(rounded.get('ada', { timeoutMs: 3000 }))
      expect(`${code} ${message}`).to.match(/^TIMEOUT .*half.*another process/)
      await failing.close()
      expect(await rounded.get('ada')).to.deep.equal({ orders: 1, cents: 1 })
    }))

  it('is tried again by the next maintainer, because what it calls may have been corrected', () =>
    inMemory(async (site) => {
      await fill(ordersOf(site.store), 300)
      const failing = observed(() => raise(new Error('no rates')))
      const first = await site.store.totals(ordersOf(site.store), 'spending', failing)
      expect(await first.status()).to.include({ state: 'stopped', failedValues: 300 })
      await site.restart()
      const orders = ordersOf(site.store)
      const second = await site.store.totals(orders, 'spending', observed(String))
      await expectCounted(second, orders)
    }))
})

describe('a function with another text', () => {
  const reworded = ({ cents, customer }: Order) => [customer, { cents, orders: 1 }] as const
  /** It differs only for large orders. */
  const capped = (order: Order) => spendingOf({ ...order, cents: Math.min(order.cents, 1000) })

  everywhere('is accepted if its results are the same, and is then not checked again', async (site) => {
    await fill(ordersOf(site.store), 200)
    await declare(site.store)
    let calls = 0
    for (const isChecked of [true, false]) {
      await site.restart()
      const orders = ordersOf(site.store)
      const spending = await site.store.totals(
        orders,
        'spending',
        observed(() => calls++),
      )
      await orders.put('new', { customer: 'ada', cents: calls })
      await expectCounted(spending, orders)
      expect(calls >= 200).to.equal(isChecked)
      calls = 0
    }
  })

  const differences: Record<string, (order: Order) => unknown> = {
    'another group': (order) => spendingOf({ ...order, customer: 'bob' }),
    'its group in an array': (order) => [[order.customer], spendingOf(order)[1]],
    'another amount': (order) => spendingOf({ ...order, cents: 0 }),
    'a bigint for a number': (order) => [order.customer, { orders: 1n, cents: order.cents }],
    'a further amount': (order) => [order.customer, { orders: 1, cents: order.cents, tip: 0 }],
    'one amount less': (order) => [order.customer, { orders: 1 }],
    nothing: () => null,
    'a fraction': (order) => spendingOf({ ...order, cents: 0.5 }),
  }
  for (const [what, differing] of Object.entries(differences))
    it(`is refused, and changes nothing, if it returns ${what} for one value`, () =>
      inMemory(async (site) => {
        await fill(ordersOf(site.store), 20)
        await declare(site.store)
        await site.restart()
        const orders = ordersOf(site.store)
        const changed = (order: Order) => (order.cents === 13 ? (differing(order) as never) : spendingOf(order))
        const { code, message } = await failureOf(site.store.totals(orders, 'spending', changed))
        expect(code).to.equal('TOTALS_MISMATCH')
        expect(message).to.include(keyAt(13)).and.include('dropTotals("spending")')
        await expectCounted(await declare(site.store), orders)
      }))

  it('builds the totals anew after they were dropped', () =>
    inMemory(async ({ store }) => {
      const orders = ordersOf(store)
      await orders.put('1', { customer: 'ada', cents: 5000 })
      await declare(store)
      await orders.dropTotals('spending')
      expect(await groupsOf(await store.totals(orders, 'spending', capped))).to.deep.equal({
        ada: { orders: 1, cents: 1000 },
      })
    }))

  for (const [kind, open] of Object.entries({ 'in memory': inMemory, 'on a cluster': onCluster })) {
    it(`reads beside the maintainer's function, and takes over from it, ${kind}`, () =>
      open(async ({ store, connect }) => {
        const [first, other] = [await declare(store), await connect()]
        const orders = ordersOf(other)
        const second = await other.totals(orders, 'spending', reworded)
        await fill(orders, 10)
        await expectCounted(second, orders)
        await first.close()
        await fill(orders, 10, 2)
        await expectCounted(second, orders)
        await expectCounted(await declare(store), orders)
      }))

    for (const pauseMs of [0, 70_000])
      it(`is refused when a write shows a difference ${pauseMs} ms after its last read, ${kind}`, () =>
        open(async ({ store, connect, sleep }) => {
          const [orders, spending, other] = [ordersOf(store), await declare(store), await connect()]
          await fill(orders, 10)
          const changed = await other.totals(ordersOf(other), 'spending', capped)
          await expectCounted(changed, orders)
          await sleep(pauseMs)
          await orders.put('large', { customer: 'ada', cents: 5000 })
          expect((await failureOf(changed.get('ada'))).message).to.match(/another function.*large/)
          expect(await outcomesOf(changed, sleep)).to.deep.equal(['TOTALS_MISMATCH'])
          await expectCounted(spending, orders)
        }))

    it(`never takes over from a function with other results, even if it has not been read, ${kind}`, () =>
      open(async ({ store, connect, sleep }) => {
        const [orders, spending, other] = [ordersOf(store), await declare(store), await connect()]
        const changed = await other.totals(ordersOf(other), 'spending', capped)
        await orders.put('counted', { customer: 'ada', cents: 5000 })
        await expectCounted(spending, orders)
        await spending.close()
        await orders.put('later', { customer: 'ada', cents: 5000 })
        await sleep(1000)
        await expectCounted(await declare(store), orders)
        expect(await outcomesOf(changed, sleep)).to.deep.equal(['TOTALS_MISMATCH'])
      }))

    it(`makes the earlier function refuse once it has counted a value differently, ${kind}`, () =>
      open(async ({ store, connect, sleep }) => {
        const [orders, first, other] = [ordersOf(store), await declare(store), await connect()]
        const changed = await other.totals(ordersOf(other), 'spending', capped)
        await first.close()
        await sleep(1000)
        const earlier = await declare(store)
        await orders.put('large', { customer: 'ada', cents: 5000 })
        expect(await changed.get('ada')).to.deep.equal({ orders: 1, cents: 1000 })
        expect(await outcomeOf(earlier.get('ada'))).to.equal('TOTALS_MISMATCH')
      }))
  }

  it('is refused when a third function has corrected a failure in another way', () =>
    inMemory(async ({ store, connect, sleep }) => {
      await ordersOf(store).put('1', { customer: 'ada', cents: 1.5 })
      const [failing, one, other] = [await declare(store), await connect(), await connect()]
      const down = await one.totals(ordersOf(one), 'spending', (order) => spendingOf({ ...order, cents: 1 }))
      await sleep(1000)
      const up = await other.totals(ordersOf(other), 'spending', (order) => spendingOf({ ...order, cents: 2 }))
      await failing.close()
      await sleep(1000)
      expect([await outcomeOf(down.get('ada')), await outcomeOf(up.get('ada'))]).to.have.members([
        'ok',
        'TOTALS_MISMATCH',
      ])
    }))

  it('is refused although the value that shows the difference changes all the time', () =>
    onCluster(async ({ store, connect }) => {
      const [orders, other] = [ordersOf(store), await connect()]
      await declare(store)
      const changed = await other.totals(ordersOf(other), 'spending', capped)
      let cents = 5000
      await orders.put('hot', { customer: 'ada', cents })
      const write = async () => {
        while (cents < 5200) await orders.put('hot', { customer: 'ada', cents: ++cents })
      }
      const [outcome] = await Promise.all([outcomeOf(changed.get('ada')), write()])
      expect(outcome).to.equal('TOTALS_MISMATCH')
    }))
})

describe('a large sum', () => {
  const largest = Number.MAX_SAFE_INTEGER

  everywhere('of numbers is refused beyond 2^53, and is exact again below', async ({ store, sleep }) => {
    const [orders, spending] = [ordersOf(store), await declare(store)]
    await orders.put('other', { customer: 'bob', cents: 1 })
    for (const sign of [1, -1]) {
      const put = (key: string, cents: number) => orders.put(key, { customer: 'ada', cents: sign * cents })
      await put('1', largest)
      expect(await spending.get('ada')).to.include({ cents: sign * largest })
      await put('2', 1)
      expect(await outcomesOf(spending, sleep)).to.deep.equal(['TOTALS_OVERFLOW'])
      await put('2', 2)
      expect((await failureOf(spending.get('ada'))).message).to.match(/"cents".*ada.*9007199254740993/)
      expect(await spending.get('bob')).to.deep.equal({ orders: 1, cents: 1 })
      await orders.delete('1')
      expect(await spending.get('ada')).to.deep.equal({ orders: 1, cents: sign * 2 })
      await orders.delete('2')
    }
  })

  everywhere('of bigints is exact, also after a restart', async (site) => {
    const open = ({ store } = site) =>
      store.totals(store.kv.view<string>('wei/'), 'all', (digits) => ['all', { values: 1, wei: BigInt(digits) }])
    const huge = 2n ** 256n - 1n
    await open()
    for (const [key, wei] of [huge, huge, 3n].entries()) await site.store.kv.view('wei/').put(`${key}`, `${wei}`)
    expect(await (await open()).get('all')).to.deep.equal({ values: 3, wei: 2n * huge + 3n })
    await site.restart()
    await site.store.kv.view('wei/').clear({ lt: '2' })
    expect(await (await open()).get('all')).to.deep.equal({ values: 1, wei: 3n })
  })

  it('is a bigint for as long as one of its amounts is', () =>
    inMemory(async ({ store }) => {
      const view = store.kv.view<number | string>('mixed/')
      const sums = await store.totals(view, 'all', (value) => [0, { sum: value === '1' ? 1n : Number(value) }])
      await Promise.all([view.put('number', 2), view.put('bigint', '1')])
      expect(await sums.get(0)).to.deep.equal({ sum: 3n })
      await view.delete('bigint')
      expect(await sums.get(0)).to.deep.equal({ sum: 2 })
    }))
})

describe('a group with more than 256 sums', () => {
  for (const deleted of [0, 256])
    it(`stops the totals until it has fewer, when value ${deleted} is deleted`, () =>
      inMemory(async ({ store }) => {
        const orders = ordersOf(store)
        await fill(orders, 256)
        const sums = await store.totals(orders, 'wide', (_, key) => ['ada', { [key]: 1 }])
        expect(Object.keys((await sums.get('ada'))!)).to.have.length(256)
        await fill(orders, 257)
        expect((await failureOf(sums.get('ada'))).message)
          .to.include(keyAt(256))
          .and.include('more than 256 sums')
        await orders.delete(keyAt(deleted))
        expect(Object.keys((await sums.get('ada'))!)).to.have.length(256)
      }))
})

describe('a function with the same text and other results', () => {
  it('is refused when it is declared, and leaves the first one working', () =>
    inMemory(async (site) => {
      const times = (factor: number) => () => ['ada', { cents: factor }] as const
      await fill(ordersOf(site.store), 3)
      const first = await site.store.totals(ordersOf(site.store), 'scaled', times(1))
      for (const store of [site.store, await site.connect()]) {
        expect((await failureOf(store.totals(ordersOf(store), 'scaled', times(2)))).code).to.equal('TOTALS_MISMATCH')
        await store.totals(ordersOf(store), 'scaled', times(1))
      }
      expect(await first.get('ada')).to.deep.equal({ cents: 3 })
    }))
})
