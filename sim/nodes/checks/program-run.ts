/**
 * ProgramRun is one run of a transaction's function. It executes the planned steps through `tx`, and records what it
 * read and wrote, so that the results can be compared with any state of the store later.
 *
 * Invariant: it checks nothing itself, because a run that is going to be repeated may see a state that never existed.
 */
import { toLatin1 } from '../../../src/base/bytes.js'
import type { KeyValue, LifetimeOptions } from '../../../src/kv/kv.js'
import type { Transaction } from '../../../src/kv/transaction.js'
import type { MicroOperation } from '../../serializability/history.js'
import { listPrefix, type ProgramStep } from '../transaction-plan.js'
import type { StoreState } from './commit-order.js'

export interface ProgramContext {
  /** The lists that the plan uses. A scan reads each of them that is in its range. */
  readonly lists: readonly string[]
  /** Returns a number that it has not returned before. */
  uniqueNumber(): number
}

interface Observation {
  readonly what: string
  readonly result: unknown
  /** Returns the correct result for a state that includes the run's own earlier writes. */
  readonly expected: (state: StoreState) => unknown
  readonly ownWrites: ReadonlyMap<string, string | null>
  readonly ownSums: ReadonlyMap<string, number>
}

export const textOf = (entry: KeyValue | undefined): string | undefined => entry && toLatin1(entry.value)
export const parseList = (value: string | undefined): number[] => value?.split(' ').map(Number) ?? []
/** An account's value is its balance, followed by a unique number. An absent account is empty. */
export const parseBalance = (value: string | undefined): number => parseList(value)[0] ?? 0

export class ProgramRun {
  readonly writes = new Map<string, string | null>()
  /** The amounts that the run adds to counters, which are not among its `writes`. */
  readonly sums = new Map<string, number>()
  /** The latest value that was read of each key that exists. */
  readonly found = new Map<string, string>()
  /** The stored entries that `get` has returned. */
  readonly entries: KeyValue[] = []
  readonly listOperations: MicroOperation[] = []
  readonly #context: ProgramContext
  readonly #observations: Observation[] = []

  constructor(context: ProgramContext) {
    this.#context = context
  }

  /** Describes the first result that differs from the given state of the store. Returns null if there is none. */
  differenceFrom(stored: StoreState): string | null {
    for (const { what, result, expected, ownWrites, ownSums } of this.#observations) {
      const state = new Map(stored)
      for (const [key, value] of ownWrites) value === null ? state.delete(key) : state.set(key, value)
      for (const [key, amount] of ownSums) state.set(key, `${Number(state.get(key) ?? 0) + amount}`)
      const [actual, correct] = [result, expected(state)].map((each) => JSON.stringify(each))
      if (actual !== correct) return `${what} returned ${actual} instead of ${correct}`
    }
    return null
  }

  observe(what: string, result: unknown, expected: Observation['expected']): void {
    this.#observations.push({ what, result, expected, ownWrites: new Map(this.writes), ownSums: new Map(this.sums) })
  }

  async execute(tx: Transaction, step: ProgramStep, lifetime: LifetimeOptions): Promise<void> {
    switch (step.kind) {
      case 'get':
        return void (await this.#get(tx, step.keys))
      case 'scan':
      case 'count':
        return this.#readRange(tx, step)
      case 'put':
        return this.#write(tx, step.key, `t${this.#context.uniqueNumber()}`, lifetime)
      case 'delete':
        return this.#write(tx, step.key, null)
      case 'increment': {
        const sum = `${(await tx.increment(step.key)).value}`
        this.observe(`increment ${step.key}`, sum, (state) => `${Number(state.get(step.key) ?? 0) + 1}`)
        return void this.writes.set(step.key, sum)
      }
      case 'sum':
        tx.sum(step.key, step.amount)
        return void this.sums.set(step.key, (this.sums.get(step.key) ?? 0) + step.amount)
      case 'append': {
        const [value] = await this.#get(tx, [step.key])
        return this.#write(tx, step.key, this.appended(step.key, value))
      }
      case 'transfer': {
        const [from, to] = (await this.#get(tx, [step.from, step.to])).map(parseBalance) as [number, number]
        const amount = step.amount ?? from
        const account = (balance: number) => `${balance} ${this.#context.uniqueNumber()}`
        this.#write(tx, step.from, from === amount ? null : account(from - amount))
        return this.#write(tx, step.to, account(to + amount))
      }
      default:
        step satisfies never
    }
  }

  /** Records that a key was read. */
  onRead(key: string, value: string | undefined): void {
    if (value !== undefined) this.found.set(key, value)
    if (key.startsWith(listPrefix)) this.listOperations.push({ kind: 'read', key, list: parseList(value) })
  }

  /** Records that all keys with a prefix were read. */
  onScanned(prefix: string, values: StoreState): void {
    for (const key of new Set([...values.keys(), ...this.#context.lists]))
      if (key.startsWith(prefix)) this.onRead(key, values.get(key))
  }

  /** Records the append of a new element to a list, and returns the list's new value. */
  appended(key: string, value: string | undefined): string {
    const element = this.#context.uniqueNumber()
    this.listOperations.push({ kind: 'append', key, element })
    return [...parseList(value), element].join(' ')
  }

  async #get(tx: Transaction, keys: readonly string[]): Promise<(string | undefined)[]> {
    const entries = keys.length === 1 ? [await tx.get(keys[0]!)] : await tx.getMany(keys)
    this.entries.push(...entries.filter((entry): entry is KeyValue => entry !== undefined && entry.version > 0))
    const values = entries.map(textOf)
    this.observe(`get ${keys}`, values, (state) => keys.map((key) => state.get(key)))
    for (const [position, key] of keys.entries()) this.onRead(key, values[position])
    return values
  }

  async #readRange(tx: Transaction, step: Extract<ProgramStep, { prefix: string }>): Promise<void> {
    const { kind, prefix, reverse, pageEntries } = step
    const options = { prefix, reverse, pageEntries, limit: step.limit ?? undefined }
    const what = `${kind} ${JSON.stringify(options)}`
    const entriesIn = (state: StoreState) =>
      [...state]
        .filter(([key]) => key.startsWith(prefix))
        .sort(([one], [other]) => (one < other !== reverse ? -1 : 1))
        .slice(0, options.limit)
    if (kind === 'count') return this.observe(what, await tx.count(options), (state) => entriesIn(state).length)
    const entries: [string, string][] = []
    for await (const { key, value } of tx.scan(options)) entries.push([toLatin1(key), toLatin1(value)])
    this.observe(what, entries, entriesIn)
    if (step.limit === null) this.onScanned(prefix, new Map(entries))
  }

  #write(tx: Transaction, key: string, value: string | null, lifetime?: LifetimeOptions): void {
    if (value === null) tx.delete(key)
    else tx.put(key, value, lifetime)
    this.writes.set(key, value)
  }
}
