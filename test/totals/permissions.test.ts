/** Tests totals in clients that may only read, or only use a prefix, over real sockets. */
import { expect } from 'chai'
import type { Node } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { declare, expectCounted, failureOf, fill, observed, ordersOf, outcomeOf, spendingOf } from './support.js'

const secretOf = (name: string) => name.padEnd(32, '.')
const clients = [
  { secret: secretOf('reader'), readOnly: true },
  { secret: secretOf('tenant'), prefix: 'tenant/' },
]

describe('the totals of a restricted client', () => {
  let cluster: TestCluster
  let [member, reader, tenant] = [] as unknown as [Node, Node, Node]

  before(async () => {
    cluster = await TestCluster.open(1, { transport: (listen) => tcp({ listen, secret: secretOf('nodes'), clients }) })
    const connect = (name: string, locks = {}) =>
      cluster.openClient({ transport: tcp({ secret: secretOf(name) }), locks })
    member = cluster.nodes.get('n1')!
    reader = await connect('reader')
    tenant = await connect('tenant', { prefix: 'tenant/locks/' })
  })

  after(async () => {
    await Promise.all([reader, tenant].map((client) => client.close()))
    await cluster.close()
  })

  it('are built, maintained and destroyed within its prefix', async () => {
    const orders = ordersOf(tenant, 'tenant/own/')
    await fill(orders, 10)
    await using spending = await declare(tenant, orders.prefix)
    await fill(orders, 20, 2)
    await expectCounted(spending, orders)
    expect(await spending.status()).to.include({ state: 'ready', values: 20, lag: 0 })
    await orders.destroy()
    // The maintainer releases its lock when it has noticed.
    await until(async () => (await member.kv.count({ prefix: `quorate/totals/${orders.prefix}` })) === 0)
  })

  it('have one maintainer, although a member has another prefix for its locks', async () => {
    const orders = ordersOf(member, 'tenant/shared/')
    const calls = new Set<Node>()
    const open = (node: Node) =>
      node.totals(
        ordersOf(node, orders.prefix),
        'spending',
        observed(() => calls.add(node)),
      )
    await using first = await open(member)
    await using second = await open(tenant)
    calls.clear()
    for (let cents = 1; cents <= 5; cents++) {
      await fill(orders, 20, cents)
      await Promise.all([first, second].map((spending) => expectCounted(spending, orders)))
    }
    expect(calls.size).to.equal(1)
  })

  it('can be neither read nor dropped outside its prefix', async () => {
    await using _ = await declare(member, 'others/')
    const calls = [
      declare(tenant, 'others/'),
      ordersOf(tenant, 'others/').dropTotals('spending'),
      tenant.kv.count({ prefix: 'quorate/totals/' }),
    ]
    expect(await Promise.all(calls.map(outcomeOf))).to.deep.equal(calls.map(() => 'NOT_ALLOWED'))
  })

  it('are read, but not created, maintained or dropped, if it may only read', async () => {
    const orders = ordersOf(member)
    expect(await outcomeOf(declare(reader))).to.equal('NOT_ALLOWED')
    const maintained = await declare(member)
    await using spending = await declare(reader)
    await fill(orders, 10)
    await expectCounted(spending, orders)
    await using reworded = await reader.totals(ordersOf(reader), 'spending', (order) => spendingOf(order))
    await expectCounted(reworded, orders)
    expect(await outcomeOf(ordersOf(reader).dropTotals('spending'))).to.equal('NOT_ALLOWED')
    await maintained.close()
    await orders.put('unseen', { customer: 'ada', cents: 1 })
    expect(await failureOf(spending.get('ada', { timeoutMs: 200 }))).to.include({ code: 'TIMEOUT' })
    expect(await spending.get('ada', { consistency: 'stale' })).to.equal(undefined)
    expect(await spending.status()).to.include({ lag: 1 })
  })

  it('are read by one that may only read, after other keys have filled the history', async () => {
    const orders = ordersOf(member, '{busy}/orders/')
    await using _ = await declare(member, orders.prefix)
    await fill(orders, 10)
    const value = Buffer.alloc(1e6)
    for (let round = 0; round < 30; round++) await member.kv.put('{busy}/other', value)
    await using spending = await declare(reader, orders.prefix)
    expect(await spending.get('customer 1', { timeoutMs: 10_000 })).to.deep.equal({ orders: 2, cents: 7 })
  })
})
