/**
 * The transactions of a round's load. Some append to lists and read them, and others move money between accounts. All
 * keys are spread over the shards.
 *
 * Invariants:
 * 1. The history of the lists, with every restored backup as one read, is strictly serializable.
 * 2. The balances add up to zero in every read-only transaction and in every restored backup.
 * 3. At most one seat is taken.
 */

import { checkSerializability, describeAnomaly } from '../../../sim/serializability/check.js'
import type { MicroOperation, TransactionRecord } from '../../../sim/serializability/history.js'
import { type KeyValue, type KV, OutcomeUnknownError, type Store, type Transaction } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { isExpected } from './expected-errors.js'

const listCount = 6
const accountCount = 6

const listOf = (entry: KeyValue | undefined): number[] => (entry ? JSON.parse(Buffer.from(entry.value).toString()) : [])

export class TransactionLoad {
  readonly records: TransactionRecord[] = []
  readonly #prefix: string
  readonly #now: () => number
  readonly #lists: string[]
  readonly #accounts: string[]
  readonly #seatPrefix: string
  readonly #seats: string[]
  #elements: number
  /** The number of transactions that have committed a write. */
  commits = 0

  /** Loads in several processes can share a prefix if their elements, which follow `lastElement`, do not overlap. */
  constructor(prefix: string, now: () => number, lastElement = 0) {
    this.#elements = lastElement
    this.#prefix = prefix
    this.#now = now
    this.#lists = Array.from({ length: listCount }, (_, at) => `${prefix}/list-${at}`)
    this.#accounts = Array.from({ length: accountCount }, (_, at) => `${prefix}/account-${at}`)
    this.#seatPrefix = `${prefix}/{seats}/`
    this.#seats = [0, 1].map((at) => this.#seatPrefix + at)
  }

  get keys(): string[] {
    return [...this.#lists, ...this.#accounts, ...this.#seats]
  }

  /** Runs one random transaction on the lists, or one plain read. */
  async useLists(kv: Store, random: SeededRandom): Promise<void> {
    const options = waitOptions(random)
    const steps = Array.from({ length: random.integer(1, 4) }, () => ({
      key: random.pick(this.#lists),
      draw: random.next(),
    }))
    if (random.chance(0.2)) {
      const { key } = steps[0]!
      return this.#record(async (note) => note([{ kind: 'read', key, list: listOf(await kv.get(key, options)) }]))
    }
    const run = async (tx: Transaction, operations: MicroOperation[]) => {
      for (const { key, draw } of steps) {
        if (draw < 0.1) {
          const found = new Map<string, KeyValue>()
          for await (const entry of tx.scan({ prefix: `${this.#prefix}/list-` }))
            found.set(Buffer.from(entry.key).toString(), entry)
          for (const each of this.#lists) operations.push({ kind: 'read', key: each, list: listOf(found.get(each)) })
          continue
        }
        const list = listOf(await tx.get(key))
        operations.push({ kind: 'read', key, list })
        if (draw < 0.5) continue
        const element = ++this.#elements
        operations.push({ kind: 'append', key, element })
        tx.put(key, JSON.stringify([...list, element]))
      }
    }
    await this.#record((note) => kv.transaction((tx) => run(tx, note([])), options))
    if (steps.some(({ draw }) => draw >= 0.5)) this.commits++
  }

  /**
   * Appends to one list with many calls at once, which share commits. Two more calls scan a range within a tag, which
   * one group checks by itself, and write into it.
   */
  async useBursts(kv: Store, random: SeededRandom): Promise<void> {
    const key = random.pick(this.#lists)
    const append = () =>
      this.#record((note) => {
        const appended = (entry: KeyValue | undefined) => {
          const [list, element] = [listOf(entry), ++this.#elements]
          note([
            { kind: 'read', key, list },
            { kind: 'append', key, element },
          ])
          return JSON.stringify([...list, element])
        }
        if (random.chance(0.5)) return kv.update(key, appended, waitOptions(random))
        return kv.transaction(async (tx) => tx.put(key, appended(await tx.get(key))), waitOptions(random))
      })
    const prefix = this.#seatPrefix
    // With a phantom, both calls would take a seat.
    const takeOrFreeSeat = (seat: string) =>
      kv.transaction(async (tx) => {
        const taken: Uint8Array[] = []
        for await (const each of tx.keys({ prefix })) taken.push(each)
        if (taken.length > 1) throw new Error(`${taken.length} seats are taken, but only one may be`)
        if (taken.length === 0) tx.put(seat, '')
        else tx.delete(taken[0]!)
      }, waitOptions(random))
    const outcomes = await Promise.allSettled([
      ...Array.from({ length: 6 }, append),
      ...this.#seats.map(takeOrFreeSeat),
    ])
    for (const outcome of outcomes)
      if (outcome.status === 'rejected' && !isExpected(outcome.reason)) throw outcome.reason
  }

  /** Records a call. `note` receives the operations of each run of its function. */
  async #record(call: (note: (operations: MicroOperation[]) => MicroOperation[]) => Promise<unknown>): Promise<void> {
    const start = this.#now()
    let last: MicroOperation[] = []
    const end = (outcome: TransactionRecord['outcome']) =>
      this.records.push({ process: 'client', start, end: this.#now(), outcome, operations: [...last] })
    try {
      await call((operations) => {
        last = operations
        return operations
      })
    } catch (error) {
      end(error instanceof OutcomeUnknownError ? 'unknown' : 'failed')
      throw error
    }
    end('ok')
  }

  /** Moves money between two accounts, or adds up all of them. */
  async useBank(kv: Store, random: SeededRandom): Promise<void> {
    const options = waitOptions(random)
    if (random.chance(0.3))
      return checkTotal(
        await kv.transaction((tx) => tx.getMany(this.#accounts), { ...options, readOnly: true }),
        'a transaction',
      )
    const [from, to] = random.shuffle(this.#accounts) as [string, string]
    const amount = random.integer(1, 1000)
    await kv.transaction((tx) => Promise.all([tx.increment(from, -amount), tx.increment(to, amount)]), options)
    this.commits++
  }

  /** Checks a store that no longer changes and shows a moment between `start` and `end`. Resolves to its key count. */
  async readCopy(kv: Pick<KV, 'getMany'>, start: number, end: number): Promise<number> {
    const [lists, accounts] = await Promise.all([kv.getMany(this.#lists), kv.getMany(this.#accounts)])
    checkTotal(accounts, 'a backup or snapshot')
    const operations = this.#lists.map((key, at): MicroOperation => ({ kind: 'read', key, list: listOf(lists[at]) }))
    this.records.push({ process: 'backup', start, end, outcome: 'ok', operations })
    return [...lists, ...accounts, ...(await kv.getMany(this.#seats))].filter((entry) => entry !== undefined).length
  }

  /** Reads the final state, and checks the whole history. */
  async check(kv: Store): Promise<void> {
    await this.#record(async (note) => {
      const [lists, accounts] = await kv.transaction((tx) =>
        Promise.all([tx.getMany(this.#lists), tx.getMany(this.#accounts)]),
      )
      note(this.#lists.map((key, at) => ({ kind: 'read', key, list: listOf(lists[at]) })))
      checkTotal(accounts, 'the final state')
    })
    const [anomaly] = checkSerializability(this.records)
    if (anomaly !== undefined) throw new Error(describeAnomaly(this.records, anomaly))
  }
}

/** A short timeout makes the client give up in the middle of a commit, which the leaders must then finish. */
function waitOptions(random: SeededRandom): { timeoutMs?: number } {
  return random.chance(0.03) ? { timeoutMs: random.integer(1, 30) } : {}
}

function checkTotal(accounts: readonly (KeyValue | undefined)[], where: string): void {
  const balances = accounts.map((entry) => Number(Buffer.from(entry?.value ?? []).toString()))
  if (balances.reduce((sum, balance) => sum + balance) !== 0)
    throw new Error(`The balances in ${where} do not add up to zero: ${balances.join(', ')}`)
}
