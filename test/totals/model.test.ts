/** Compares totals with a count from scratch under random operations of every kind, in controlled time. */
import { expect } from 'chai'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { seedRange } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { countOf, failureOf, groupsOf, kinds, type Order, type Process, type Site, spendingOf } from './support.js'

/** The first keys share a shard, and the last ones differ only after their first 200 bytes. */
const keys = ['{t}1', '{t}2', '{t}3', 'a', 'b', 'c', 'd', 'é', '', `${'x'.repeat(200)}1`, `${'x'.repeat(200)}2`]
const customers = ['ada', 'bob', 'cy', '{}', '']

/** The functions have different texts and the same results. They leave out free orders, and fail for fractions. */
const functions = [
  (order: Order) => (order.cents === 0 ? null : spendingOf(order)),
  ({ customer, cents }: Order) => (cents === 0 ? undefined : ([customer, { cents, orders: 1 }] as const)),
]

class Run {
  /** The operations so far, for the message of a failure. */
  readonly log: string[] = []
  readonly #site: Site
  readonly #random: SeededRandom
  readonly #prefix: string
  #totals: Awaited<ReturnType<Run['declare']>>[] = []
  #other!: Process

  constructor(site: Site, seed: number) {
    this.#site = site
    this.#random = new SeededRandom(seed)
    this.#prefix = `orders ${seed}/`
  }

  #viewOf({ kv }: Process) {
    return kv.view<Order>(this.#prefix)
  }

  #order(): Order {
    const random = this.#random
    return { customer: random.pick(customers), cents: random.chance(0.02) ? 0.5 : random.integer(-3, 9) }
  }

  declare(store: Process) {
    return store.totals(this.#viewOf(store), 'spending', this.#random.pick(functions))
  }

  async #write(): Promise<void> {
    const random = this.#random
    const store = random.pick([this.#site.store, this.#other])
    const [{ kv }, orders] = [store, this.#viewOf(store)]
    const [key, second] = random.shuffle(keys) as [string, string]
    const order = this.#order()
    const writes = {
      put: () => orders.put(key, order),
      replace: () => orders.put(key, order).then(() => orders.put(key, this.#order())),
      delete: () => orders.delete(key),
      getOrPut: () => orders.getOrPut(key, order),
      update: () => orders.update(key, (old) => old && { ...old.value, customer: order.customer }),
      updateMany: () => orders.updateMany(['{t}2', '{t}3'], () => [order, order]),
      batch: () => orders.batch([{ put: '{t}1', value: order }, { delete: random.pick(['{t}2', '{t}3']) }]),
      transaction: () =>
        orders.transaction(async (view) => {
          await view.put(second, (await view.get(key))?.value ?? order)
          await view.delete(key)
        }),
      rawPut: () => kv.put(this.#prefix + key, JSON.stringify(order)),
      rawDelete: () => kv.delete(this.#prefix + key),
      rawTxn: () => kv.txn({ then: [{ put: `${this.#prefix}{t}2`, value: JSON.stringify(order) }] }),
      neighbor: () => kv.put(`${this.#prefix.slice(0, -1)}0${key}`, JSON.stringify(order)),
      clearRange: () => orders.clear({ gte: key, limit: 2 }),
      ...(random.chance(0.3) && {
        clear: () => orders.clear(),
        rawClear: () => kv.clear({ prefix: this.#prefix }),
      }),
    }
    const [name, write] = random.pick(Object.entries(writes))
    this.log.push(`${name} ${key.slice(-4)}`)
    await write()
  }

  /** Lets a key expire, and compares the totals before and after that. */
  async #expire(): Promise<void> {
    const orders = this.#viewOf(this.#other)
    const key = this.#random.pick(keys)
    const way = this.#random.pick(['ttl', 'touch', 'lease'])
    this.log.push(`expire by ${way}`)
    const lease = way === 'lease' ? await this.#other.kv.lease({ ttlMs: 60_000 }) : undefined
    await orders.put(key, this.#order(), lease ? { lease } : { ttlMs: way === 'ttl' ? 3000 : 600_000 })
    await this.#check()
    if (way === 'touch') await orders.touch(key, { ttlMs: 100 })
    await lease?.revoke()
    while ((await orders.get(key)) !== undefined) await this.#site.sleep(250)
  }

  async #reopen(): Promise<void> {
    const way = this.#random.pick(['close one', 'close all', 'restart', 'drop'])
    this.log.push(way)
    const isAlone = this.#other === this.#site.store
    const closed = this.#totals.splice(0, way === 'close one' ? 1 : 2)
    if (way === 'drop') await this.#viewOf(this.#other).dropTotals('spending')
    if (way === 'restart') await this.#site.restart()
    if (isAlone) this.#other = this.#site.store
    for (const totals of closed) await totals.close()
    await this.#burst()
    await this.#open()
  }

  async #open(): Promise<void> {
    for (const store of this.#random.shuffle([this.#site.store, this.#other]).slice(this.#totals.length))
      this.#totals.push(await this.declare(store))
  }

  async #burst(): Promise<void> {
    await Promise.all(Array.from({ length: this.#random.integer(1, 4) }, () => this.#write()))
  }

  /**
   * The totals are read first, so that they get no time to catch up while the view is counted. Returns the keys at
   * which the function fails.
   */
  async #check(): Promise<string[]> {
    const totals = this.#random.pick(this.#totals)
    const customer = this.#random.pick(customers)
    const reads = Promise.all([totals.get(customer), groupsOf(totals)])
    await reads.catch(() => {})
    const orders = this.#viewOf(this.#other)
    const entries = await Array.fromAsync(orders.scan())
    const failing = entries.filter(({ value }) => !Number.isInteger(value.cents))
    if (failing.length === 0) {
      const counted = countOf(entries.map(({ value }) => value).filter(({ cents }) => cents !== 0))
      expect(await reads).to.deep.equal([counted[customer], counted])
    } else expect(await failureOf(reads)).to.include({ code: 'TOTALS_STOPPED' })
    expect(await totals.status()).to.include({ values: entries.length, failedValues: failing.length })
    return failing.map(({ key }) => key)
  }

  async run(steps: number): Promise<void> {
    this.#other = await this.#site.connect()
    await this.#burst()
    await this.#open()
    for (let step = 0; step < steps; step++) {
      const dice = this.#random.integer(1, 100)
      await (dice <= 6 ? this.#expire() : dice <= 18 ? this.#reopen() : this.#burst())
      const failing = await this.#check()
      // Values are corrected only here, because a put would keep the key of `#expire` from expiring.
      if (this.#random.chance(0.5))
        for (const key of failing) await this.#viewOf(this.#other).put(key, { customer: 'ada', cents: 1 })
    }
    for (const totals of this.#totals) await totals.close()
  }
}

describe('totals under random operations', () => {
  for (const [kind, open] of Object.entries(kinds))
    for (const seed of seedRange(sized(2, 20)))
      it(`equal a count from scratch ${kind}, with seed ${seed}`, () =>
        open(async (site) => {
          const run = new Run(site, seed)
          await run.run(80).catch((cause) => {
            throw new Error(`${cause}, after: ${run.log.slice(-15).join(', ')}`, { cause })
          })
        }))
})
