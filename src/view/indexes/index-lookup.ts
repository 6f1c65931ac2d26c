/**
 * IndexLookup reads one index of a view, from the store, from a snapshot or within an attempt.
 *
 * Invariants:
 * 1. A value is returned only if it has the position at which it was found, so a leftover entry is never visible.
 * 2. Nothing is returned, and no scan ends, unless the index was still ready after its entries were read.
 * 3. The cached catalog only says where to read. An index leaves the state `ready` only by a drop or with a new
 *    `resetId`, so one that is still the same after a read was complete during it.
 * 4. An attempt has written no entries while its function runs. Its own writes are merged in from their values.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { waitShape } from '../../base/options/option-kinds.js'
import { checkOptions } from '../../base/options/options.js'
import { publicMethods, withBufferedItems } from '../../base/public-calls.js'
import { limitOf } from '../../kv/calls/ranges.js'
import type { KeyValue, ReadOptions, ReadPosition, ScanOptions, WaitOptions } from '../../kv/kv.js'
import { kvShapes } from '../../kv/option-shapes.js'
import { getEach } from '../../kv/partitions.js'
import { OpenSnapshot } from '../../kv/snapshots/open-snapshot.js'
import { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { bufferedEntry } from '../../kv/transactions/buffered-writes.js'
import { type Bounds, rangeOfParts } from '../key-parts.js'
import { type Positioned, type PositionScan, readPage } from '../paging.js'
import type { Page, PageOptions, UniqueViewIndex, UnreadableOptions, ViewEntry, ViewScanOptions } from '../types.js'
import { type Catalog, currentRecords, emptyCatalog, isSameRecord } from './catalog.js'
import { checkIndexBounds } from './index-bounds.js'
import { type Chunk, type ChunkSource, readChunks } from './index-chunks.js'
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
  /** Outside an attempt, each key may be read at its own point in time. */
  getMany(keys: readonly Uint8Array[]): Promise<(KeyValue | undefined)[]>
}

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
    const isIsolated = this.#attempt !== undefined || kv instanceof OpenSnapshot
    let found = await (isIsolated
      ? this.#getIsolated(this.#sourceOf(options), position)
      : this.#getDirectly(options, position))
    if (found === inconclusive) {
      const read = { ...options, readOnly: true }
      found = await kv.transaction((tx) => this.#getIsolated(BufferedTransaction.of(tx, kv).hidden, position), read)
    }
    if (found === undefined) await this.#checkTypes({ prefix: indexKey }, options)
    else this.#attempt?.show(found)
    return format.decodeFound(found, this.#attempt?.updateScope)
  }

  /** Reads the entry and then its value. That is inconclusive if the index key or the catalog changes in between. */
  async #getDirectly(options: WaitOptions, position: string): Promise<KeyValue | undefined | typeof inconclusive> {
    const set = this.#set
    const served: ReadPosition[] = []
    const source = this.#sourceOf({ ...options, onPosition: (at) => served.push(at) })
    const catalog = set.cachedCatalog ?? set.parse(await source.get(set.catalogKey))
    const live = this.#usableIn(catalog)
    if (live === undefined) return inconclusive
    const [listed, early] = await source.getMany([fromLatin1(live.base + position), set.catalogKey])
    const [one, other] = served.slice(-2)
    const isOneState = other !== undefined && one!.group === other.group && one!.index === other.index
    const name = listed && listedName(listed)
    const [current, entry] = await Promise.all([
      isOneState ? early : source.get(set.catalogKey),
      name ? source.get(fromLatin1(name)) : undefined,
    ])
    if (set.parse(current) !== catalog) return inconclusive
    if (name === undefined) return undefined
    return set.knownPositionsOf(live, name, entry?.value)?.has(position) ? entry : inconclusive
  }

  /** Reads from an attempt or a snapshot, in which an entry and its value show the same point in time. */
  async #getIsolated(source: Source, position: string): Promise<KeyValue | undefined> {
    const own = this.#own?.at(position)[0]?.write
    const expected = own === undefined ? this.#usableIn(this.#set.cachedCatalog) : undefined
    const keyIn = ({ base }: MaintainedIndex) => fromLatin1(base + position)
    const [catalog, early] = await source.getMany([this.#set.catalogKey, ...(expected ? [keyIn(expected)] : [])])
    const live = await this.#readyIndex(source, catalog)
    if (own !== undefined) return bufferedEntry(own)
    if (live === undefined) return undefined
    const listed = live.base === expected?.base ? early : await source.get(keyIn(live))
    if (listed === undefined) return undefined
    const name = listedName(listed)
    const entry = await source.get(fromLatin1(name))
    return this.#set.positionsOf(live, name, entry?.value).has(position) ? entry : undefined
  }

  get #own(): OwnEntries | undefined {
    return this.#attempt && OwnEntries.of(this.#attempt, this.#set, this.#index)
  }

  /** It reads outside the attempt, which would otherwise conflict with the writers of the entries that it sees. */
  #checkTypes(bounds: Bounds, { signal, timeoutMs, consistency }: ReadOptions, first?: KeyValue): Promise<void> {
    const set = this.#set
    const catalog = set.cachedCatalog ?? emptyCatalog
    return checkIndexBounds(set, this.#index, bounds, {
      catalog,
      base: this.#indexIn(catalog)?.base,
      scan: (range) => set.kv.scan({ ...range, signal, timeoutMs, consistency }),
      own: this.#own,
      first,
    })
  }

  scan(options?: LookupOptions): AsyncGenerator<Entry, void, void> {
    const values = new ListedValues(this.#set, this.#index, this.#attempt)
    const scan = () => this.#scan(options)
    let hits: Positioned[] = []
    let at = 0
    const take = () => {
      options?.signal?.throwIfAborted()
      const entry = values.decode(hits[at]![1])
      at++
      return entry
    }
    async function* entries() {
      try {
        for await (hits of scan()) for (at = 0; at < hits.length;) yield take()
      } finally {
        hits = []
      }
    }
    return withBufferedItems(entries(), () => {
      try {
        return at < hits.length ? take() : undefined
      } catch {
        // The generator meets the error again, and ends with it.
        return undefined
      }
    })
  }

  async count(options?: LookupOptions): Promise<number> {
    let count = 0
    for await (const { length } of this.#scan(options)) count += length
    return count
  }

  #scan(rawOptions?: LookupOptions): AsyncIterable<Positioned[]> {
    const shape = this.#attempt ? kvShapes.transactionValueScan : kvShapes.partsValueScan
    const options = checkOptions(shape as typeof kvShapes.partsValueScan, rawOptions)
    return this.#hits({ ...rangeOfParts(options), reverse: options.reverse ?? false, limit: limitOf(options) }, options)
  }

  async page(rawOptions?: PageOptions<unknown> & ReadOptions): Promise<Page<Entry>> {
    const { format } = this.#set
    const shape = this.#attempt ? kvShapes.transactionPage : kvShapes.page
    const options = checkOptions(shape as typeof kvShapes.page, rawOptions)
    const scope = `${format.encodedPrefix}\0${toLatin1(Buffer.from(this.#index.name))}`
    const hitsIn = (range: PositionScan) => this.#hits(range, options)
    async function* scan(range: PositionScan) {
      for await (const hits of hitsIn(range)) yield* hits
    }
    return readPage(
      { ...rangeOfParts(options), scope, base: '', scan },
      format,
      options,
      new ListedValues(this.#set, this.#index, this.#attempt),
    )
  }

  #sourceOf({ signal, timeoutMs, consistency, onPosition }: ReadOptions): Source {
    const { kv } = this.#set
    const read = { signal, timeoutMs, consistency, onPosition }
    return (
      this.#attempt?.hidden ?? {
        get: (key) => kv.get(key, read),
        getMany: (keys) => (kv instanceof OpenSnapshot ? kv.getMany(keys, read) : getEach(kv, keys, read)),
        scan: (range) => kv.scan({ ...range, ...read }),
        hasStored: async (prefix) => (await kv.count({ prefix, limit: 1, ...read })) > 0,
      }
    )
  }

  /** Yields the stored entries that count, merged with the attempt's writes from before the iteration began. */
  async *#hits(range: PositionScan, options: LookupOptions): AsyncGenerator<Positioned[], void, void> {
    let remaining = range.limit
    if (remaining === 0) return
    const set = this.#set
    const isBefore = (one: string, other: string) => (range.reverse ? one > other : one < other)
    const isWritten = this.#own?.writtenSoFar()
    const written = new Map<object, KeyValue>()
    // The next one is at the end.
    const own = (this.#own?.within(range) ?? [])
      .map(
        ({ position, write }): Positioned => [
          position,
          written.getOrInsertComputed(write, () => bufferedEntry(write)!),
        ],
      )
      .reverse()
    const hits: Positioned[] = []
    const takeHits = () => {
      const taken = hits.splice(0, remaining)
      remaining -= taken.length
      return taken
    }
    // Where entries have not counted, more are read than the limit needs, so a long run of them takes few round trips.
    let skipped = 0
    for await (const [live, { entries, names, values }] of this.#chunks(range, options, () => remaining + skipped)) {
      for (let at = 0; at < entries.length && hits.length < remaining; at++) {
        const position = toLatin1(entries[at]!.key).slice(live.base.length)
        const entry = values[at]
        let counts = false
        try {
          // The value may have expired, or have another position by now.
          counts = set.positionsOf(live, names[at]!, entry?.value).has(position)
        } catch (error) {
          yield takeHits()
          await set.format.reportUnreadable(error, entry!, options)
        }
        while (counts && own.length > 0 && isBefore(own.at(-1)![0], position)) hits.push(own.pop()!)
        if (counts && !isWritten?.(names[at]!)) hits.push([position, entry!])
        else skipped++
      }
      yield takeHits()
      if (remaining === 0) return
    }
    yield own.reverse().slice(0, remaining)
  }

  /** Yields the chunks after which the index was still the same. If the cached one was not, it starts again. */
  async *#chunks(
    range: PositionScan,
    options: LookupOptions,
    wanted: () => number,
  ): AsyncGenerator<[MaintainedIndex, Chunk], void, void> {
    const set = this.#set
    const source = this.#sourceOf(options)
    const listed = new ListedValues(set, this.#index, this.#attempt)
    const chunkSource: ChunkSource = {
      scan: (part) => source.scan(part),
      fetch: (entries) => listed.fetch(entries, (keys) => source.getMany(keys)),
      wanted,
      isAttempt: this.#attempt !== undefined,
    }
    // A lagging replica may still be building the index that the cached catalog shows as ready.
    let live = options.consistency === 'stale' ? undefined : this.#usableIn(set.cachedCatalog)
    let isConfirmed = live === undefined
    live ??= await this.#readyIndex(source, await source.get(set.catalogKey))
    let hasBegun = false
    while (live !== undefined) {
      const expected: MaintainedIndex = live
      const [gte, lt] = [range.gte, range.lt].map((bound) => fromLatin1(expected.base + bound))
      for await (const chunk of readChunks(chunkSource, {
        gte,
        lt,
        reverse: range.reverse,
        pageEntries: options.pageEntries,
      })) {
        live = await this.#readyIndex(source, chunk.catalog)
        if (!isSameIndex(live, expected)) break
        if (!hasBegun) await this.#checkTypes(options, options, chunk.entries[0])
        hasBegun = isConfirmed = true
        yield [expected, chunk]
      }
      if (isSameIndex(live, expected)) return
      if (isConfirmed) throw set.notReadyError(expected, 'was dropped or rebuilt during the scan')
      isConfirmed = true
    }
    await this.#checkTypes(options, options)
  }

  #usableIn(catalog: Catalog | undefined): MaintainedIndex | undefined {
    const index = this.#indexIn(catalog)
    return index?.state === 'ready' && !index.isRefused ? index : undefined
  }

  #indexIn(catalog: Catalog = emptyCatalog): MaintainedIndex | undefined {
    return this.#set.indexesIn(catalog).find(({ name }) => name === this.#index.name)
  }

  /** Resolves to undefined if the index is not built, but the view is empty. Its first put will build the index. */
  async #readyIndex(source: Source, stored: KeyValue | undefined): Promise<MaintainedIndex | undefined> {
    const set = this.#set
    let catalog = set.parse(stored) ?? emptyCatalog
    if (this.#indexIn(catalog)?.state !== 'ready') {
      if (!(await source.hasStored(set.format.prefix))) return undefined
      // The first put may have happened between the two reads.
      catalog = set.parse(await source.get(set.catalogKey)) ?? emptyCatalog
    }
    const live = this.#indexIn(catalog)
    if (live?.isRefused) throw set.changedError(live)
    if (live?.state === 'ready') return live
    const record = currentRecords(catalog).find(({ name }) => name === this.#index.name)
    throw record?.state === 'ready' ? set.mismatchError(record) : set.unbuiltError(this.#index, catalog)
  }
}

function isSameIndex(current: MaintainedIndex | undefined, earlier: MaintainedIndex): boolean {
  return current !== undefined && isSameRecord(current, earlier) && current.resetId === earlier.resetId
}

publicMethods(IndexLookup.prototype, { subject: 'index' })
