/**
 * Reads a key range in order, merging newer changes in memory with the entries of a database.
 *
 * Invariant: a cursor shows one point in time. It reads a copy of the in-memory changes over a snapshot of the
 * database.
 */
import { toLatin1 } from '../../../base/bytes.js'
import type { DatabaseIterator } from './database.js'

export interface CursorOptions {
  readonly reverse: boolean
  /** The number of leading bytes to strip from each database key to get the record's key. */
  readonly prefixLength: number
  /** The number of entries in the first database read. Each later read doubles it. Default: 64. */
  readonly firstEntries?: number
  /** Memory may hold more changes than were copied, so the cursor must stop after the last copied change. */
  readonly isTruncated?: boolean
}

const maxPageEntries = 512

/** Merges database entries with in-memory changes. A change takes precedence, and a null change hides the entry. */
export class MergedCursor<Item> {
  readonly #iterator: DatabaseIterator
  readonly #pending: readonly [string, Item | null][]
  readonly #options: CursorOptions
  readonly #decode: (key: string, bytes: Uint8Array) => Item
  #pendingIndex = 0
  #page: [Uint8Array, Uint8Array][] = []
  #pageIndex = 0
  #pageEntries: number
  #ended = false

  constructor(
    iterator: DatabaseIterator,
    pending: readonly [string, Item | null][],
    options: CursorOptions,
    decode: (key: string, bytes: Uint8Array) => Item,
  ) {
    this.#iterator = iterator
    this.#pending = pending
    this.#options = options
    this.#decode = decode
    this.#pageEntries = options.firstEntries ?? 64
  }

  /** Whether the cursor has reached the end of a truncated list of changes. The range may contain more entries. */
  get isTruncated(): boolean {
    return this.#options.isTruncated === true && this.#pendingIndex === this.#pending.length
  }

  async next(): Promise<{ key: string; record: Item } | undefined> {
    const { reverse, prefixLength } = this.#options
    while (!this.isTruncated) {
      if (this.#pageIndex === this.#page.length && !this.#ended) {
        this.#page = await this.#iterator.nextv(this.#pageEntries)
        this.#pageEntries = Math.min(2 * this.#pageEntries, maxPageEntries)
        this.#pageIndex = 0
        this.#ended = this.#page.length === 0
      }
      const stored = this.#page[this.#pageIndex]
      const storedKey = stored === undefined ? undefined : toLatin1(stored[0].subarray(prefixLength))
      const changed = this.#pending[this.#pendingIndex]
      if (
        changed !== undefined &&
        (storedKey === undefined || changed[0] === storedKey || changed[0] < storedKey !== reverse)
      ) {
        this.#pendingIndex++
        if (changed[0] === storedKey) this.#pageIndex++
        if (changed[1] !== null) return { key: changed[0], record: changed[1] }
      } else if (stored !== undefined) {
        this.#pageIndex++
        return { key: storedKey!, record: this.#decode(storedKey!, stored[1]) }
      } else {
        return undefined
      }
    }
    return undefined
  }

  close(): Promise<void> {
    return this.#iterator.close()
  }
}
