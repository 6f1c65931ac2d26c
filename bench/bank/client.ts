/**
 * The client side of the bank workload: callers in a closed loop move one unit between two random accounts.
 *
 * Invariant: the balances are added up after the last cell, and a wrong total aborts the benchmark.
 */
import { type CellResult, type CellTimes, measureCalls } from '../load.js'

export interface BankStore {
  put(key: Uint8Array, value: Uint8Array): Promise<unknown>
  get(key: Uint8Array): Promise<Uint8Array | undefined>
  /** Atomically replaces two values, and resolves to the number of attempts that it took. */
  updateBoth(keys: readonly Uint8Array[], change: (values: readonly Uint8Array[]) => Uint8Array[]): Promise<number>
}

export interface BankCell extends CellResult {
  readonly meanAttempts: number
  readonly maxAttempts: number
}

const initialBalance = 1_000_000
const amountOf = (value: Uint8Array | undefined) => Number(Buffer.from(value ?? []).toString())

export class BankClient {
  readonly #store: BankStore
  readonly #keys: readonly Uint8Array[]

  constructor(store: BankStore, accounts: number) {
    this.#store = store
    this.#keys = Array.from({ length: accounts }, (_, account) => Buffer.from(`bank ${accounts}/${account}`))
  }

  open(): Promise<void> {
    return this.#forEachKey((key) => this.#store.put(key, Buffer.from(`${initialBalance}`)))
  }

  async measure(times: CellTimes): Promise<BankCell> {
    const keys = this.#keys
    const counts = { transfers: 0, attempts: 0, maxAttempts: 0 }
    const result = await measureCalls(async () => {
      const from = Math.floor(Math.random() * keys.length)
      const to = (from + 1 + Math.floor(Math.random() * (keys.length - 1))) % keys.length
      const attempts = await this.#store.updateBoth([keys[from]!, keys[to]!], ([source, target]) =>
        [amountOf(source) - 1, amountOf(target) + 1].map((amount) => Buffer.from(`${amount}`)),
      )
      counts.transfers++
      counts.attempts += attempts
      counts.maxAttempts = Math.max(counts.maxAttempts, attempts)
    }, times)
    return { ...result, meanAttempts: counts.attempts / counts.transfers, maxAttempts: counts.maxAttempts }
  }

  async verify(): Promise<void> {
    let total = 0
    await this.#forEachKey(async (key) => {
      const value = await this.#store.get(key)
      total += amountOf(value)
    })
    const expected = this.#keys.length * initialBalance
    if (total !== expected) throw new Error(`The balances add up to ${total}, expected ${expected}`)
  }

  async #forEachKey(run: (key: Uint8Array) => Promise<unknown>): Promise<void> {
    const keys = this.#keys.values()
    const work = async () => {
      for (const key of keys) await run(key)
    }
    await Promise.all(Array.from({ length: 256 }, work))
  }
}
