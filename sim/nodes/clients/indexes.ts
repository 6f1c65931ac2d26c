/**
 * Runs the index calls of a plan through real clients, and reports them to the ledgers that judge them
 * (checks/index-ledger.ts). After healing, it examines the views through the public calls, also in a restored store.
 */
import { isDeepStrictEqual } from 'node:util'
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { QuorateError } from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import type { WaitOptions } from '../../../src/kv/kv.js'
import { KvClient } from '../../../src/shard/client/kv-client.js'
import { rootOf } from '../../../src/view/indexes/index-layout.js'
import type { Store } from '../../../src/view/store.js'
import { IndexLedger, type Item, indexFunctions, mayLackEntry, readerOf, recordIn } from '../checks/index-ledger.js'
import { besideViewsPrefix, keysPerView, type PlannedIndexCall, type Release, viewPrefixes } from '../index-plan.js'
import type { Seams } from '../seams.js'
import { describeError } from '../simulated-node.js'
import type { SimulatedProcess } from '../world.js'
import type { MovesEnvironment } from './moves.js'

const indexName = 'number'
const faultCodes = ['OUTCOME_UNKNOWN', 'CLOSED']

const isDoubtful = (item: Item): boolean => mayLackEntry(item, 'first') || mayLackEntry(item, 'changed')

function viewOf(kv: Store, view: number, release: Release) {
  const plain = kv.view<Item>(viewPrefixes[view]!)
  const indexKeyOf = indexFunctions[release]
  return view === 0 ? plain.withUniqueIndex(indexName, indexKeyOf) : plain.withIndex(indexName, indexKeyOf)
}

async function collect<Each>(all: AsyncIterable<Each>): Promise<Each[]> {
  const collected: Each[] = []
  for await (const each of all) collected.push(each)
  return collected
}

export class NodeIndexes {
  readonly #environment: MovesEnvironment
  readonly #ledgers: readonly IndexLedger[]
  readonly #pending = new Map<PlannedIndexCall, SimulatedProcess>()
  #isStopped = false

  constructor(environment: MovesEnvironment, seams: Seams) {
    this.#environment = environment
    const { world, plan, checker, violation } = environment
    const judge = { commitOrder: checker.commitOrder, violation, reach: checker.reach.bind(checker) }
    this.#ledgers = viewPrefixes.map((prefix) => new IndexLedger(judge, prefix))
    this.#delayGuardChanges(seams)
    for (const planned of plan.indexCalls!) world.schedule(planned.atUs, () => this.#begin(planned))
  }

  stop(): void {
    this.#isStopped = true
  }

  /** The number of calls in live processes that have not ended. */
  get pending(): number {
    return [...this.#pending.values()].filter(({ alive }) => alive).length
  }

  /** Some requests stall after their sender has read the catalog, so that those of later builds overtake them. */
  #delayGuardChanges(seams: Seams): void {
    const { world, plan } = this.#environment
    const random = world.stream('guard changes')
    const isStopped = () => this.#isStopped
    seams.replace(KvClient, 'changeGuard', (change) => {
      return async function (...parameters) {
        const process = world.current
        if (process !== null && !isStopped() && random.chance(0.3))
          await pause(process, random.between(0, 3 * plan.tuning.electionTimeoutMs))
        return change.apply(this, parameters)
      }
    })
  }

  #begin(planned: PlannedIndexCall): void {
    const { process, node } = this.#environment.home(planned.client)
    if (process === null || node === null || this.#isStopped) return
    this.#pending.set(planned, process)
    process.complete(0, () => void this.#run(planned, node.kv, process).finally(() => this.#pending.delete(planned)))
  }

  async #run(planned: PlannedIndexCall, kv: Store, process: SimulatedProcess): Promise<void> {
    const { checker, violation } = this.#environment
    const { call: name, view, release } = planned
    const ledger = this.#ledgers[view]!
    const call = ledger.begin(release)
    const isPlain = name.startsWith('plain-')
    const mayBeRefused = isPlain && name !== 'plain-delete'
    try {
      await (isPlain ? this.#callPlain(planned, kv) : this.#callIndexed(planned, kv))
      if (!process.alive) return
      if (name === 'build' || name === 'repair') ledger.onBuilt(call, name === 'repair')
      ledger.onSucceeded(call)
      checker.reach(`index-${name}-ok`)
    } catch (error) {
      if (!process.alive) return
      const { code = '', retryable = false } = error instanceof QuorateError ? error : {}
      checker.reach(`index-${isPlain ? 'plain' : name}-${code}`)
      if (mayBeRefused && code === 'INDEX_MISMATCH') return ledger.onPlainWriteRefused(call)
      const expected = isPlain ? faultCodes : [...faultCodes, 'INDEX_MISMATCH', 'NOT_UNIQUE']
      if (!retryable && !expected.includes(code))
        violation('exception', `The call ${JSON.stringify(planned)} failed: ${describeError(error)}`)
    }
  }

  async #callPlain({ call, view, key, number, timeoutMs }: PlannedIndexCall, kv: Store): Promise<unknown> {
    const wait = { timeoutMs }
    const name = `${viewPrefixes[view]}${key}`
    const value = JSON.stringify({ number, by: 'plain' } satisfies Item)
    const put = { put: name, value }
    if (call === 'plain-put') return kv.put(name, value, wait)
    if (call === 'plain-delete') return kv.delete(name, wait)
    if (call === 'plain-increment') return kv.increment(`${viewPrefixes[view]}counter`, 1, wait)
    if (call === 'plain-batch') return kv.batch([put], wait)
    if (call === 'plain-txn') return kv.txn({ if: [{ key: name, version: 0 }], then: [], else: [put] }, wait)
    return kv.transaction((tx) => {
      tx.put(`${besideViewsPrefix}${number % keysPerView}`, value)
      tx.put(name, value)
    }, wait)
  }

  async #callIndexed({ call, view, release, key, number, timeoutMs }: PlannedIndexCall, kv: Store): Promise<unknown> {
    const wait = { timeoutMs }
    const indexed = viewOf(kv, view, release)
    if (call === 'put') return indexed.put(`${key}`, { number, by: release }, wait)
    if (call === 'delete') return indexed.delete(`${key}`, wait)
    if (call === 'drop') return indexed.dropIndex(indexName, wait)
    return indexed.buildIndexes({ ...wait, repair: call === 'repair' })
  }

  /**
   * Checks a store in which nothing else runs. A built index refuses plain puts, and finds the values that nobody has
   * written past it. After a repair, it finds exactly the values that exist.
   */
  async examine(kv: Store, wait: WaitOptions, store: 'healed' | 'restored'): Promise<void> {
    for (const [view, prefix] of viewPrefixes.entries()) {
      const catalog = await kv.get(fromLatin1(rootOf(prefix)), wait)
      const record = recordIn(catalog && toLatin1(catalog.value))
      const release = readerOf(record)
      const indexed = viewOf(kv, view, release)
      const stored = await collect(indexed.scan(wait))
      const items = stored.filter(({ value }) => value.number !== undefined)
      const lookUp = async () => (await collect(indexed.indexes.number.scan(wait))).map(({ key }) => key).sort()
      const fail = (problem: string) =>
        this.#environment.violation('I1', `In the ${store} store, the index of ${prefix} ${problem}`)
      if (record?.state === 'ready') {
        await this.#checkGuarded(kv, prefix, wait, store)
        const found = await lookUp()
        // The ledger knows which values a later function may lack, but a backup does not say.
        const missing = items.find(({ key, value }) => !found.includes(key) && !isDoubtful(value))
        if (missing !== undefined) fail(`lacks ${JSON.stringify(missing.value)}`)
      }
      const kept = new Map(items.map(({ key, value }) => [view === 0 ? value.number : key, key]))
      const keys = [...kept.values()].sort()
      for (const { key } of items) if (!keys.includes(key)) await kv.delete(prefix + key, wait)
      await indexed.buildIndexes({ ...wait, repair: true })
      const found = await lookUp()
      if (!isDeepStrictEqual(found, keys)) fail(`lists ${found} after a repair, but the keys are ${keys}`)
    }
  }

  async #checkGuarded(kv: Store, prefix: string, wait: WaitOptions, store: string): Promise<void> {
    const { checker, violation } = this.#environment
    for (let key = 0; key < keysPerView; key++) {
      const outcome = await kv.put(`${prefix}${key}`, '{}', wait).catch((error: QuorateError) => error.code)
      if (outcome !== 'INDEX_MISMATCH')
        violation('I2', `In the ${store} store, a plain put of ${prefix}${key} gives ${JSON.stringify(outcome)}`)
    }
    checker.reach(`index-guarded-in-${store}-store`)
  }
}
