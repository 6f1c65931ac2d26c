/**
 * `node dist/bench/totals.js [local|cluster] [writes|reads|build|tenants] [values]`: measures live totals beside their
 * alternatives in the same store: an index, a put and a job. A cluster is three members in this process, on an in-memory
 * network, and the CPU time is that of all of them. See bench/totals.md for the results.
 */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fromKv, openLocal, openNode, toKv, type View } from 'quorate'
import { MemoryNetwork } from 'quorate/transport/memory'
import { Workspace } from '../scripts/workspace.js'
import { cpuSecondsWithChildren } from './job-costs.js'
import { reportNode } from './versions.js'

interface Order {
  readonly id: string
  readonly customer: string
  readonly product: string
  readonly total: number
}

const [kind = 'local', part, count] = process.argv.slice(2)
const customers = 10_000
const rounds = 5
const workspace = new Workspace('quorate-totals')
const shared = { workers: 1, jobs: { 'order-totals': new URL('./jobs/order-totals.js', import.meta.url) } }

function openCluster() {
  const network = new MemoryNetwork({ seed: 1 })
  const bootstrap = { nodes: [...'abc'].map((id) => ({ id, address: id })) }
  return bootstrap.nodes.map(({ id }) =>
    openNode({ ...shared, bootstrap, id, location: join(workspace.directory, id), transport: network.transport(id) }),
  )
}

const stores = await Promise.all(
  kind === 'cluster' ? openCluster() : [openLocal({ ...shared, location: workspace.directory })],
)
const store = stores[0]!
const spendingOf = ({ customer, total }: Order) => [customer, { orders: 1, total }] as const

function putOrder(view: Pick<View<Order>, 'put'>, key: number, number = key) {
  const id = `${key}`.padStart(8, '0')
  const customer = `customer-${(number * 7919) % customers}`
  return view.put(id, { id, customer, product: `product-${number % 500}`, total: number % 97 })
}

async function inParallel(callers: number, calls: number, call: (number: number) => Promise<unknown>): Promise<void> {
  let next = 0
  const caller = async () => {
    while (next < calls) await call(next++)
  }
  await Promise.all(Array.from({ length: callers }, caller))
}

/** Runs the variants in turn, and prints the median cost of each, divided by `calls`. */
async function compare(title: string, calls: number, times: number, variants: Record<string, () => Promise<unknown>>) {
  const costs = Object.keys(variants).map(() => ({ cpu: [] as number[], elapsed: [] as number[] }))
  for (let round = 0; round < times; round++)
    for (const [at, act] of Object.values(variants).entries()) {
      const [startSeconds, startMs] = [cpuSecondsWithChildren(), performance.now()]
      await act()
      costs[at]!.elapsed.push(((performance.now() - startMs) * 1000) / calls)
      costs[at]!.cpu.push(((cpuSecondsWithChildren() - startSeconds) * 1e6) / calls)
    }
  const median = (values: number[]) => values.sort((left, right) => left - right)[times >> 1]!.toFixed(0)
  console.log(`\n| ${title} | CPU µs | elapsed µs |\n|---|---|---|`)
  for (const [at, name] of Object.keys(variants).entries())
    console.log(`| ${name} | ${median(costs[at]!.cpu)} | ${median(costs[at]!.elapsed)} |`)
}

/** Half of the puts replace a value, with one of another group. The totals' time includes catching up. */
async function measureWrites(): Promise<void> {
  for (const [callers, calls] of [
    [1, 1500],
    [64, 15_000],
  ] as const) {
    let views = 0
    const newView = () => store.kv.view<Order>(`writes-${callers}-${views++}/`)
    const write = (view: Pick<View<Order>, 'put'>) =>
      inParallel(callers, calls, (number) => putOrder(view, number % (calls / 2), number))
    await compare(`a put by ${callers} at once`, calls, rounds, {
      plain: () => write(newView()),
      'with one index': () => write(newView().withIndex('customer', ({ customer }) => customer)),
      'with totals': async () => {
        const orders = newView()
        await using spending = await store.totals(orders, 'spending', spendingOf)
        await write(orders)
        await spending.get('customer-0')
      },
    })
  }
}

async function measureReads(): Promise<void> {
  const calls = 1000
  const [orders, others] = [store.kv.view<Order>('reads/'), store.kv.view<Order>('others/')]
  await inParallel(64, customers, (number) => putOrder(orders, number))
  await using spending = await store.totals(orders, 'spending', spendingOf)
  const repeat = (call: (number: number) => Promise<unknown>) => () => inParallel(1, calls, call)
  let written = customers
  await compare('a call by one caller', calls, rounds, {
    'a put to another view': repeat((number) => putOrder(others, number)),
    'a current read': repeat((number) => spending.get(`customer-${number}`)),
    'a stale read': repeat((number) => spending.get(`customer-${number}`, { consistency: 'stale' })),
    'a put, and then a current read': repeat(async (number) => {
      await putOrder(orders, written++)
      await spending.get(`customer-${number}`)
    }),
  })
}

async function measureBuild(): Promise<void> {
  const values = Number(count ?? 1_000_000)
  const orders = store.kv.view<Order>('orders/')
  await inParallel(1000, values, (number) => putOrder(orders, number))
  let builds = 0
  const results: (number | undefined)[] = []
  await compare(`a value, in a build of ${values}`, values, 3, {
    'a job that writes a view': async () => {
      const output = store.kv.view<number>(`job-${builds++}/`)
      await store
        .mapReduce({
          job: 'order-totals',
          params: false,
          input: fromKv(orders),
          output: toKv(output, { mode: 'merge' }),
        })
        .result()
      results.push((await output.get('customer-7919'))?.value)
    },
    totals: async () => {
      await using spending = await store.totals(orders, `spending-${builds++}`, spendingOf)
      results.push((await spending.get('customer-7919'))?.total)
    },
  })
  assert.equal(new Set(results).size, 1)
}

async function measureTenants(): Promise<void> {
  const [tenants, seconds] = [1000, 10]
  const others = store.kv.view<Order>('others/')
  const variants = (title: string) => ({
    [`a second of rest, ${title}`]: () => sleep(1000),
    [`1,000 puts to another view, ${title}`]: () => inParallel(64, 1000, (number) => putOrder(others, number)),
  })
  await compare('before', 1, seconds, variants('without totals'))
  const declare = (tenant: number) => store.totals(store.kv.view<Order>(`tenants/${tenant}/`), 'spending', spendingOf)
  await compare('declaring', tenants, 1, { 'totals of an empty view': () => inParallel(16, tenants, declare) })
  await compare('after', 1, seconds, variants(`with the totals of ${tenants} tenants`))
}

const parts = { writes: measureWrites, reads: measureReads, build: measureBuild, tenants: measureTenants }
try {
  reportNode()
  for (const [name, measure] of Object.entries(parts)) if (part === undefined || part === name) await measure()
} finally {
  await Promise.all(stores.map((each) => each.close()))
  await workspace.close()
}
