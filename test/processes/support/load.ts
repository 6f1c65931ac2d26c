/**
 * Load runs clients that read and write continuously during faults, and records their operations.
 *
 * Each owner is the only writer of its key, so the returned version must equal the number of its writes. Contenders
 * write, delete and read a few shared keys, and readers read all keys. The history of all operations must be
 * linearizable, and a key that is no longer written must keep its last value forever (`Ledger`). Further workers
 * run transactions on keys of their own (transaction-load.ts).
 *
 * Invariants:
 * 1. Only the documented errors are tolerated (expected-errors.ts). Any other error stops the load.
 * 2. The seed fixes each worker's sequence of random choices, although real processes make every run different.
 */

import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { ConditionFailedError, type KV, OutcomeUnknownError, type Store } from '../../../src/index.js'
import { History, recordHistory } from '../../../src/testing/history.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { isExpected } from './expected-errors.js'
import { Pace } from './pace.js'
import { assertPointInTime, type BackupContent } from './point-in-time.js'
import { TransactionLoad } from './transaction-load.js'

const owners = 8
const contenders = 3
const readers = 3
const sharedKeys = 2
const transactorsPerKind = 2
/** A stall this long is a failure. */
const stallTimeoutMs = 45_000

export const absent = 'absent'

/** An acknowledged write of an owner. */
interface Watched {
  readonly callMs: number
  readonly retMs: number
}

interface Wait {
  readonly sinceMs: number
  readonly count: number
  readonly done: Map<string, number>
  readonly resolve: () => void
  readonly reject: (error: unknown) => void
}

export class Load {
  readonly history = new History()
  readonly transactions: TransactionLoad
  /** Whether half of the reads use the leader's lease. Such reads turn fast failover off. */
  usesLeaseReads = true
  readonly #stores: readonly Store[]
  readonly #clients: readonly KV[]
  readonly #prefix: string
  readonly #seed: number
  readonly #pauseMs: number
  readonly #describeCluster: () => Promise<string>
  #workers: { readonly pace: Pace; readonly isOwner: boolean; readonly done: Promise<void> }[] = []
  #stopping = false
  #failure: unknown
  #waits: Wait[] = []
  #watched: Watched[] | null = null

  /**
   * `prefix` separates this load's keys from those of other loads. `describeCluster` provides diagnostics when writes
   * stall. Each worker waits `pauseMs` on average between its operations, except during `progress`, because the load
   * exists to find bugs, not to saturate the machine.
   */
  constructor(
    clients: readonly Store[],
    prefix: string,
    seed: number,
    describeCluster: () => Promise<string>,
    pauseMs = 5,
  ) {
    this.#pauseMs = pauseMs
    this.#stores = clients
    this.transactions = new TransactionLoad(prefix, () => this.history.now())
    this.#clients = clients.map((client, at) => recordHistory(client, this.history, `client-${at}`))
    this.#prefix = prefix
    this.#seed = seed
    this.#describeCluster = describeCluster
  }

  get ownedKeys(): string[] {
    return Array.from({ length: owners }, (_, at) => `${this.#prefix}/own-${at}`)
  }

  get keys(): string[] {
    return [...this.ownedKeys, ...Array.from({ length: sharedKeys }, (_, at) => `${this.#prefix}/shared-${at}`)]
  }

  start(): void {
    const run = (name: string, make: (client: KV, random: SeededRandom) => () => Promise<void>) => {
      const random = new SeededRandom(this.#seed, `${this.#prefix} ${name}`)
      const pace = new Pace(this.#pauseMs, new SeededRandom(this.#seed, `${this.#prefix} pauses of ${name}`))
      const step = make(this.#clients[this.#workers.length % this.#clients.length]!, random)
      this.#workers.push({ pace, isOwner: this.ownedKeys.includes(name), done: this.#loop(step, pace) })
    }
    for (const key of this.ownedKeys) run(key, (client, random) => this.#owner(client, random, key))
    for (let at = 0; at < contenders; at++)
      run(`contender ${at}`, (client, random) => this.#contender(client, random, `contender-${at}`))
    for (let at = 0; at < readers; at++) run(`reader ${at}`, (client, random) => this.#reader(client, random))
    for (let at = 0; at < transactorsPerKind; at++) {
      const store = this.#stores[at % this.#stores.length]!
      run(`lists ${at}`, (_, random) => () => this.transactions.useLists(store, random))
      run(`bank ${at}`, (_, random) => () => this.transactions.useBank(store, random))
    }
    run('bursts', (_, random) => () => this.transactions.useBursts(random.pick(this.#stores), random))
  }

  async #loop(step: () => Promise<void>, pace: Pace): Promise<void> {
    try {
      while (!this.#stopping) {
        await step().catch((error: unknown) => {
          if (!isExpected(error)) throw error
        })
        await pace.pause()
      }
    } catch (error) {
      this.#failure ??= error
      this.#stopping = true
      for (const { reject } of this.#waits.splice(0)) reject(error)
    }
  }

  #owner(client: KV, random: SeededRandom, key: string): () => Promise<void> {
    let version = 0
    /** The number of writes with an unknown outcome since the last acknowledged one. */
    let unknownOutcomes = 0
    return async () => {
      const isShort = random.chance(0.02)
      const timeoutMs = random.integer(1, 20)
      const isConditional = random.chance(0.5) && unknownOutcomes === 0
      const callMs = performance.now()
      try {
        const value = `${version}+${unknownOutcomes} ${random.uint32()}`
        const written = await client.put(key, value, {
          ...(isShort ? { timeoutMs } : {}),
          ...(isConditional ? { ifVersion: version } : {}),
        })
        if (written.version < version + 1 || written.version > version + 1 + unknownOutcomes) {
          throw new Error(
            `${key}: got version ${written.version} after version ${version} and ${unknownOutcomes} unknown outcomes: a write was lost or applied twice`,
          )
        }
        version = written.version
        unknownOutcomes = 0
        this.#acknowledged(key, callMs)
      } catch (error) {
        if (error instanceof OutcomeUnknownError) unknownOutcomes++
        throw error
      }
    }
  }

  #contender(client: KV, random: SeededRandom, name: string): () => Promise<void> {
    let count = 0
    const seen = new Map<string, number>()
    return async () => {
      const key = `${this.#prefix}/shared-${random.integer(0, sharedKeys - 1)}`
      const draw = random.next()
      const options = random.chance(0.02) ? { timeoutMs: random.integer(1, 20) } : {}
      try {
        if (draw < 0.1) await client.delete(key, options)
        else if (draw < 0.4) await client.put(key, `${name} ${++count}`, { ...options, ifVersion: seen.get(key) ?? 0 })
        else if (draw < 0.7) await client.put(key, `${name} ${++count}`, options)
        else seen.set(key, (await client.get(key, options))?.version ?? 0)
      } catch (error) {
        if (!(error instanceof ConditionFailedError)) throw error
        seen.set(key, error.actualVersion)
      }
    }
  }

  #reader(client: KV, random: SeededRandom): () => Promise<void> {
    const { keys } = this
    return async () => {
      // A lease read is linearizable too, as long as clocks run at the same rate. In particular, a leader that was
      // paused must not return stale data.
      const consistency = random.chance(0.5) && this.usesLeaseReads ? 'lease' : 'linearizable'
      if (random.chance(0.1)) await client.getMany(random.shuffle(keys).slice(0, 3), { consistency })
      else await client.get(random.pick(keys), { consistency })
    }
  }

  #acknowledged(key: string, callMs: number): void {
    const retMs = performance.now()
    this.#watched?.push({ callMs, retMs })
    for (const wait of [...this.#waits]) {
      if (callMs < wait.sinceMs) continue
      wait.done.set(key, (wait.done.get(key) ?? 0) + 1)
      if (wait.done.size < owners || [...wait.done.values()].some((done) => done < wait.count)) continue
      this.#waits = this.#waits.filter((other) => other !== wait)
      wait.resolve()
    }
  }

  /**
   * Resolves when every owner has had `count` writes acknowledged that began after this call. Rejects if the load fails
   * or stalls.
   */
  async progress(count = 2): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure
    // The owners go on beyond `count`, so that a fault that follows this wait meets writes in flight.
    for (const { pace, isOwner } of this.#workers) pace.hurry(isOwner ? count + 2 : 2)
    let timer: NodeJS.Timeout | undefined
    try {
      await new Promise<void>((resolve, reject) => {
        const wait = { sinceMs: performance.now(), count, done: new Map<string, number>(), resolve, reject }
        this.#waits.push(wait)
        const onTimeout = async () => {
          const text = `Writes stalled for ${stallTimeoutMs} ms; completed so far: ${JSON.stringify([...wait.done])}`
          reject(new Error(`${text}\n${await this.#describeCluster()}`))
        }
        timer = setTimeout(() => void onTimeout(), stallTimeoutMs)
      })
    } finally {
      clearTimeout(timer)
    }
  }

  /** Paces other work that repeats beside the load: waits for `count` mean pauses of a worker, or until `work` settles. */
  async rest(count: number, work: Promise<unknown>): Promise<void> {
    await Promise.race([sleep(count * this.#pauseMs, undefined, { ref: false }), Promise.allSettled([work])])
  }

  /**
   * Starts timing writes. The returned function stops the timing, and returns the longest wait of a write since
   * `sinceMs`.
   */
  watch(): (sinceMs: number) => number {
    const watched: Watched[] = []
    this.#watched = watched
    return (sinceMs) => {
      this.#watched = null
      return watched
        .filter(({ retMs }) => retMs > sinceMs)
        .reduce((max, { callMs, retMs }) => Math.max(max, retMs - Math.max(callMs, sinceMs)), 0)
    }
  }

  /** Stops all workers. Rejects with the error that stopped one of them early, if any. */
  async stop(): Promise<void> {
    this.#stopping = true
    for (const { pace } of this.#workers) pace.hurry(1)
    await Promise.all(this.#workers.map(({ done }) => done))
    // A wait that its caller has abandoned would keep the process alive until it times out.
    for (const { reject } of this.#waits.splice(0)) reject(new Error('The load has stopped'))
    if (this.#failure !== undefined) throw this.#failure
  }

  /**
   * Writes and reads every key once more, and checks the whole history together with the backups taken during it.
   * Returns the final state of each key.
   */
  async check(backups: readonly BackupContent[] = []): Promise<Map<string, string>> {
    const last = new Map<string, string>()
    await this.transactions.check(this.#stores[0]!)
    // A write with an unknown outcome may still be in flight. Once a later write of the same client is acknowledged,
    // the group no longer accepts it.
    for (const client of this.#clients) await Promise.all(this.keys.map((key) => client.put(key, 'closing')))
    for (const key of this.keys) last.set(key, stateOf(await this.#clients[0]!.get(key)))
    const { keys } = this.transactions
    for (const store of this.#stores) await Promise.all(keys.map((key) => store.put(key, 'closing')))
    for (const key of keys) last.set(key, stateOf(await this.#stores[0]!.get(key)))
    assertPointInTime(this.history.operations, backups)
    return last
  }
}

/** Returns the state of a key in a form that can be compared. */
export function stateOf(entry: Awaited<ReturnType<KV['get']>>): string {
  return entry === undefined ? absent : `${entry.version} ${entry.revision} ${Buffer.from(entry.value).toString()}`
}

/** The final states of keys that are no longer written, which must never change. */
export class Ledger {
  readonly #last = new Map<string, string>()

  /** The number of keys that exist. */
  get size(): number {
    return [...this.#last.values()].filter((state) => state !== absent).length
  }

  add(last: ReadonlyMap<string, string>): void {
    for (const [key, value] of last) this.#last.set(key, value)
  }

  async check(client: KV): Promise<void> {
    await Promise.all(
      [...this.#last].map(async ([key, state]) => {
        const found = stateOf(await client.get(key))
        if (found !== state) throw new Error(`${key} holds "${found}", but the last acknowledged state is "${state}"`)
      }),
    )
  }
}
