/** Tests the elected maintainer in controlled time: its builds, its successors, and what writers and readers notice. */
import { expect } from 'chai'
import type { View } from '../../src/index.js'
import { openMemory } from '../../src/testing/index.js'
import { Free, SpaceCluster } from '../node/space/support.js'
import {
  declare,
  everywhere,
  expectCounted,
  failureOf,
  fill,
  groupsOf,
  keyAt,
  type Order,
  observed,
  onCluster,
  onLocalStore,
  ordersOf,
  outcomeOf,
  type Process,
  type Site,
  type Spending,
  storedKeys,
  untilStored,
} from './support.js'

const stale = { consistency: 'stale' } as const
const smallBatches = { limits: { maxBatchOperations: 100 } }

/** Declares the totals with a function that counts its calls. */
function declareCounting(store: Process) {
  const counter = { calls: 0 }
  const totalsOf = observed(() => counter.calls++)
  return Object.assign(counter, { opened: store.totals(ordersOf(store), 'spending', totalsOf) })
}

/** Repeats `step` until `work` has settled, and returns its result. */
async function during<Result>(work: Promise<Result>, step: (round: number) => Promise<unknown>): Promise<Result> {
  let isDone = false
  const repeat = async () => {
    for (let round = 0; !isDone; round++) {
      expect(round, 'the rounds beside a call').to.be.below(5000)
      await step(round)
    }
  }
  const ended = work.finally(() => {
    isDone = true
  })
  return (await Promise.all([ended, repeat()]))[0]
}

/** Changes, deletes and adds keys all over a view that `fill` has written. */
function churn(orders: View<Order>, count: number, round: number): Promise<unknown> {
  const at = (round * 7919) % count
  const order = { customer: `customer ${round % 7}`, cents: round }
  return Promise.all([
    orders.put(keyAt(at), order),
    orders.delete(keyAt(count - at)),
    orders.put(`${keyAt(at)}+`, order),
  ])
}

describe('a transaction in one shard', () => {
  /** Each transaction moves cents between the orders of one customer, whose sum therefore stays zero. */
  async function expectWhole({ store, connect, sleep }: Site, keys: number) {
    const orders = ordersOf(await connect(), '{orders}/')
    const move = (cents: number) =>
      orders.batch(
        Array.from({ length: keys }, (_, at) => ({
          put: keyAt(at),
          value: { customer: 'ada', cents: at === 0 ? (1 - keys) * cents : cents },
        })),
      )
    await move(0)
    const spending = await declare(store, '{orders}/')
    const seen = new Set<string>()
    const write = async () => {
      for (let cents = 1; cents <= 10; cents++) await Promise.all([move(cents), sleep(cents)])
      await spending.get('ada')
    }
    await during(write(), async () => {
      const sums = await Promise.all([spending.get('ada'), sleep(1).then(() => spending.get('ada'))])
      for (const each of sums) seen.add(JSON.stringify(each))
    })
    expect([...seen]).to.deep.equal([`{"orders":${keys},"cents":0}`])
  }

  everywhere('appears whole', (site) => expectWhole(site, 5))
  it('appears whole if it is as large as the limits allow', () =>
    onCluster((site) => expectWhole(site, 100), smallBatches))
})

describe('a maintainer that is cut off', () => {
  it('delays no writer and no stale read, and makes current reads fail', () =>
    onCluster(async ({ store, connect }, { network, runtime }) => {
      const other = await connect()
      const orders = ordersOf(other)
      await orders.put('first', { customer: 'ada', cents: 1 })
      await declare(store)
      const spending = await declare(other)
      network.isolate('client 0')
      const startMs = runtime.nowMs()
      let attempts = 0
      const add = (at: number) =>
        orders.transaction((view) => view.put(`${at}`, { customer: 'ada', cents: ++attempts }))
      await Promise.all(Array.from({ length: 20 }, (_, at) => add(at)))
      expect(await spending.get('ada', stale)).to.deep.equal({ orders: 1, cents: 1 })
      expect(await groupsOf(spending, stale)).to.deep.equal({ ada: { orders: 1, cents: 1 } })
      expect(await spending.status()).to.include({ state: 'ready', values: 1, lag: 20 })
      expect([attempts, runtime.nowMs() - startMs < 500]).to.deep.equal([20, true])
      const { code, message } = await failureOf(spending.get('ada', { timeoutMs: 500 }))
      expect(code).to.equal('TIMEOUT')
      expect(message).to.match(/"spending".*500 ms.*maintainer/)
      const stop = new AbortController()
      const aborted = failureOf(spending.get('ada', { signal: stop.signal }))
      runtime.schedule(100, () => stop.abort())
      expect(await aborted).to.equal(stop.signal.reason)
    }))

  it('is replaced within the default timeout of a read, and counts nothing twice when it returns', () =>
    onCluster(async ({ store, connect, sleep }, { network }) => {
      const [first, other] = [await declare(store), await connect()]
      const [orders, second] = [ordersOf(other), await declare(other)]
      await fill(orders, 50)
      network.isolate('client 0')
      await fill(orders, 60, 2)
      await expectCounted(second, orders)
      expect(await outcomeOf(first.get('customer 1', { timeoutMs: 1000 }))).to.equal('TIMEOUT')
      network.heal()
      await during(sleep(300), (round) => churn(orders, 60, round))
      for (const spending of [first, second]) await expectCounted(spending, orders)
      await second.close()
      await fill(orders, 10, 3)
      await expectCounted(first, orders)
    }))

  it('is replaced in memory when the clock advances', async () => {
    await using store = await openMemory()
    await using other = store.connect()
    const [first, second, orders] = [await declare(store), await declare(other), ordersOf(other)]
    store.disconnect()
    await fill(orders, 10)
    expect(await groupsOf(second, stale)).to.deep.equal({})
    await store.advance(10_000)
    await expectCounted(second, orders)
    store.reconnect()
    await store.advance(10_000)
    await expectCounted(first, orders)
  })

  it('leaves a stale `get` to a member that has lost its quorum', () =>
    onCluster(async ({ store, sleep }, cluster) => {
      await ordersOf(store).put('1', { customer: 'ada', cents: 1 })
      const spending = await declare(cluster.node('c'))
      await sleep(1000)
      cluster.network.isolate('c')
      await ordersOf(store).put('2', { customer: 'ada', cents: 1 })
      expect(await outcomeOf(spending.get('ada'))).to.equal('TIMEOUT')
      expect(await spending.get('ada', stale)).to.deep.equal({ orders: 1, cents: 1 })
    }))
})

describe('the maintainer', () => {
  for (const closed of ['totals', 'store'])
    it(`is replaced at once when it closes its ${closed}, and its successor goes on where it was`, () =>
      onCluster(async ({ store, connect }, { runtime }) => {
        const other = await connect()
        const orders = ordersOf(other)
        await fill(orders, 50)
        const first = await declareCounting(store).opened
        const successor = declareCounting(other)
        const second = await successor.opened
        // It has checked some values.
        successor.calls = 0
        await orders.put('before', { customer: 'ada', cents: 1 })
        await expectCounted(second, orders)
        expect(successor.calls).to.equal(0)
        await (closed === 'totals' ? first : store).close()
        const startMs = runtime.nowMs()
        await orders.put('after', { customer: 'ada', cents: 1 })
        await expectCounted(second, orders)
        expect([successor.calls, runtime.nowMs() - startMs < 1000]).to.deep.equal([1, true])
      }))

  it('follows the view while its shards move and its leaders stop', () =>
    onCluster(async ({ store, sleep }, cluster) => {
      const orders = ordersOf(store)
      await fill(orders, 40)
      const counter = declareCounting(store)
      const spending = await counter.opened
      const disturb = async () => {
        for (const group of [2, 1]) {
          for (let shard = 0; shard < 4; shard++) await cluster.node('a').cluster.moveShard(shard, group)
          const leader = cluster.leaderOf(group)!
          await cluster.stop(leader)
          await sleep(500)
          await cluster.start(leader)
        }
      }
      await during(disturb(), async (round) => {
        await churn(orders, 40, round)
        await expectCounted(spending, orders)
      })
    }))

  everywhere('writes no key while the store is idle, also if the totals are read', async ({ store, sleep }) => {
    const [orders, spending] = [ordersOf(store), await declare(store)]
    await fill(orders, 10)
    await expectCounted(spending, orders)
    await using watch = store.kv.watch()
    await watch.ready
    for (const pauseMs of [2000, 65_000]) {
      await sleep(pauseMs)
      await Promise.all([expectCounted(spending, orders), spending.status()])
    }
    await store.kv.put('end', '')
    expect((await watch[Symbol.asyncIterator]().next()).value).to.deep.include({ key: Buffer.from('end') })
  })

  it('waits while the disks are full, and never lets a read miss a delete', () =>
    SpaceCluster.run(async (cluster) => {
      const orders = ordersOf(cluster)
      await fill(orders, 10)
      const spending = await declare(cluster.client)
      await cluster.setFree(Free.full)
      await expectCounted(spending, orders)
      await orders.delete(keyAt(1))
      const read = await spending.get('customer 1').catch((error: Error) => error)
      if (read instanceof Error) expect(read.message).to.match(/space|full/i)
      else expect(read).to.deep.equal({ orders: 1, cents: 6 })
      expect(await spending.get('customer 2', stale)).to.deep.equal({ orders: 2, cents: 9 })
      await cluster.setFree(Free.plenty)
      await expectCounted(spending, orders)
      await cluster.setFree(Free.full)
      expect(await orders.dropTotals('spending')).to.equal(true)
      expect(await storedKeys(cluster.client)).to.equal(0)
    }))
})

describe('a build', () => {
  for (const [open, count, settings] of [
    [onLocalStore, 9000, {}],
    [onCluster, 1000, smallBatches],
  ] as const)
    it(`counts ${count} values beside a writer`, () =>
      open(async ({ store, connect }: Site) => {
        const orders = ordersOf(await connect())
        await fill(orders, count)
        const spending = await during(declare(store), (round) => churn(orders, count, round))
        await expectCounted(spending, orders)
        expect(await spending.status()).to.include({ state: 'ready', values: await orders.count(), lag: 0 })
      }, settings))

  it('is continued by the next process, which also counts the writes in between', () =>
    onCluster(async (site) => {
      const other = await site.connect()
      const orders = ordersOf(other)
      await fill(orders, 1000)
      const interrupted = outcomeOf(declareCounting(site.store).opened)
      await untilStored(site, other, 300)
      await site.store.close()
      expect(await interrupted).to.equal('CLOSED')
      for (let round = 0; round < 20; round++) await churn(orders, 1000, round)
      const successor = declareCounting(other)
      await expectCounted(await successor.opened, orders)
      expect(successor.calls).to.be.within(100, 800)
    }, smallBatches))

  it('starts again if a process with another function finds it unfinished', () =>
    onCluster(async (site) => {
      const other = await site.connect()
      const orders = ordersOf(other)
      await fill(orders, 1000)
      const stop = new AbortController()
      const first = site.store.totals(ordersOf(site.store), 'spending', () => ['all', {}], { signal: stop.signal })
      await untilStored(site, other, 300)
      stop.abort()
      expect(await failureOf(first)).to.equal(stop.signal.reason)
      await expectCounted(await declare(other), orders)
    }, smallBatches))

  it('may take longer than `timeoutMs` while it makes progress, but not without', () =>
    onCluster(async ({ store, connect }, { network, runtime }) => {
      const [orders, other] = [ordersOf(store), await connect()]
      await fill(orders, 2000)
      network.setFaults({ minDelayMs: 20, maxDelayMs: 20 })
      const startMs = runtime.nowMs()
      await store.totals(orders, 'slow', () => ['all', {}], { timeoutMs: 2000 })
      expect(runtime.nowMs() - startMs).to.be.above(4000)
      const cutOff = observed(() => network.isolate('client 1'))
      expect(await outcomeOf(other.totals(ordersOf(other), 'stuck', cutOff, { timeoutMs: 2000 }))).to.equal('TIMEOUT')
    }, smallBatches))

  for (const [writes, bytes] of [
    [200, 10_000],
    [3, 1_000_000],
  ] as const)
    it(`is not needed after writes of ${bytes} bytes to other keys have replaced the whole history`, () =>
      onCluster(async (site) => {
        const other = await site.connect()
        await fill(ordersOf(other), 200)
        await declareCounting(site.store).opened
        const value = Buffer.alloc(bytes)
        for (let round = 0; round < 20; round++) {
          await Promise.all(Array.from({ length: writes }, (_, at) => other.kv.put(`{other}${at}`, value)))
          await site.sleep(500)
        }
        await site.sleep(2000)
        await site.restart()
        const successor = declareCounting(site.store)
        await expectCounted(await successor.opened, ordersOf(other))
        expect(successor.calls, 'only the values that are always checked').to.equal(100)
      }))
})

describe('an absence that is longer than the history', () => {
  /** In one shard, no part of the history outlasts the rest. */
  const prefix = '{orders}/'
  const settings = { ...smallBatches, tuning: { historyBytes: 20_000 } }

  /** Changes the view without a maintainer, and declares the totals again. */
  async function returnLate(site: Site): Promise<Spending> {
    await site.restart()
    const orders = ordersOf(site.store, prefix)
    await fill(orders, 300, 2)
    await orders.delete(keyAt(0))
    await orders.put('new', { customer: 'customer 1', cents: 0 })
    await site.store.kv.put('{orders} other', Buffer.alloc(1e6))
    // A store keeps its surplus history for 30 seconds after the last reader has gone.
    await site.sleep(40_000)
    return declare(site.store, prefix)
  }

  for (const [kind, open] of Object.entries({ 'on a local store': onLocalStore, 'on a cluster': onCluster }))
    it(`leads to a new build, during which stale reads get the earlier sums, ${kind}`, () =>
      open(async (site: Site) => {
        await fill(ordersOf(site.store, prefix), 300)
        const [before, keys] = [await groupsOf(await declare(site.store, prefix)), await storedKeys(site.store)]
        const spending = await returnLate(site)
        const [seen, states] = [new Set<string>(), new Set<string>()]
        const read = async () => {
          const [groups, { state, lag }] = await Promise.all([groupsOf(spending, stale), spending.status()])
          seen.add(JSON.stringify(groups))
          states.add(`${state} ${lag}`)
        }
        await during(expectCounted(spending, ordersOf(site.store, prefix)), read)
        await read()
        expect([...seen].map((text) => JSON.parse(text))).to.deep.equal([before, await groupsOf(spending)])
        expect([...states]).to.include.members(['building null', 'ready 0'])
        // A reader's request to the maintainer is a key too, until it expires.
        await site.sleep(70_000)
        expect(await storedKeys(site.store)).to.equal(keys)
      }, settings))

  it('leaves no sums for stale reads if the earlier ones lack a value', () =>
    onLocalStore(async (site) => {
      await ordersOf(site.store, prefix).put('half', { customer: 'ada', cents: 0.5 })
      await declare(site.store, prefix)
      const spending = await returnLate(site)
      const seen = new Set<string>()
      const read = async () => seen.add(await outcomeOf(spending.get('ada', stale)))
      seen.add(await during(outcomeOf(spending.get('ada')), read))
      expect([...seen]).to.have.members(['TOTALS_STOPPED', 'NOT_READY'])
    }, settings))
})
