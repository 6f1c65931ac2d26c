/** The three kinds of store in controlled time, and the count from scratch with which the tests compare totals. */
import { expect } from 'chai'
import {
  type MemberOptions,
  openLocal,
  openNode,
  type Quorate,
  type Store,
  type Totals,
  type View,
} from '../../src/index.js'
import { loadForSimulation } from '../../src/node/open-node.js'
import { openMemory, SimulatedRuntime } from '../../src/testing/index.js'
import { type SimulatedCluster, withSimulatedCluster } from '../cluster/check/support.js'
import { memoryDatabases } from '../support/memory-database.js'
import { newSeed } from '../support/seed.js'

export { failureOf, outcomeOf } from '../integration/transactions/support.js'

export type Process = Pick<Quorate, 'kv' | 'totals' | 'close'>

export interface Site {
  readonly store: Process
  /** Closes `store`, and replaces it with a new process that has the same data. */
  restart(): Promise<void>
  /** Returns another process. A local store has only one. */
  connect(): Promise<Process>
  sleep(durationMs: number): Promise<void>
}

export type Settings = Pick<MemberOptions, 'limits' | 'tuning'>
export type Scenario = (site: Site) => Promise<void>

async function siteOf(open: () => Promise<Process>, sleep: Site['sleep'], isShared = true) {
  const site = {
    store: await open(),
    async restart() {
      await site.store.close()
      site.store = await open()
    },
    connect: async (): Promise<Process> => (isShared ? open() : site.store),
    sleep,
  }
  return site
}

/** Time stands still here unless the scenario sleeps, so a call that waits for a timer never ends. */
export async function inMemory(run: Scenario, { limits }: Settings = {}): Promise<void> {
  await using root = await openMemory({ limits })
  await using opened = new AsyncDisposableStack()
  const open = async () => opened.use(root.connect())
  await run(await siteOf(open, (durationMs) => root.advance(durationMs)))
}

export async function onLocalStore(run: Scenario, settings: Settings = {}): Promise<void> {
  await loadForSimulation()
  const runtime = new SimulatedRuntime({ seed: newSeed() })
  const options = { location: '/simulated', runtime, openDatabase: memoryDatabases(runtime), ...settings }
  const scenario = async () => {
    const sleep = (durationMs: number) => runtime.sleep(durationMs)
    const site = await siteOf(() => openLocal(options), sleep, false)
    await run(site).finally(() => site.store.close())
  }
  await runtime.settle(scenario, { maxSimulatedMs: 1800_000 })
}

/** The processes are clients of three members with two groups. The network calls the first one `client 0`. */
export async function onCluster(
  run: (site: Site, cluster: SimulatedCluster) => Promise<void>,
  settings: Settings = {},
): Promise<void> {
  await loadForSimulation()
  const scenario = async (cluster: SimulatedCluster) => {
    const sleep = (durationMs: number) => cluster.runtime.sleep(durationMs)
    const { network, runtime } = cluster
    await using opened = new AsyncDisposableStack()
    let clients = 0
    const open = async () => {
      const transport = network.transport(`client ${clients++}`)
      return opened.use(
        await openNode({ role: 'client', seeds: [...'abc'], transport, runtime, limits: settings.limits }),
      )
    }
    await run(await siteOf(open, sleep), cluster).finally(() => network.heal())
  }
  await withSimulatedCluster('abc', scenario, { groups: 2, ...settings })
}

export const kinds = { 'in memory': inMemory, 'on a local store': onLocalStore, 'on a cluster': onCluster }

/** Declares a test for each kind of store. */
export function everywhere(title: string, run: Scenario, settings?: Settings): void {
  for (const [kind, open] of Object.entries(kinds)) it(`${title}, ${kind}`, () => open(run, settings))
}

export interface Order {
  readonly customer: string
  readonly cents: number
}
export type Spending = Totals<string, { orders: number; cents: number }>

export const ordersOf = ({ kv }: { readonly kv: Store }, prefix = 'orders/'): View<Order> => kv.view<Order>(prefix)
export const spendingOf = (order: Order) => [order.customer, { orders: 1, cents: order.cents }] as const
export const declare = (store: Process, prefix?: string): Promise<Spending> =>
  store.totals(ordersOf(store, prefix), 'spending', spendingOf)

export const keyAt = (at: number): string => `${at}`.padStart(6, '0')

/** Writes orders for five customers. */
export async function fill(orders: View<Order>, count: number, cents = 1): Promise<void> {
  const orderAt = (at: number) => ({ customer: `customer ${at % 5}`, cents: cents * at })
  await Promise.all(Array.from({ length: count }, (_, at) => orders.put(keyAt(at), orderAt(at))))
}

/** Returns the sums by group. */
export async function groupsOf<Added>(
  totals: Totals<string, Added>,
  options?: Parameters<Totals<string, Added>['scan']>[0],
): Promise<Record<string, unknown>> {
  return Object.fromEntries(await Array.fromAsync(totals.scan(options), ({ key, value }) => [key, value]))
}

export function countOf(orders: Iterable<Order>): Record<string, { orders: number; cents: number }> {
  const sumsOf = (all: Order[]) => ({ orders: all.length, cents: all.reduce((sum, { cents }) => sum + cents, 0) })
  const groups = Map.groupBy(orders, ({ customer }) => customer)
  return Object.fromEntries(groups.entries().map(([customer, all]) => [customer, sumsOf(all)]))
}

/** Compares the totals with a count from scratch. Nothing may write to the view meanwhile. */
export async function expectCounted(totals: Spending, orders: View<Order>): Promise<void> {
  expect(await groupsOf(totals)).to.deep.equal(countOf(await Array.fromAsync(orders.values())))
}

/** The keys in which the store keeps totals. */
export const storedKeys = ({ kv }: Process): Promise<number> => kv.count({ prefix: 'quorate/totals/' })

/** Resolves when a build has stored this many keys. */
export async function untilStored(site: Site, observer: Process, keys: number): Promise<void> {
  for (let polls = 0; (await storedKeys(observer)) < keys; polls++) {
    expect(polls, 'the polls for the progress of a build').to.be.below(1000)
    await site.sleep(1)
  }
}

/** Returns a function like `spendingOf` that calls `onCall` first. All such functions have the same text. */
export const observed = (onCall: (order: Order) => unknown) => (order: Order) => {
  onCall(order)
  return spendingOf(order)
}
