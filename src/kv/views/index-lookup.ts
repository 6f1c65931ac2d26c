/**
 * IndexLookup reads one index of a view, from the store, from a snapshot or within an attempt.
 *
 * Invariants:
 * 1. A value is returned only if it has the position at which it was found, so a leftover entry is never visible.
 * 2. Nothing is returned, and no scan ends, unless the index was still ready after its entries were read.
 * 3. An attempt has written no entries while its function runs. Its own writes are merged in from their values.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { checkOptions, noOptions, optionTable } from '../../base/options/options.js'
import { yieldInLoops } from '../../base/yielding.js'
import { limitOf } from '../calls/ranges.js'
import { contains } from '../footprint.js'
import type { KeyValue, ReadOptions, ScanOptions, WaitOptions } from '../kv.js'
import { OpenSnapshot } from '../snapshots/open-snapshot.js'
import type { BufferedWrite } from '../transactions/backend.js'
import { BufferedTransaction, bufferedEntry } from '../transactions/buffered-transaction.js'
import { emptyCatalog, liveRecords, parseCatalog } from './catalog.js'
import { chunksOf } from './chunks.js'
import { trackedWrites } from './index-maintenance.js'
import { type IndexDeclaration, type IndexSet, type LiveIndex, uniquePositionOf } from './index-set.js'
import { rangeOfParts } from './key-parts.js'
import { type Positioned, type PositionScan, readPage } from './paging.js'
import type { Page, PageOptions, UniqueViewIndex, ViewEntry, ViewScanOptions } from './types.js'

type Entry = ViewEntry<unknown, unknown>

/** The reads of a lookup: those of an attempt, or those of the store with the options of the call. */
interface Source {
  get(key: Uint8Array): Promise<KeyValue | undefined>
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  hasStored(prefix: string): Promise<boolean>
}

/** The number of values that a scan fetches at a time. */
const chunkEntries = 100

/** Returns the `indexes` of a view, or of a view within an attempt. */
export function lookupsOf(set: IndexSet | undefined, attempt?: BufferedTransaction): object {
  const lookups = set?.declared.map((index) => [index.name, new IndexLookup(set, index, attempt)])
  return Object.freeze(Object.fromEntries(lookups ?? []))
}

class IndexLookup implements UniqueViewIndex<Entry, unknown> {
  readonly #set: IndexSet
  readonly #index: IndexDeclaration
  readonly #attempt: BufferedTransaction | undefined

  constructor(set: IndexSet, index: IndexDeclaration, attempt: BufferedTransaction | undefined) {
    this.#set = set
    this.#index = index
    this.#attempt = attempt
  }

  async get(indexKey: unknown, rawOptions: WaitOptions = noOptions): Promise<Entry | undefined> {
    const { kv, format } = this.#set
    const options = checkOptions(optionTable.indexGet, rawOptions)
    if (!this.#index.isUnique)
      throw new InvalidArgumentError(`The ${this.#set.describe(this.#index)} is not unique: use \`scan({ prefix })\``)
    const position = uniquePositionOf(indexKey)
    if (this.#attempt !== undefined || kv instanceof OpenSnapshot)
      return format.decodeFound(await this.#get(this.#sourceOf(options), position))
    // Separate reads would miss an index key that moves to another key in between.
    const read = { ...options, readOnly: true }
    return format.decodeFound(await kv.transaction((tx) => this.#get(BufferedTransaction.of(tx, kv), position), read))
  }

  async #get(source: Source, position: string): Promise<KeyValue | undefined> {
    const writes = source instanceof BufferedTransaction ? trackedWrites(source, this.#set) : []
    const own = writes.find((write) => this.#positionOf(write) === position)
    const live = await this.#readyIndex(source)
    if (own !== undefined) return bufferedEntry(own)
    const listed = live && (await source.get(fromLatin1(live.base + position)))
    return listed && (await this.#verify(source, live!, listed))?.[1]
  }

  async *scan(options: ViewScanOptions<unknown> = noOptions): AsyncGenerator<Entry, void, void> {
    for await (const [, entry] of this.#scan(options)) yield this.#set.format.decode(entry)
  }

  async count(options: ViewScanOptions<unknown> = noOptions): Promise<number> {
    let count = 0
    for await (const _ of this.#scan(options)) count++
    return count
  }

  #scan(rawOptions: ViewScanOptions<unknown>): AsyncIterable<Positioned> {
    const shape = this.#attempt ? optionTable.transactionViewScan : optionTable.partsScan
    const options = checkOptions(shape as typeof optionTable.partsScan, rawOptions)
    const { reverse = false, pageEntries } = options
    return this.#hits(
      this.#sourceOf(options),
      { ...rangeOfParts(options), reverse, limit: limitOf(options) },
      pageEntries,
    )
  }

  async page(rawOptions: PageOptions<unknown> & ReadOptions = noOptions): Promise<Page<Entry>> {
    const { format } = this.#set
    const shape = this.#attempt ? optionTable.transactionPage : optionTable.page
    const options = checkOptions(shape as typeof optionTable.page, rawOptions)
    const scope = `${format.encodedPrefix}\0${toLatin1(Buffer.from(this.#index.name))}`
    const scan = (range: PositionScan) => this.#hits(this.#sourceOf(options), range)
    return readPage({ ...rangeOfParts(options), scope, base: '', scan }, format, options)
  }

  #sourceOf({ signal, timeoutMs, consistency, onPosition }: ReadOptions): Source {
    const { kv } = this.#set
    const read = { signal, timeoutMs, consistency, onPosition }
    return (
      this.#attempt ?? {
        get: (key) => kv.get(key, read),
        scan: (range) => kv.scan({ ...range, ...read }),
        hasStored: async (prefix) => (await kv.count({ prefix, limit: 1, ...read })) > 0,
      }
    )
  }

  async *#hits(source: Source, range: PositionScan, pageEntries?: number): AsyncGenerator<Positioned, void, void> {
    let remaining = range.limit
    if (remaining === 0) return
    for await (const hit of this.#merged(source, range, pageEntries)) {
      yield hit
      if (--remaining === 0) return
    }
  }

  /** Merges the stored entries with the attempt's writes from before the iteration began. */
  async *#merged(source: Source, range: PositionScan, pageEntries?: number): AsyncGenerator<Positioned, void, void> {
    const isBefore = ([one]: Positioned, [other]: Positioned) => (range.reverse ? one > other : one < other)
    const writes = this.#attempt === undefined ? [] : trackedWrites(this.#attempt, this.#set)
    const written = new Set(writes.map(({ name }) => name))
    // The next one is at the end.
    const own = writes
      .flatMap((write): Positioned[] => {
        const position = this.#positionOf(write)
        return position !== undefined && contains(range, position) ? [[position, bufferedEntry(write)!]] : []
      })
      .sort((one, other) => (isBefore(one, other) ? 1 : -1))
    for await (const hit of this.#stored(source, range, pageEntries)) {
      while (own.length > 0 && isBefore(own.at(-1)!, hit)) yield own.pop()!
      if (!written.has(toLatin1(hit[1].key))) yield hit
    }
    yield* own.reverse()
  }

  async *#stored(source: Source, range: PositionScan, pageEntries?: number): AsyncGenerator<Positioned, void, void> {
    const live = await this.#readyIndex(source)
    if (live === undefined) return
    const [gte, lt] = [range.gte, range.lt].map((bound) => fromLatin1(live.base + bound))
    // The scan has no limit, because some entries may be leftovers.
    const entries = source.scan({ gte, lt, reverse: range.reverse, pageEntries })
    for await (const chunk of chunksOf(entries, Math.min(range.limit, chunkEntries))) {
      const [current, hits] = await Promise.all([
        this.#readyIndex(source),
        Promise.all(chunk.map((listed) => this.#verify(source, live, listed))),
      ])
      if (current?.id !== live.id) throw this.#set.notReadyError(live, 'was dropped during the scan')
      yield* hits.filter((hit) => hit !== undefined)
    }
  }

  /** Reads the value that an entry lists. Resolves to undefined if it has expired or has another position by now. */
  async #verify(source: Source, live: LiveIndex, listed: KeyValue): Promise<Positioned | undefined> {
    const name = this.#set.listedName(listed)
    const position = toLatin1(listed.key).slice(live.base.length)
    const entry = await source.get(fromLatin1(name))
    return entry && this.#set.positionOf(live, name, entry.value) === position ? [position, entry] : undefined
  }

  /** Resolves to undefined if the view is empty and has no catalog yet. Its first write will create the index. */
  async #readyIndex(source: Source): Promise<LiveIndex | undefined> {
    const set = this.#set
    let catalog = parseCatalog(await source.get(set.catalogKey))
    if (catalog === undefined) {
      if (!(await source.hasStored(set.format.prefix))) return undefined
      // The first write may have happened between the two reads.
      catalog = parseCatalog(await source.get(set.catalogKey)) ?? emptyCatalog
    }
    const record = liveRecords(catalog).find(({ name }) => name === this.#index.name)
    if (record?.state === 'ready') return set.liveIndexOf(record)
    const state = record === undefined ? 'has not been built, or was dropped' : 'is not completely built'
    throw set.notReadyError(this.#index, `${state}: call \`buildIndexes()\` on the view, and wait for it`)
  }

  /** The result is cached, or a transaction that alternates writes and lookups would decode n²/2 values. */
  #positionOf(write: BufferedWrite): string | undefined {
    const known = positions.get(write) ?? new Map<IndexDeclaration, string | undefined>()
    positions.set(write, known)
    if (!known.has(this.#index)) known.set(this.#index, this.#set.positionOf(this.#index, write.name, write.value))
    return known.get(this.#index)
  }
}

yieldInLoops(IndexLookup.prototype)

const positions = new WeakMap<BufferedWrite, Map<IndexDeclaration, string | undefined>>()
