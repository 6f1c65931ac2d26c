/**
 * Runs the writers and the readers of a plan's totals through real clients, and reports them to the ledgers that judge
 * them (checks/totals-ledger.ts). The readers' processes elect the maintainers, whose writes this file disturbs.
 *
 * - A4: Long after the last fault, the readers that are left get an answer.
 * - A5: In the healed store and in a restored one, the totals equal a count from scratch.
 */
import { isDeepStrictEqual } from 'node:util'
import { InvalidArgumentError, QuorateError } from '../../../src/base/errors.js'
import { unlessAborted } from '../../../src/base/signals.js'
import { pause } from '../../../src/base/waiting.js'
import type { TxnRequest, WaitOptions } from '../../../src/kv/kv.js'
import type { Locks } from '../../../src/lock/index.js'
import type { Node } from '../../../src/node/node.js'
import { totalsPrefix } from '../../../src/protocol/keys/reserved-keys.js'
import { Ledger } from '../../../src/totals/ledger.js'
import type { Amounts, Totals, TotalsReadOptions } from '../../../src/totals/types.js'
import { KvStore } from '../../../src/view/kv-store.js'
import type { Store } from '../../../src/view/store.js'
import { type TotalsRecord, totalsRootOf } from '../../../src/view/stored-totals.js'
import type { Writes } from '../checks/commit-order.js'
import {
  describeSums,
  type Group,
  isUnreadable,
  type Order,
  sumsOf,
  TotalsLedger,
  totalsFunctions,
} from '../checks/totals-ledger.js'
import type { Release } from '../index-plan.js'
import type { Seams } from '../seams.js'
import { describeError } from '../simulated-node.js'
import { type PlannedTotalsReader, type PlannedTotalsWrite, totalledPrefixes, totalsGroups } from '../totals-plan.js'
import type { SimulatedProcess } from '../world.js'
import type { TransactionsEnvironment } from './transactions.js'

type Spending = Totals<Group, Amounts>
type Environment = Omit<TransactionsEnvironment, 'leases'>

const totalsName = 'spending'
const roots = totalledPrefixes.map((prefix) => totalsRootOf(prefix, totalsName))
const groups = Array.from({ length: totalsGroups }, (_, group) => group)
const pollIntervalUs = 100_000

const codeOf = (error: unknown): string => (error instanceof QuorateError ? error.code : 'exception')
const isFault = (error: unknown): boolean =>
  error instanceof QuorateError && (error.retryable || ['OUTCOME_UNKNOWN', 'CLOSED'].includes(error.code))

/** Whether a request is a step of a maintainer. */
export const isTotalsWrite = ({ then = [] }: TxnRequest): boolean =>
  then.some((operation) => 'put' in operation && Buffer.from(operation.put).toString().startsWith(totalsPrefix))

const viewOf = (kv: Store, view: number) => kv.view<Order>(totalledPrefixes[view]!)
const declare = (node: Node, view: number, release: Release, wait: WaitOptions): Promise<Spending> =>
  node.totals(viewOf(node.kv, view), totalsName, totalsFunctions[release], wait)

/** Returns the sums of every group, including those that the scan does not list. */
async function scanGroups(totals: Spending, options: TotalsReadOptions): Promise<(Amounts | undefined)[]> {
  const entries = await Array.fromAsync(totals.scan(options))
  return groups.map((group) => entries.find(({ key }) => isDeepStrictEqual(key, ['group', group]))?.value)
}

export class NodeTotals {
  readonly #environment: Environment
  readonly #ledgers: readonly TotalsLedger[]
  readonly #records: (TotalsRecord | undefined)[] = []
  /** By view, how often its totals were dropped. */
  readonly #drops = roots.map(() => 0)
  readonly #pending = new Map<PlannedTotalsWrite | PlannedTotalsReader, SimulatedProcess>()
  readonly #seams: Seams
  #hasSetLease = false
  #isStopped = false
  /** The options of the readers' last reads, once the cluster has healed. */
  #lastRead: WaitOptions | undefined

  constructor(environment: Environment, seams: Seams) {
    this.#environment = environment
    const { world, plan, checker, violation } = environment
    const judge = { checker, violation, shards: plan.shards }
    this.#ledgers = totalledPrefixes.map((prefix) => new TotalsLedger(judge, prefix))
    checker.commitOrder.onChange((writes) => this.#onChange(writes))
    this.#seams = seams
    this.#disturbMaintainers(seams)
    for (const write of plan.totalsWrites ?? [])
      world.schedule(write.atUs, () => this.#begin(write, ({ kv }, process) => this.#write(write, kv, process)))
    const startUs = world.nowUs
    for (const reader of plan.totalsReaders ?? [])
      world.schedule(reader.atUs, () => this.#poll(reader, startUs + reader.untilUs))
  }

  stop(): void {
    this.#isStopped = true
  }

  /** Lets each reader that is left read once more, and close its totals. */
  finish(wait: WaitOptions): void {
    this.#lastRead = wait
  }

  /** The number of writers and readers in live processes that have not ended. */
  get pending(): number {
    return [...this.#pending.values()].filter(({ alive }) => alive).length
  }

  get #hasChangedFunction(): boolean {
    return this.#environment.plan.totalsReaders!.some(({ release }) => release === 'changed')
  }

  #disturbMaintainers(seams: Seams): void {
    const { world, plan, checker, home, inflict } = this.#environment
    const { keysPerStep, maxOperations, lateShare, faults } = plan.maintainers!
    const random = world.stream('maintainers')
    const due: (typeof faults)[number][] = []
    for (const fault of faults) world.schedule(fault.atUs, () => due.push(fault))
    const delayMs = () =>
      (!this.#isStopped && random.chance(lateShare) ? random.between(0, 3) : 0) * plan.tuning.electionTimeoutMs
    seams.replaceGetter(Ledger, 'keysPerStep', () => keysPerStep)
    seams.replace(KvStore, 'txn', (txn) => {
      return function (request, options) {
        const process = world.current
        if (process === null || !isTotalsWrite(request)) return txn.call(this, request, options)
        if (request.then!.length > maxOperations) {
          checker.reach('totals-write-divided')
          return Promise.reject(new InvalidArgumentError('The simulator refuses this size', 'TOO_MANY_OPERATIONS'))
        }
        const fault = due.shift()
        const node = plan.clients.map((_, client) => home(client)).find((each) => each.process === process)
        if (fault && node) world.schedule(random.integer(0, 2000), () => inflict(fault, node))
        const lateMs = delayMs()
        if (lateMs === 0) return txn.call(this, request, options)
        // A request that has left its process cannot be recalled.
        const late = pause(process, lateMs).then(() => txn.call(this, request))
        late.catch(() => {})
        return options?.signal ? unlessAborted(late, options.signal) : late
      }
    })
  }

  /** The class of the locks is not exported, so it is taken from the first node that declares totals. */
  #setLease({ locks }: Node): void {
    if (this.#hasSetLease) return
    this.#hasSetLease = true
    const ttlMs = this.#environment.plan.maintainers!.leaseMs
    this.#seams.replace({ prototype: Object.getPrototypeOf(locks) as Locks }, 'acquire', (acquire) => {
      return function (name, options) {
        return acquire.call(this, name, name.includes('\0') ? { ...options, ttlMs } : options)
      }
    })
  }

  #onChange(writes: Writes): void {
    const { checker, trace } = this.#environment
    for (const [view, root] of roots.entries()) {
      const value = writes.get(root)
      if (value === undefined) continue
      trace('-', 'totals', `of view ${view}: ${value}`)
      const [before, record] = [this.#records[view], value === null ? undefined : (JSON.parse(value) as TotalsRecord)]
      this.#records[view] = record
      if (record === undefined) this.#drops[view]!++
      if (record === undefined || before === undefined) continue
      if (before.scanned !== null && record.scanned !== null) checker.reach('totals-built-in-pages')
      if (before.served !== null && before.served !== record.served) checker.reach('totals-rebuilt')
      if (before.function !== record.function) checker.reach('totals-function-replaced')
    }
  }

  #begin(
    planned: PlannedTotalsWrite | PlannedTotalsReader,
    run: (node: Node, process: SimulatedProcess) => Promise<void>,
  ): void {
    const { home, violation } = this.#environment
    const { process, node, state } = home(planned.client)
    if (process === null || node === null || state !== 'up' || this.#isStopped) return
    this.#pending.set(planned, process)
    const onError = (error: unknown) => {
      if (process.alive && !isFault(error))
        violation('exception', `The call ${JSON.stringify(planned)} failed: ${describeError(error)}`)
    }
    const onEnd = () => this.#pending.get(planned) === process && this.#pending.delete(planned)
    process.complete(0, () => void run(node, process).catch(onError).finally(onEnd))
  }

  async #write(planned: PlannedTotalsWrite, kv: Store, process: SimulatedProcess): Promise<void> {
    const { call, changes, ttlMs, timeoutMs } = planned
    const view = viewOf(kv, planned.view)
    const wait = { timeoutMs }
    const orders = changes.map(({ id, key, group }): [string, Order] => [
      `${key}`,
      { id, group: call === 'omitted' ? null : group, items: call === 'unreadable' ? 0.5 : id % 7 },
    ])
    const [key, order] = orders[0]!
    if (call === 'drop') return void (await view.dropTotals(totalsName, wait))
    if (call === 'clear') return void (await view.clear({ ...wait, prefix: '1' }))
    if (call === 'delete') return void (await view.delete(key, wait))
    if (call === 'transaction')
      await view.transaction((tx) => {
        for (const [key, order] of orders)
          if (order.group === null) tx.delete(key)
          else tx.put(key, order)
      }, wait)
    else await view.put(key, order, call === 'expiring' || call === 'unreadable' ? { ...wait, ttlMs } : wait)
    for (const [key, order] of orders)
      if (process.alive && order.group !== null) this.#ledgers[planned.view]!.onAcknowledged(key, order)
  }

  /** Declares the totals whenever the reader's node is up and has none. */
  #poll(reader: PlannedTotalsReader, untilUs: number): void {
    const { world } = this.#environment
    if (this.#isStopped || world.nowUs >= untilUs) return
    if (!this.#pending.get(reader)?.alive)
      this.#begin(reader, (node, process) => this.#keepReading(reader, untilUs, node, process))
    world.schedule(pollIntervalUs, () => this.#poll(reader, untilUs))
  }

  async #keepReading(
    reader: PlannedTotalsReader,
    untilUs: number,
    node: Node,
    process: SimulatedProcess,
  ): Promise<void> {
    const { world, checker, violation, home } = this.#environment
    const { view, release, timeoutMs, intervalMs } = reader
    this.#setLease(node)
    const drops = this.#drops[view]
    try {
      await using totals = await declare(node, view, release, { timeoutMs })
      while (this.#isStopped ? this.#lastRead === undefined : world.nowUs < untilUs) {
        const consistency = process.random() < 0.2 ? 'stale' : 'linearizable'
        if (!this.#isStopped)
          await this.#read(reader, totals, process, { timeoutMs, consistency }).catch((error: unknown) => {
            if (!isFault(error)) throw error
            checker.reach(`totals-${codeOf(error)}`)
          })
        await pause(process, 2 * intervalMs * process.random())
      }
      if (this.#lastRead === undefined || home(reader.client).node?.status().failure !== null) return
      await this.#read(reader, totals, process, this.#lastRead).catch((error: unknown) => {
        if (!isFault(error) || !process.alive) throw error
        violation('A4', `A read of totals fails long after the last fault: ${describeError(error)}`)
      })
      checker.reach('totals-read-after-healing')
    } catch (error) {
      const code = codeOf(error)
      if (!process.alive || (code !== 'TOTALS_DROPPED' && code !== 'TOTALS_MISMATCH')) throw error
      checker.reach(`totals-${code}`)
      if (code === 'TOTALS_DROPPED' ? this.#drops[view] === drops : !this.#hasChangedFunction)
        violation('A3', `Totals are refused without a cause: ${describeError(error)}`)
    }
  }

  async #read(
    { view, release }: PlannedTotalsReader,
    totals: Spending,
    process: SimulatedProcess,
    options: TotalsReadOptions,
  ): Promise<void> {
    const { checker } = this.#environment
    const ledger = this.#ledgers[view]!
    // One number beyond the groups stands for a scan.
    const group = Math.floor(process.random() * (totalsGroups + 1))
    const isScan = group === totalsGroups
    const read = ledger.begin(release, { isStale: options.consistency === 'stale', isScan })
    try {
      const found = isScan ? await scanGroups(totals, options) : [await totals.get(['group', group], options)]
      if (!process.alive) return
      for (const [at, sums] of found.entries()) ledger.onSums(read, isScan ? at : group, sums)
      checker.reach(`totals-${read.isStale ? 'stale-' : ''}${isScan ? 'scan' : 'get'}`)
    } catch (error) {
      if (!process.alive || codeOf(error) !== 'TOTALS_STOPPED') throw error
      checker.reach('totals-TOTALS_STOPPED')
      ledger.onStopped(read)
    }
  }

  /** Checks a store in which nobody else writes (A5). */
  async examine(node: Node, wait: WaitOptions, store: 'healed' | 'restored'): Promise<void> {
    const { checker, violation } = this.#environment
    for (const [number, prefix] of totalledPrefixes.entries()) {
      const view = viewOf(node.kv, number)
      // A backup may have values that are about to expire.
      for (const { key, value } of await Array.fromAsync(view.scan(wait)))
        if (isUnreadable(value) || (await view.ttlMs(key, wait))! < Number.POSITIVE_INFINITY)
          await view.delete(key, wait)
      const orders = (await Array.fromAsync(view.scan(wait))).map(({ value }) => value)
      const readAll = async () => {
        await using totals = await declare(node, number, 'first', wait)
        return await scanGroups(totals, wait)
      }
      const found = await readAll().catch(async (error: unknown) => {
        if (codeOf(error) !== 'TOTALS_MISMATCH' || !this.#hasChangedFunction) throw error
        await view.dropTotals(totalsName, wait)
        return readAll()
      })
      const expected = groups.map((group) => sumsOf(orders, group, 'first'))
      if (!isDeepStrictEqual(found, expected))
        violation(
          'A5',
          `In the ${store} store, the totals of ${prefix} are ${describeSums(found)}, but its values add up to ${describeSums(expected)}`,
        )
    }
    checker.reach(`totals-counted-in-${store}-store`)
  }
}
