/**
 * Access is how an edit reads the store, either for one conditional write or through a caller's transaction.
 *
 * Invariant: the writes of the edit take effect only if every key that it has read or assumed is unchanged.
 */

import { asBuffer } from '../base/bytes.js'
import type { Compare, KeyValue, WaitOptions } from '../kv/kv.js'
import type { Transaction } from '../kv/transaction.js'
import { type Page, pageOf, readPage } from './pages.js'
import type { QueueRecords } from './records.js'

/** Expects a key to have a revision, or else to be absent. */
export interface Expectation {
  readonly key: string
  readonly revision?: number | undefined
}

export type Read = (key: string) => Promise<KeyValue | undefined>

export interface Access {
  /** For requests whose results the writes do not depend on. */
  readonly options: WaitOptions
  /** Whether reads may return writes that are not stored yet. */
  readonly isTransaction: boolean
  readonly read: Read
  /** Resolves to whether all expectations hold. It may assume so without a read, because they usually do. */
  holds(expectations: readonly Expectation[]): Promise<boolean>
  /** Reads the first entries of a range in one shard. A key that is added to the range later may go unnoticed. */
  scan(range: { readonly gte: string; readonly lt: string }, limit: number): Promise<Page>
  /** Says that the writes are right even if a key that was read has changed. */
  waive(key: string): void
}

export const conditionOf = ({ key, revision }: Expectation): Compare =>
  revision === undefined ? { key, absent: true } : { key, revision }

async function areMet(expectations: readonly Expectation[], read: Read): Promise<boolean> {
  const entries = await Promise.all(expectations.map(({ key }) => read(key)))
  return expectations.every(({ revision }, index) => entries[index]?.revision === revision)
}

/** Collects the conditions of one attempt at a `txn`. Only the first attempt makes assumptions. */
export class ConditionalAccess implements Access {
  readonly isTransaction = false
  readonly #records: QueueRecords
  readonly #isFirst: boolean
  readonly #entries = new Map<string, Promise<KeyValue | undefined>>()
  readonly #conditions = new Map<string, Compare>()
  readonly #expected: string[] = []

  constructor(
    records: QueueRecords,
    readonly options: WaitOptions,
    previous: ConditionalAccess | undefined,
  ) {
    this.#records = records
    this.#isFirst = previous === undefined
    // The edit asks for these one after another, and each delay makes another conflict more likely.
    if (previous !== undefined) for (const key of previous.#expected) this.#fetch(key).catch(() => {})
  }

  get conditions(): Compare[] {
    return [...this.#conditions.values()]
  }

  #fetch(key: string): Promise<KeyValue | undefined> {
    return this.#entries.getOrInsertComputed(key, () => this.#records.kv.get(key, this.options))
  }

  /** Each call reads again, except for the first one of a key that was fetched in advance. */
  readonly read: Read = async (key) => {
    const fetching = this.#fetch(key)
    this.#entries.delete(key)
    const entry = await fetching
    this.#conditions.set(key, entry === undefined ? { key, absent: true } : { key, revision: entry.revision })
    return entry
  }

  async holds(expectations: readonly Expectation[]): Promise<boolean> {
    for (const { key } of expectations) this.#expected.push(key)
    if (!this.#isFirst) return areMet(expectations, this.read)
    for (const expectation of expectations) this.#conditions.set(expectation.key, conditionOf(expectation))
    return true
  }

  async scan(range: { readonly gte: string; readonly lt: string }, limit: number): Promise<Page> {
    const page = await readPage(this.#records.kv, { ...range, ...this.options }, limit)
    for (const { key, revision } of page.entries) this.#conditions.set(asBuffer(key).toString(), { key, revision })
    return page
  }

  waive(key: string): void {
    this.#conditions.delete(key)
  }
}

export function accessThrough(records: QueueRecords, transaction: Transaction): Access {
  const view = transaction.view(records.json)
  const read: Read = (key) => view.getForWrite(key)
  return {
    options: {},
    isTransaction: true,
    read,
    holds: (expectations) => areMet(expectations, read),
    scan: (range, limit) => pageOf(view.scanForWrite({ ...range, limit }), limit),
    waive: () => {},
  }
}
