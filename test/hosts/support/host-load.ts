/**
 * HostLoad is the work of one process in a test on separate hosts. The loads of all processes share registers, lists,
 * accounts, a counter and a lock, and each one watches the counter and runs a queue of its own.
 *
 * Invariants:
 * 1. Times come from the machine's monotonic clock, so the histories of all processes can be merged.
 * 2. No call may fail, except a transaction, which may have a short timeout, and the work under a lock that is lost.
 */
import { expect } from 'chai'
import type { TransactionRecord } from '../../../sim/serializability/history.js'
import { isTransient } from '../../../src/base/retry.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { Node, Watch } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { History, type Operation, recordHistory } from '../../../src/testing/history.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { Pace } from '../../processes/support/pace.js'
import { TransactionLoad } from '../../processes/support/transaction-load.js'
import { until } from '../../support/conditions.js'

export const loopNames = ['registers', 'counter', 'lists', 'bank', 'lock', 'queue'] as const
/** The loops in which no process waits for another one. */
export const uncontended = ['registers', 'counter'] as const
export type LoopName = (typeof loopNames)[number]

export interface LoadOptions {
  readonly prefix: string
  readonly seed: number
  /** Distinguishes the processes. */
  readonly position: number
  /** The mean pause between the steps of a loop, while no test waits for it. */
  readonly pauseMs: number
  readonly loops: readonly LoopName[]
}

export interface LoadRecords {
  readonly operations: Operation[]
  readonly transactions: TransactionRecord[]
  /** The results of this process's increments. */
  readonly increments: number[]
}

const registers = 6
const nowMs = () => Number(process.hrtime.bigint()) / 1e6

export class HostLoad {
  readonly #node: Node
  readonly #options: LoadOptions
  readonly #history = new History({ runtime: { ...systemRuntime, nowMs } })
  readonly #transactions: TransactionLoad
  readonly #increments: number[] = []
  readonly #watch: Watch
  readonly #queue: Queue<number>
  readonly #worker: { close(): Promise<void> } | undefined
  readonly #doneJobs = new Set<number>()
  /** For each loop, when its last successful step began. */
  readonly #succeededMs = new Map<LoopName, number>()
  readonly #paces = new Map<LoopName, Pace>()
  readonly #loops: Promise<unknown>[]
  readonly #failures: unknown[] = []
  #watchedVersion = 0
  #isStopping = false

  constructor(node: Node, options: LoadOptions) {
    const { prefix, position, loops } = options
    const fail = (error: unknown) => this.#failures.push(error)
    this.#node = node
    this.#options = options
    this.#transactions = new TransactionLoad(prefix, () => this.#history.now(), position * 1e6)
    this.#watch = node.kv.watch({ prefix: `${prefix}/counter` })
    this.#queue = new Queue(node.kv, `${prefix}-${position}`)
    if (loops.includes('queue'))
      this.#worker = this.#queue.work(({ data }) => void this.#doneJobs.add(data), { onError: () => {} })
    this.#followWatch().catch(fail)
    this.#loops = loops.map((name) => this.#repeat(name).catch(fail))
  }

  async #followWatch(): Promise<void> {
    for await (const event of this.#watch) {
      if (event.type !== 'put') continue
      if (this.#watchedVersion > 0) expect(event.version, 'the next watched version').to.equal(this.#watchedVersion + 1)
      this.#watchedVersion = event.version
    }
  }

  async #repeat(name: LoopName): Promise<void> {
    const { seed, prefix, position, pauseMs } = this.#options
    const random = new SeededRandom(seed, `${prefix} ${position} ${name}`)
    const pace = new Pace(pauseMs, random)
    this.#paces.set(name, pace)
    const step = {
      registers: () => this.#useRegisters(random),
      counter: () => this.#increment(),
      lists: () => this.#transactions.useLists(this.#node.kv, random),
      bank: () => this.#transactions.useBank(this.#node.kv, random),
      lock: () => this.#countUnderLock(),
      queue: () => this.#runJob(),
    }[name]
    await this.#watch.ready
    while (!this.#isStopping) {
      const startMs = nowMs()
      try {
        await step()
        this.#succeededMs.set(name, startMs)
      } catch (error) {
        if (!isExpected(name, error)) throw error
      }
      await pace.pause()
    }
  }

  async #useRegisters(random: SeededRandom): Promise<void> {
    const kv = recordHistory(this.#node.kv, this.#history, this.#node.id)
    const calls = Array.from({ length: registers }, (_, at) => {
      const key = `${this.#options.prefix}/register-${at}`
      if (random.chance(0.4)) return kv.put(key, `${this.#node.id} ${random.uint32()}`)
      return kv.get(key, { consistency: random.chance(0.2) ? 'lease' : 'linearizable' })
    })
    await Promise.all(calls)
  }

  async #increment(): Promise<void> {
    const { value, version } = await this.#node.kv.increment(`${this.#options.prefix}/counter`)
    this.#increments.push(Number(value))
    await this.#until(() => this.#watchedVersion >= version, 'the watch event of an increment')
  }

  async #countUnderLock(): Promise<void> {
    const { kv, locks } = this.#node
    const key = `{${this.#options.prefix}}`
    await locks.lock(key).run(async ({ guard }) => {
      const version = (await kv.get(key))?.version ?? 0
      expect((await kv.put(key, '', { fence: guard })).version, 'the version under the lock').to.equal(version + 1)
    })
  }

  async #runJob(): Promise<void> {
    const job = this.#doneJobs.size
    await this.#queue.add(job)
    await this.#until(() => this.#doneJobs.has(job), `job ${job}`)
  }

  async #until(condition: () => boolean, what: string | (() => unknown)): Promise<void> {
    await until(() => this.#failures.length > 0 || condition(), what, undefined, 25)
    if (this.#failures.length > 0) throw this.#failures[0]
  }

  /** Resolves when each of the loops has completed a step that began after this call. */
  progress(loops = this.#options.loops): Promise<void> {
    const sinceMs = nowMs()
    for (const name of loops) this.#paces.get(name)?.hurry(1)
    const stalled = () => loops.filter((name) => (this.#succeededMs.get(name) ?? 0) < sinceMs)
    return this.#until(() => stalled().length === 0, stalled)
  }

  async stop(): Promise<LoadRecords> {
    this.#isStopping = true
    for (const pace of this.#paces.values()) pace.hurry(1)
    await Promise.all(this.#loops)
    await Promise.all([this.#watch.close(), this.#worker?.close()])
    if (this.#failures.length > 0) throw this.#failures[0]
    const transactions = this.#transactions.records.splice(0)
    return { operations: this.#history.operations, transactions, increments: this.#increments }
  }

  /** Checks the transactions and the increments of all processes against the final state. */
  async check(records: readonly LoadRecords[]): Promise<void> {
    const { kv } = this.#node
    this.#transactions.records.push(...records.flatMap(({ transactions }) => transactions))
    await this.#transactions.check(kv)
    const { version } = (await kv.get(`${this.#options.prefix}/counter`))!
    const results = records.flatMap(({ increments }) => increments).sort((a, b) => a - b)
    expect(results, 'the results of all increments').to.deep.equal(Array.from({ length: version }, (_, at) => at + 1))
  }
}

function isExpected(loop: LoopName, error: unknown): boolean {
  if (loop === 'lock') return ['LOCK_LOST', 'FENCED'].includes((error as { code: string }).code)
  return (loop === 'lists' || loop === 'bank') && isTransient(error, { idempotent: true })
}
