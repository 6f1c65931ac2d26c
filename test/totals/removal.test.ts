/** Tests the calls that delete totals, or the keys that they count. */
import { expect } from 'chai'
import {
  declare,
  everywhere,
  expectCounted,
  failureOf,
  fill,
  groupsOf,
  inMemory,
  onCluster,
  ordersOf,
  outcomeOf,
  spendingOf,
  storedKeys,
  untilStored,
} from './support.js'

describe('dropTotals', () => {
  everywhere('deletes their keys, ends their objects, and leaves the view and other totals', async (site) => {
    const [orders, other] = [ordersOf(site.store), await site.connect()]
    await fill(orders, 20)
    const kept = await site.store.totals(orders, 'spending too', spendingOf)
    const keys = await storedKeys(other)
    const all = [await declare(site.store), await declare(other)]
    expect([await orders.dropTotals('spending'), await orders.dropTotals('spending')]).to.deep.equal([true, false])
    await fill(orders, 20, 2)
    await expectCounted(kept, orders)
    expect(await storedKeys(other)).to.equal(keys)
    const reads = all.flatMap((totals) => [totals.get('ada'), groupsOf(totals), totals.status()])
    expect(await Promise.all(reads.map(outcomeOf))).to.deep.equal(reads.map(() => 'TOTALS_DROPPED'))
  })

  it('is noticed by a process that was cut off until the name was in use again', () =>
    onCluster(async ({ store, connect }, { network }) => {
      const other = await connect()
      const orders = ordersOf(other)
      await fill(orders, 5)
      await declare(other)
      const earlier = await declare(store)
      network.isolate('client 0')
      await orders.dropTotals('spending')
      await expectCounted(await declare(other), orders)
      network.heal()
      expect(await outcomeOf(earlier.get('customer 1'))).to.equal('TOTALS_DROPPED')
    }))

  it('ends a build, and leaves no key of it', () =>
    onCluster(
      async (site) => {
        const { store, connect, sleep } = site
        const other = await connect()
        await fill(ordersOf(other), 1000)
        const built = outcomeOf(declare(store))
        await untilStored(site, other, 100)
        await ordersOf(other).dropTotals('spending')
        expect(await built).to.equal('TOTALS_DROPPED')
        await sleep(1000)
        expect(await storedKeys(other)).to.equal(0)
      },
      { limits: { maxBatchOperations: 100 } },
    ))

  for (const sequel of ['repeated', 'followed by a new declaration'])
    it(`leaves nothing behind if it was interrupted and is ${sequel}`, () =>
      onCluster(async ({ store, connect, sleep }, { network }) => {
        const other = await connect()
        const orders = ordersOf(other)
        await fill(orders, 100)
        await (await declare(other)).close()
        const keys = await storedKeys(other)
        for (const id of 'abc') network.setLink('client 0', id, { minDelayMs: 50, maxDelayMs: 50 })
        const stop = new AbortController()
        const dropped = failureOf(ordersOf(store).dropTotals('spending', { signal: stop.signal }))
        while ((await storedKeys(other)) === keys) await sleep(1)
        stop.abort()
        expect(await dropped).to.equal(stop.signal.reason)
        expect(await storedKeys(other)).to.be.above(0)
        if (sequel === 'repeated') await orders.dropTotals('spending')
        else await expectCounted(await declare(other), orders)
        await sleep(1000)
        expect(await storedKeys(other)).to.equal(sequel === 'repeated' ? 0 : keys)
      }))
})

describe('destroy', () => {
  everywhere('leaves no key of the totals of its view and of the views within it', async ({ store, sleep }) => {
    const keys = await store.kv.count()
    const prefixes = ['orders/', 'orders/old/']
    for (const prefix of prefixes) await fill(ordersOf(store, prefix), 20)
    await ordersOf(store).put('failing', { customer: 'ada', cents: 0.5 })
    const open = await declare(store)
    await (await declare(store, 'orders/old/')).close()
    expect(await ordersOf(store).destroy()).to.equal(41)
    expect([await storedKeys(store), await outcomeOf(open.get('ada'))]).to.deep.equal([0, 'TOTALS_DROPPED'])
    await sleep(1000)
    expect(await store.kv.count()).to.equal(keys)
  })

  it('leaves the totals of a view around it, and of its neighbors', () =>
    inMemory(async ({ store }) => {
      const prefixes = ['shop/', 'shop/orders', 'shop/orders2/']
      for (const prefix of [...prefixes, 'shop/orders/']) await fill(ordersOf(store, prefix), 5)
      const all = await Promise.all(prefixes.map((prefix) => declare(store, prefix)))
      await ordersOf(store, 'shop/orders/').destroy()
      for (const [at, totals] of all.entries()) await expectCounted(totals, ordersOf(store, prefixes[at]))
    }))
})

describe('clear', () => {
  everywhere('of the view empties the totals, which go on', async ({ store }) => {
    const [orders, spending] = [ordersOf(store), await declare(store)]
    await fill(orders, 500)
    await orders.clear()
    expect(await groupsOf(spending)).to.deep.equal({})
    await fill(orders, 3)
    await expectCounted(spending, orders)
  })

  everywhere('of only some of their own keys drops the totals', async ({ store }) => {
    const [orders, earlier] = [ordersOf(store), await declare(store)]
    await fill(orders, 100)
    await expectCounted(earlier, orders)
    await store.kv.clear({ prefix: '', reverse: true, limit: 1 })
    expect(await outcomeOf(earlier.get('ada'))).to.equal('TOTALS_DROPPED')
    await expectCounted(await declare(store), orders)
  })

  everywhere('of the whole store drops the totals, which can be declared again', async ({ store }) => {
    const [orders, earlier] = [ordersOf(store), await declare(store)]
    await fill(orders, 100)
    await expectCounted(earlier, orders)
    await store.kv.clear({ prefix: '' })
    await fill(orders, 7, 2)
    expect(await outcomeOf(earlier.get('ada'))).to.equal('TOTALS_DROPPED')
    await expectCounted(await declare(store), orders)
  })
})
