/**
 * LevelIterator implements an abstract-level iterator with a scan of the store.
 *
 * Invariants:
 * 1. The iterator sends no request before its first read, and buffers at most one page beyond what was consumed.
 * 2. Every key that stays in the range is returned once, in order. After an error, the next read continues after the
 *    last returned entry, without gaps or duplicates.
 * 3. Seeking outside the range ends the iteration.
 */

import { AbstractIterator, type AbstractIteratorOptions } from 'abstract-level'
import { inBackground } from '../base/background.js'
import { asBuffer } from '../base/bytes.js'
import type { KeyValue, ReadOptions, ScanOptions } from '../kv/kv.js'
import { toLevelError } from './errors.js'

/** The methods that abstract-level requires of an iterator but does not declare in its types. */
interface PrivateIteratorApi {
  _next(): Promise<[Buffer, Buffer] | undefined>
  _nextv(size: number): Promise<[Buffer, Buffer][]>
  _seek(target: Uint8Array): void
  _close(): Promise<void>
}

/** A range of encoded keys without the database's prefix, as abstract-level passes it to private methods. */
export interface EncodedRange {
  readonly gt?: Uint8Array
  readonly gte?: Uint8Array
  readonly lt?: Uint8Array
  readonly lte?: Uint8Array
  readonly reverse: boolean
  /** The value -1 means no limit. */
  readonly limit: number
}

export interface IteratorSource {
  readonly scan: (options: ScanOptions) => AsyncIterable<KeyValue>
  /** The prefix of all keys in the store. The iterator strips it. */
  readonly prefix: Buffer
  readonly readOptions: ReadOptions
}

export class LevelIterator<Database, K, V> extends AbstractIterator<Database, K, V> implements PrivateIteratorApi {
  readonly #source: IteratorSource
  readonly #range: EncodedRange
  readonly #keysOnly: boolean
  #entries: AsyncIterator<KeyValue> | null = null
  /** Where the next scan starts: at the target of a seek, or after the last returned key. */
  #position: { readonly key: Uint8Array; readonly isReturned: boolean } | null = null
  #isOutside = false

  constructor(database: Database, options: EncodedRange & { readonly values?: boolean }, source: IteratorSource) {
    super(database, options as unknown as AbstractIteratorOptions<K, V>)
    this.#source = source
    this.#range = options
    this.#keysOnly = options.values === false
  }

  #open(): AsyncIterator<KeyValue> {
    const { scan, prefix, readOptions } = this.#source
    const limit = this.limit - this.count
    const range = { ...rangeWithin(prefix, this.#range), ...this.#startBound() }
    return scan({
      ...readOptions,
      ...range,
      reverse: this.#range.reverse,
      keysOnly: this.#keysOnly,
      ...(limit < Number.POSITIVE_INFINITY ? { limit } : {}),
    })[Symbol.asyncIterator]()
  }

  /** Returns the bound at which the next scan starts. It overrides the range's own bound on that side. */
  #startBound(): ScanOptions {
    if (this.#position === null) return {}
    const { key, isReturned } = this.#position
    const { reverse } = this.#range
    const bound = isReturned ? (reverse ? 'lt' : 'gt') : reverse ? 'lte' : 'gte'
    const unset = reverse ? { lt: undefined, lte: undefined } : { gt: undefined, gte: undefined }
    return { ...unset, [bound]: Buffer.concat([this.#source.prefix, key]) }
  }

  async _next(): Promise<[Buffer, Buffer] | undefined> {
    if (this.#isOutside) return undefined
    try {
      this.#entries ??= this.#open()
      const { done, value } = await this.#entries.next()
      if (done === true) return undefined
      const key = asBuffer(value.key).subarray(this.#source.prefix.length)
      this.#position = { key, isReturned: true }
      return [key, asBuffer(value.value)]
    } catch (error) {
      this.#entries = null
      throw toLevelError(error, this.#source.readOptions.signal)
    }
  }

  async _nextv(size: number): Promise<[Buffer, Buffer][]> {
    const entries: [Buffer, Buffer][] = []
    try {
      while (entries.length < size) {
        const entry = await this._next()
        if (entry === undefined) break
        entries.push(entry)
      }
    } catch (error) {
      // Return the entries read so far, because the next scan starts after them. If the error persists, the next call
      // throws it.
      if (entries.length === 0) throw error
    }
    return entries
  }

  _seek(target: Uint8Array): void {
    inBackground(this.#release())
    const key = asBuffer(target)
    this.#position = { key, isReturned: false }
    this.#isOutside = !contains(this.#range, key)
  }

  async _close(): Promise<void> {
    await this.#release()
  }

  async #release(): Promise<void> {
    const entries = this.#entries
    this.#entries = null
    await entries?.return?.()
  }
}

/** Converts a range of the database to a range of the store. */
export function rangeWithin(prefix: Buffer, { gt, gte, lt, lte }: EncodedRange): ScanOptions {
  const within = (key: Uint8Array | undefined) => key && Buffer.concat([prefix, key])
  // In abstract-level, the inclusive bound wins when a range has both.
  const lower = gte === undefined ? { gt: within(gt) } : { gte: within(gte) }
  const upper = lte === undefined ? { lt: within(lt) } : { lte: within(lte) }
  return { prefix, ...lower, ...upper }
}

function contains({ gt, gte, lt, lte }: EncodedRange, key: Buffer): boolean {
  const isAbove = gte === undefined ? gt === undefined || Buffer.compare(key, gt) > 0 : Buffer.compare(key, gte) >= 0
  const isBelow = lte === undefined ? lt === undefined || Buffer.compare(key, lt) < 0 : Buffer.compare(key, lte) <= 0
  return isAbove && isBelow
}
