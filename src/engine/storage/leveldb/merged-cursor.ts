/**
 * Ordered reading of what is newer in memory merged with the database's entries.
 *
 * Invariant: a cursor shows all as it was at one moment: entries copied out of the memory over a view of the database.
 */
import { toLatin1 } from '../../../base/bytes.js'
import type { DatabaseIterator } from './database.js'

export type { KeyedRecord } from '../state/record-table.js' // TEMP

export interface CursorOptions {
  readonly reverse: boolean
  /** Bytes of each key of the database that are not part of the record's. */
  readonly prefixLength: number
  /** Entries that are read at first; twice as many each time after that. Default 64. */
  readonly firstEntries?: number
  /** There may be more in memory than was copied: the cursor ends with the last of those. */
  readonly isCut?: boolean
}

const mostEntries = 512

/** Merges the database's entries with those of the memory, which take precedence; null hides one. */
export class MergedCursor<Item> {
  readonly #iterator: DatabaseIterator
  readonly #pending: readonly [string, Item | null][]
  readonly #options: CursorOptions
  readonly #decode: (key: string, bytes: Uint8Array) => Item
  #pendingAt = 0
  #page: [Uint8Array, Uint8Array][] = []
  #pageAt = 0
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

  /** It has come to where it can say no more, though there may be more. */
  get isCut(): boolean {
    return this.#options.isCut === true && this.#pendingAt === this.#pending.length
  }

  async next(): Promise<{ key: string; record: Item } | undefined> {
    const { reverse, prefixLength } = this.#options
    while (!this.isCut) {
      if (this.#pageAt === this.#page.length && !this.#ended) {
        this.#page = await this.#iterator.nextv(this.#pageEntries)
        this.#pageEntries = Math.min(2 * this.#pageEntries, mostEntries)
        this.#pageAt = 0
        this.#ended = this.#page.length === 0
      }
      const stored = this.#page[this.#pageAt]
      const storedKey = stored === undefined ? undefined : toLatin1(stored[0].subarray(prefixLength))
      const changed = this.#pending[this.#pendingAt]
      if (
        changed !== undefined &&
        (storedKey === undefined || changed[0] === storedKey || changed[0] < storedKey !== reverse)
      ) {
        this.#pendingAt++
        if (changed[0] === storedKey) this.#pageAt++
        if (changed[1] !== null) return { key: changed[0], record: changed[1] }
      } else if (stored !== undefined) {
        this.#pageAt++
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
