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
import { getOrCreate } from '../../base/get-or-create.js'
import { waitShape } from '../../base/options/option-kinds.js'
import { checkOptions } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import { limitOf } from '../../kv/calls/ranges.js'
import type { KeyValue, ReadOptions, ScanOptions, WaitOptions } from '../../kv/kv.js'
import { kvShapes } from '../../kv/option-shapes.js'
import { OpenSnapshot } from '../../kv/snapshots/open-snapshot.js'
import { BufferedTransaction, bufferedEntry } from '../../kv/transactions/buffered-transaction.js'
import { chunksOf } from '../chunks.js'
import { type Bounds, rangeOfParts } from '../key-parts.js'
import { type Positioned, type PositionScan, readPage } from '../paging.js'
import type { Page, PageOptions, UniqueViewIndex, UnreadableOptions, ViewEntry, ViewScanOptions } from '../types.js'
import { checkBoundTypes } from './bound-types.js'
import { type Catalog, currentRecords, emptyCatalog, isSameRecord } from './catalog.js'
import { uniquePositionOf } from './index-function.js'
import { listedName } from './index-layout.js'
import type { IndexDeclaration, IndexSet, MaintainedIndex } from './index-set.js'
import { ListedValues } from './listed-values.js'
import { OwnEntries } from './own-entries.js'

type Entry = ViewEntry<unknown, unknown>
type LookupOptions = ViewScanOptions<unknown> & UnreadableOptions<unknown>

/** The reads of a lookup: those of an attempt, or those of the store with the options of the call. */
interface Source {
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  hasStored(prefix: string): Promise<boolean>
  get(key: Uint8Array): Promise<KeyValue | undefined>
}

/** The number of values that a scan fetches at a time. */
const chunkEntries = 100

/** The result of a lookup that must be repeated in a transaction. */
const inconclusive = Symbol('inconclusive')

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

  get name(): string {
    return this.#index.name
  }

  async get(indexKey: unknown, rawOptions?: WaitOptions): Promise<Entry | undefined> {
    const { kv, format } = this.#set
    const options = checkOptions(waitShape, rawOptions)
    if (!this.#index.isUnique)
      throw new InvalidArgumentError(`The ${this.#set.describe(this.#index)} is not unique: use \`scan({ prefix })\``)
    const position = uniquePositionOf(indexKey)
    const source = this.#sourceOf(options)
    const isIsolated = this.#attempt !== undefined || kv instanceof OpenSnapshot
    let found = await (isIsolated ? this.#getIsolated(source, position) : this.#getDirectly(source, position))
    if (found === inconclusive) {
      const read = { ...options, readOnly: true }
      found = await kv.transaction((tx) => this.#getIsolated(BufferedTransaction.of(tx, kv), position), read)
    }
    if (found === undefined) await this.#checkTypes({ prefix: indexKey }, options)
    return format.decodeFound(found)
  }

  /** Reads the entry and then its value. That is inconclusive if the index key or the catalog changes in between. */
  async #getDirectly(source: Source, position: string): Promise<KeyValue | undefined | typeof inconclusive> {
    const set = this.#set
    const catalog = set.cachedCatalog ?? set.parse(await source.get(set.catalogKey))
    const live = this.#indexIn(catalog)
    if (live?.state !== 'ready' || live.isRefused) return inconclusive
    const listed = await source.get(fromLatin1(live.base + position))
    const name = listed && listedName(listed)
    const [current, entry] = await Promise.all([
      source.get(set.catalogKey),
      name ? source.get(fromLatin1(name)) : undefined,
    ])
    if (set.parse(current) !== catalog) return inconclusive
    if (name === undefined) return undefined
    return set.knownPositionsOf(live, name, entry?.value)?.has(position) ? entry : inconclusive
  }

  /** Reads from an attempt or a snapshot, in which an entry and its value show the same point in time. */
  async #getIsolated(source: Source, position: string): Promise<KeyValue | undefined> {
    const own = this.#own?.at(position)[0]?.write
    const live = await this.#readyIndex(source)
    if (own !== undefined) return bufferedEntry(own)
    if (live === undefined) return undefined
    const listed = await source.get(fromLatin1(live.base + position))
    if (listed === undefined) return undefined
    const entry = await source.get(fromLatin1(listedName(listed)))
    return this.#verify(live, listed, entry) === undefined ? undefined : entry
  }

  get #own(): OwnEntries | undefined {
    return this.#attempt && OwnEntries.of(this.#attempt, this.#set, this.#index)
  }

  /** It reads outside the attempt, which would otherwise conflict with the writers of the entries that it sees. */
  #checkTypes(bounds: Bounds, { signal, timeoutMs, consistency }: ReadOptions): Promise<void> {
    const set = this.#set
    const catalog = set.cachedCatalog ?? emptyCatalog
    return checkBoundTypes(set, this.#index, bounds, {
      catalog,
      base: this.#indexIn(catalog)?.base,
      scan: (range) => set.kv.scan({ ...range, signal, timeoutMs, consistency }),
      own: this.#own,
    })
  }

  async *scan(options?: LookupOptions): AsyncGenerator<Entry, void, void> {
    const values = new ListedValues(this.#set, this.#index)
    for await (const [, entry] of this.#scan(options)) yield values.decode(entry)
  }

  async count(options?: LookupOptions): Promise<number> {
    let count = 0
    for await (const _ of this.#scan(options)) count++
    return count
  }

  #scan(rawOptions?: LookupOptions): AsyncIterable<Positioned> {
    const shape = this.#attempt ? kvShapes.transactionValueScan : kvShapes.partsValueScan
    const options = checkOptions(shape as typeof kvShapes.partsValueScan, rawOptions)
    return this.#hits({ ...rangeOfParts(options), reverse: options.reverse ?? false, limit: limitOf(options) }, options)
  }

  async page(rawOptions?: PageOptions<unknown> & ReadOptions): Promise<Page<Entry>> {
    const { format } = this.#set
    const shape = this.#attempt ? kvShapes.transactionPage : kvShapes.page
    const options = checkOptions(shape as typeof kvShapes.page, rawOptions)
    const scope = `${format.encodedPrefix}\0${toLatin1(Buffer.from(this.#index.name))}`
    const scan = (range: PositionScan) => this.#hits(range, options)
    return readPage(
      { ...rangeOfParts(options), scope, base: '', scan },
      format,
      options,
      new ListedValues(this.#set, this.#index),
    )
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

  /** Applies the limit to the merged entries. */
  async *#hits(range: PositionScan, options: LookupOptions): AsyncGenerator<Positioned, void, void> {
    let remaining = range.limit
    if (remaining === 0) return
    for await (const hit of this.#merged(range, options)) {
      yield hit
      if (--remaining === 0) return
    }
  }

  /** Merges the stored entries with the attempt's writes from before the iteration began. */
  async *#merged(range: PositionScan, options: LookupOptions): AsyncGenerator<Positioned, void, void> {
    const isBefore = ([one]: Positioned, [other]: Positioned) => (range.reverse ? one > other : one < other)
    const isWritten = this.#own?.writtenSoFar()
    const entries = new Map<object, KeyValue>()
    // The next one is at the end.
    const own = (this.#own?.within(range) ?? [])
      .map(({ position, write }): Positioned => [position, getOrCreate(entries, write, () => bufferedEntry(write)!)])
      .reverse()
    for await (const hit of this.#stored(range, options)) {
      while (own.length > 0 && isBefore(own.at(-1)!, hit)) yield own.pop()!
      if (!isWritten?.(toLatin1(hit[1].key))) yield hit
    }
    yield* own.reverse()
  }

  /** Yields the stored entries that count, with their values. Each chunk checks that the index is still the same. */
  async *#stored(range: PositionScan, options: LookupOptions): AsyncGenerator<Positioned, void, void> {
    const source = this.#sourceOf(options)
    const live = await this.#readyIndex(source)
    await this.#checkTypes(options, options)
    if (live === undefined) return
    const [gte, lt] = [range.gte, range.lt].map((bound) => fromLatin1(live.base + bound))
    // The scan has no limit, because some entries may be leftovers.
    const entries = source.scan({ gte, lt, reverse: range.reverse, pageEntries: options.pageEntries })
    const listed = new ListedValues(this.#set, this.#index, this.#attempt)
    for await (const chunk of chunksOf(entries, Math.min(range.limit, chunkEntries))) {
      const [current, values] = await Promise.all([
        this.#readyIndex(source),
        listed.fetch(chunk, (name) => source.get(fromLatin1(name))),
      ])
      if (current === undefined || !isSameRecord(current, live) || current.resetId !== live.resetId)
        throw this.#set.notReadyError(live, 'was dropped or rebuilt during the scan')
      for (const [at, value] of values.entries()) {
        let hit: Positioned | undefined
        try {
          hit = this.#verify(live, chunk[at]!, value)
        } catch (error) {
          await this.#set.format.reportUnreadable(error, value!, options)
        }
        if (hit !== undefined) yield hit
      }
    }
  }

  /** Returns undefined if the value that an entry lists has expired, or has another position by now. */
  #verify(live: MaintainedIndex, listed: KeyValue, entry: KeyValue | undefined): Positioned | undefined {
    const position = toLatin1(listed.key).slice(live.base.length)
    return this.#set.positionsOf(live, listedName(listed), entry?.value).has(position) ? [position, entry!] : undefined
  }

  #indexIn(catalog: Catalog = emptyCatalog): MaintainedIndex | undefined {
    return this.#set.indexesIn(catalog).find(({ name }) => name === this.#index.name)
  }

  /** Resolves to undefined if the index is not built, but the view is empty. Its first put will build the index. */
  async #readyIndex(source: Source): Promise<MaintainedIndex | undefined> {
    const set = this.#set
    const readCatalog = async () => set.parse(await source.get(set.catalogKey)) ?? emptyCatalog
    let catalog = await readCatalog()
    if (this.#indexIn(catalog)?.state !== 'ready') {
      if (!(await source.hasStored(set.format.prefix))) return undefined
      // The first put may have happened between the two reads.
      catalog = await readCatalog()
    }
    const live = this.#indexIn(catalog)
    if (live?.isRefused) throw set.changedError(live)
    if (live?.state === 'ready') return live
    const record = currentRecords(catalog).find(({ name }) => name === this.#index.name)
    throw record?.state === 'ready' ? set.mismatchError(record) : set.unbuiltError(this.#index, catalog)
  }
}

publicMethods(IndexLookup.prototype, { subject: 'index' })
