/**
 * OwnEntries lists where an index would put the values that an attempt has written, for that attempt's lookups.
 *
 * Invariant: it takes in each write once, so a transaction that alternates writes and lookups takes linear time.
 */
import { SortedBag } from '../../base/sorted-keys.js'
import type { BufferedWrite } from '../../kv/transactions/backend.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import type { PositionScan } from '../paging.js'
import { trackedSetOf } from './index-maintenance.js'
import type { IndexDeclaration, IndexSet } from './index-set.js'

export interface OwnEntry {
  readonly position: string
  readonly indexKey: unknown
  readonly write: BufferedWrite
}

const byAttempt = new WeakMap<BufferedTransaction, Map<string, OwnEntries>>()

export class OwnEntries {
  readonly #attempt: BufferedTransaction
  readonly #set: IndexSet
  readonly #index: IndexDeclaration
  /** The names that have been written since the last lookup. */
  readonly #unlisted = new Set<string>()
  /** The entries at each position, by name. Those of a replaced write stay until a lookup meets them. */
  readonly #entries = new Map<string, Map<string, OwnEntry>>()
  readonly #positions = new SortedBag<string>((position) => position)
  /** The listed names, numbered in the order of their first writes. */
  readonly #names = new Map<string, number>()

  static of(attempt: BufferedTransaction, set: IndexSet, index: IndexDeclaration): OwnEntries {
    const all = byAttempt.getOrInsertComputed(attempt, () => new Map<string, OwnEntries>())
    return all.getOrInsertComputed(set.root + index.name, () => new OwnEntries(attempt, set, index))
  }

  constructor(attempt: BufferedTransaction, set: IndexSet, index: IndexDeclaration) {
    this.#attempt = attempt
    this.#set = set
    this.#index = index
    attempt.observeWrites((name) => this.#unlisted.add(name))
  }

  at(position: string): OwnEntry[] {
    this.#catchUp()
    const entries = this.#entries.get(position) ?? new Map<string, OwnEntry>()
    for (const [name, { write }] of entries) if (this.#attempt.written(name) !== write) entries.delete(name)
    return [...entries.values()]
  }

  within({ gte, lt, reverse, limit }: PositionScan): OwnEntry[] {
    this.#catchUp()
    const counts = (position: string) => this.at(position).length > 0
    return this.#positions.range(gte, lt ?? '\xff', { reverse, limit, counts }).flatMap((position) => this.at(position))
  }

  /** Returns a test for the names that the attempt has written until now. */
  writtenSoFar(): (name: string) => boolean {
    this.#catchUp()
    const { size } = this.#names
    return (name) => (this.#names.get(name) ?? size) < size
  }

  #catchUp(): void {
    for (const name of this.#unlisted) {
      if (trackedSetOf(this.#attempt, name)?.root === this.#set.root) this.#list(this.#attempt.written(name)!)
      this.#unlisted.delete(name)
    }
  }

  #list(write: BufferedWrite): void {
    this.#names.getOrInsertComputed(write.name, () => this.#names.size)
    for (const [position, indexKey] of this.#set.positionsOfWrite(this.#index, write)) {
      if (!this.#entries.has(position)) this.#positions.add(position)
      this.#entries.getOrInsertComputed(position, () => new Map()).set(write.name, { position, indexKey, write })
    }
  }
}
