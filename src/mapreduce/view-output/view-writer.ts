/**
 * ViewWriter checks the encoded output of a job or an undo, and writes it to a view in transactions that maintain its
 * indexes.
 *
 * Invariants:
 * 1. `load` finds every reason for which the view would refuse the output, unless another writer adds one later.
 * 2. `write` may be interrupted and repeated. It first deletes the keys that must go or give up a unique index key, so
 *    the order of the puts cannot violate a unique index.
 * 3. Memory is bounded, because the output is sorted on disk and compared with the view in key order.
 */

import { asBuffer, fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence, KeyValue } from '../../kv/kv.js'
import type { WriteLimits } from '../../kv/limits.js'
import { getEach } from '../../kv/partitions.js'
import { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { emptyCatalog, isLive, parseCatalog } from '../../kv/views/catalog.js'
import { chunksOf, forEachChunk, runStep, type Step } from '../../kv/views/chunks.js'
import type { ViewDeclaration } from '../../kv/views/declaration.js'
import { describeParts, type StoreBounds, ViewFormat } from '../../kv/views/format.js'
import { bypassError, findRequired } from '../../kv/views/guards.js'
import { track } from '../../kv/views/index-maintenance.js'
import { type IndexDeclaration, IndexSet } from '../../kv/views/index-set.js'
import type { ViewOutput } from '../api/output.js'
import { findOverlappingIndexes, type OverlappingIndexes } from './overlapping-index.js'
import { PairSorter } from './pair-sorter.js'

/** The size of a page of the view, and of a transaction. Each `bytesPerKey` of a value count as one more key. */
const keysPerStep = 500
const bytesPerKey = 1024
/** Space for the id of an index in the keys of its entries. */
const indexIdBytes = 4

/** A key of the store with its new value, or with null if it is deleted. */
export interface Change {
  readonly key: Uint8Array
  readonly value: Uint8Array | null
  /** If this is set, the change applies only while the key is absent or has this revision. */
  readonly ifRevision?: number | undefined
}

type NewValue = readonly [value: Change['value'], ifRevision?: number]

/** A key that the output changes. Undefined stands for an absent key. */
export interface Difference {
  readonly key: Uint8Array
  readonly before: Uint8Array | undefined
  readonly after: Uint8Array | undefined
}

/** A key of the view or of the output. Undefined stands for the side that lacks it. */
interface JoinedEntry {
  readonly key: Uint8Array
  readonly value: Uint8Array | undefined
  readonly replacement: Change | undefined
}

type UniqueEntry = readonly [indexName: string, indexKey: unknown, key: Uint8Array]

/** Repeats a step while the store is unavailable. */
export type Retry = <Result>(step: (signal: AbortSignal) => Promise<Result>) => Promise<Result>

export class ViewWriter {
  readonly #kv: ExtendedKV
  readonly #indexes: IndexSet
  readonly #unique: readonly IndexDeclaration[]
  readonly #replaces: boolean
  readonly #range: ViewOutput['range']
  readonly #retry: Retry
  #overlapping: OverlappingIndexes | undefined
  #output: PairSorter<NewValue> | undefined
  /** The entries that the unique indexes will have after the write, by index and position. */
  #uniqueEntries: PairSorter<UniqueEntry> | undefined

  constructor(
    kv: ExtendedKV,
    { prefix, view, mode, range }: ViewOutput,
    declared: ViewDeclaration | undefined,
    retry: Retry,
  ) {
    const format = new ViewFormat(asBuffer(prefix).toString(), declared?.format.values ?? 'text', view.hasParts)
    this.#kv = kv
    this.#indexes = new IndexSet(kv, format, declared?.indexes ?? [])
    this.#unique = this.#indexes.declared.filter(({ isUnique }) => isUnique)
    this.#replaces = mode === 'replace'
    this.#range = range
    this.#retry = retry
  }

  limits(): Promise<WriteLimits> {
    return this.#retry((signal) =>
      this.#kv.transaction((tx) => BufferedTransaction.of(tx, this.#kv).limits, { signal }),
    )
  }

  /**
   * Throws RefusedError `INDEX_MISMATCH` if the store has an index that the writes would not maintain, and
   * UnavailableError `INDEX_NOT_READY` if they would need a unique index that is not built.
   */
  async checkIndexes(): Promise<void> {
    const kv = this.#kv
    const set = this.#indexes
    const { prefix, encodedPrefix } = set.format
    const get = (key: Uint8Array) => this.#retry((signal) => kv.get(key, { signal }))
    const catalog = parseCatalog(await get(set.catalogKey)) ?? emptyCatalog
    const lacking = catalog.indexes.filter((record) => isLive(record) && !set.declarationOf(record))
    const required = await findRequired(set.root, lacking, get)
    if (required !== undefined) throw set.mismatchError(required)
    const refused = set.indexesIn(catalog).find(({ isRefused }) => isRefused)
    if (refused !== undefined) throw set.changedError(refused)
    const unbuilt = set.unbuiltIn(catalog).find(({ isUnique }) => isUnique)
    if (unbuilt !== undefined && (await this.#retry((signal) => kv.count({ prefix, limit: 1, signal }))) > 0)
      throw set.unbuiltError(unbuilt, catalog)
    this.#overlapping = await this.#retry((signal) => findOverlappingIndexes(kv, encodedPrefix, signal))
    this.#checkOverlap(encodedPrefix)
  }

  #checkOverlap(name: string): void {
    const other = this.#overlapping?.findBypassed(name)
    if (other !== undefined) throw bypassError(other.prefix, other.index)
  }

  /** Returns warnings about a write that is allowed, but probably not meant. Call it after `load`. */
  async findDoubts(): Promise<string[]> {
    const warnings: string[] = []
    const isEmptied = this.#replaces && (await this.#output!.entries().next()).done
    if (isEmptied && !(await this.#join(this.#range).next()).done)
      warnings.push('The job has no output, so `replace` has only deleted keys')
    return warnings
  }

  /** Sorts the output, and throws if the view cannot hold it. */
  async load(output: AsyncIterable<Change>, directory: string): Promise<void> {
    this.#output = new PairSorter(directory)
    this.#uniqueEntries = new PairSorter(directory)
    const limits = await this.limits()
    // An index may have been added while the job ran.
    await this.checkIndexes()
    for await (const { key, value, ifRevision } of output) {
      if (value !== null) this.#checkPair(key, value, limits)
      this.#output.add(key, ifRevision === undefined ? [value] : [value, ifRevision])
    }
    await this.#checkDuplicateKeys()
    await this.#addUniqueEntriesOfKeptKeys()
    await this.#checkUniqueIndexes()
  }

  /** Throws if a pair or one of its index entries is too large, and adds its entries in unique indexes. */
  #checkPair(key: Uint8Array, value: Uint8Array, limits: WriteLimits): void {
    const set = this.#indexes
    const checkSize = (subject: string, bytes: number, limit: keyof WriteLimits) => {
      if (bytes > limits[limit])
        throw new Error(`${subject} ${set.format.describeKey(key)} has ${bytes} bytes, which exceeds \`${limit}\``)
    }
    if (!this.#isInRange(key)) throw new Error(`The key ${set.format.describeKey(key)} is outside the range to replace`)
    this.#checkOverlap(toLatin1(key))
    checkSize('The key', key.length, 'maxKeyBytes')
    checkSize('The value of', value.length, 'maxValueBytes')
    for (const index of set.declared)
      for (const [position, indexKey] of set.positionsOf(index, toLatin1(key), value)) {
        checkSize('An index entry of', set.root.length + indexIdBytes + position.length, 'maxKeyBytes')
        if (index.isUnique) this.#addUniqueEntry(index, position, indexKey, key)
      }
  }

  /** Whether the index functions accept a value. */
  canIndex(key: Uint8Array, value: Uint8Array): boolean {
    const set = this.#indexes
    return set.declared.every((index) => set.knownPositionsOf(index, toLatin1(key), value) !== undefined)
  }

  async *#changes(): AsyncGenerator<Change, undefined> {
    for await (const { key, value } of this.#output!.entries()) yield { key, value: value[0], ifRevision: value[1] }
  }

  #isInRange(key: Uint8Array): boolean {
    const { from, to } = this.#range ?? {}
    return (!from || Buffer.compare(key, from) >= 0) && (!to || Buffer.compare(key, to) < 0)
  }

  #addUniqueEntry(index: IndexDeclaration, position: string, indexKey: unknown, key: Uint8Array): void {
    this.#uniqueEntries!.add(fromLatin1(`${this.#unique.indexOf(index)} ${position}`), [index.name, indexKey, key])
  }

  async #checkDuplicateKeys(): Promise<void> {
    for await (const { key, duplicate } of this.#output!.entries())
      if (duplicate !== undefined)
        throw new Error(`The job has emitted the key ${this.#indexes.format.describeKey(key)} more than once`)
  }

  /** The keys that are neither overwritten nor deleted compete with the output in the unique indexes. */
  async #addUniqueEntriesOfKeptKeys(): Promise<void> {
    if ((this.#replaces && !this.#range) || this.#unique.length === 0) return
    for await (const { key, value, replacement } of this.#join(undefined)) {
      if (replacement !== undefined || (this.#replaces && this.#isInRange(key))) continue
      for (const index of this.#unique)
        for (const [position, indexKey] of this.#indexes.knownPositionsOf(index, toLatin1(key), value) ?? [])
          this.#addUniqueEntry(index, position, indexKey, key)
    }
  }

  async #checkUniqueIndexes(): Promise<void> {
    const { format } = this.#indexes
    for await (const { value, duplicate } of this.#uniqueEntries!.entries()) {
      if (duplicate === undefined) continue
      const [indexName, indexKey, key] = value
      const [, , otherKey] = duplicate
      throw new Error(
        `The keys ${format.describeKey(key)} and ${format.describeKey(otherKey)} would both have ${describeParts(indexKey)} in the unique index "${indexName}"`,
      )
    }
  }

  /** Yields the keys that `write` would change. Call it after `load`. */
  async *differences(): AsyncGenerator<Difference> {
    if (this.#replaces) {
      for await (const { key, value, replacement } of this.#join(this.#range, true))
        if (!isSameValue(value, replacement?.value))
          yield { key, before: value, after: replacement?.value ?? undefined }
      return
    }
    // A merge may be small beside its view, so the view is not scanned.
    for await (const [{ key, value }, stored] of this.withStoredEntries(this.#changes()))
      if (!isSameValue(stored?.value, value)) yield { key, before: stored?.value, after: value ?? undefined }
  }

  /** Yields each item with the entry that its key has in the store. */
  async *withStoredEntries<Item extends Change>(
    items: AsyncIterable<Item>,
  ): AsyncGenerator<readonly [Item, KeyValue | undefined]> {
    // The sizes of the stored values are unknown, so the first read has one key. Each further read has up to eight times
    // as many, as far as the largest value of the previous read allows.
    let weight = keysPerStep
    for await (const chunk of chunksOf(items, keysPerStep, (item) => Math.max(weight, weightOf(item)))) {
      const keys = chunk.map(({ key }) => key)
      const stored = await this.#retry((signal) => getEach(this.#kv, keys, { signal }))
      weight = Math.max(weight / 8, ...stored.map((entry) => weightOf(entry ?? { value: null })))
      for (const [at, item] of chunk.entries()) yield [item, stored[at]]
    }
  }

  /** Writes the output that `load` has checked. Resolves to the number of changes whose condition has failed. */
  async write(fence: Fence): Promise<number> {
    await this.#apply(this.#deletions(), fence)
    return this.#apply(this.#changes(), fence)
  }

  /** Yields the keys that must be deleted before the puts (invariant 2). */
  async *#deletions(): AsyncGenerator<Change> {
    // Nothing can be in the way of such a merge, so the view is not read.
    if (!this.#replaces && this.#unique.length === 0) return
    for await (const { key, value, replacement } of this.#join(this.#range)) {
      if (value === undefined) continue
      const mustDelete =
        replacement === undefined ? this.#replaces : this.#mayLoseUniquePosition(key, value, replacement.value)
      if (mustDelete) yield { key, value: null, ifRevision: replacement?.ifRevision }
    }
  }

  /** Whether the replacement may give up a position in a unique index, which another key of the output could need. */
  #mayLoseUniquePosition(key: Uint8Array, value: Uint8Array, replacement: Change['value']): boolean {
    return this.#unique.some((index) => {
      const before = this.#indexes.knownPositionsOf(index, toLatin1(key), value)
      const after = this.#indexes.positionsOf(index, toLatin1(key), replacement ?? undefined)
      return before === undefined || [...before.keys()].some((position) => !after.has(position))
    })
  }

  async #apply(changes: AsyncIterable<Change>, fence: Fence): Promise<number> {
    let failed = 0
    await forEachChunk(chunksOf(changes, keysPerStep, weightOf), async (chunk) => {
      const byKey = new Map(chunk.map((change) => [change.key, change]))
      const step: Step<number> = (attempt, keys) =>
        this.#applyStep(
          attempt,
          keys.map((key) => byKey.get(key)!),
        )
      const counts = await this.#retry((signal) => runStep(this.#kv, [...byKey.keys()], { fence, signal }, step))
      for (const count of counts) failed += count
    })
    return failed
  }

  async #applyStep(attempt: BufferedTransaction, changes: readonly Change[]): Promise<number> {
    const hasConditions = changes.some(({ ifRevision }) => ifRevision !== undefined)
    const stored = hasConditions ? await attempt.getMany(changes.map(({ key }) => key)) : []
    let failed = 0
    for (const [at, { key, value, ifRevision }] of changes.entries()) {
      const entry = stored[at]
      if (ifRevision !== undefined && entry !== undefined && entry.revision !== ifRevision) {
        // A step that is repeated finds its own writes.
        if (!isSameValue(entry.value, value)) failed++
        continue
      }
      if (this.#indexes.declared.length > 0) track(attempt, this.#indexes, key)
      if (value === null) attempt.delete(key)
      else attempt.put(key, value)
    }
    return failed
  }

  /** Joins the entries of the view with the output. Both are in key order. A value that is not read is empty. */
  async *#join(range: ViewOutput['range'], withValues = this.#unique.length > 0): AsyncGenerator<JoinedEntry> {
    const pairs = this.#changes()
    let pair = (await pairs.next()).value
    let page = await this.#readPage({ gte: range?.from, lt: range?.to }, !withValues)
    while (page.length > 0) {
      for (const { key, value } of page) {
        for (; pair && Buffer.compare(pair.key, key) < 0; pair = (await pairs.next()).value)
          yield { key: pair.key, value: undefined, replacement: pair }
        const replacement = pair && Buffer.compare(pair.key, key) === 0 ? pair : undefined
        yield { key, value, replacement }
        if (replacement !== undefined) pair = (await pairs.next()).value
      }
      page = await this.#readPage({ gt: page.at(-1)!.key, lt: range?.to }, !withValues)
    }
    for (; pair; pair = (await pairs.next()).value) yield { key: pair.key, value: undefined, replacement: pair }
  }

  /** Each page has its own scan, so that an outage repeats only one page. */
  #readPage(bounds: StoreBounds, keysOnly: boolean): Promise<KeyValue[]> {
    const { prefix } = this.#indexes.format
    return this.#retry(async (signal) => {
      const entries = this.#kv.scan({ prefix, ...bounds, keysOnly, limit: keysPerStep, signal })
      // Large values end the page before the limit.
      for await (const chunk of chunksOf<KeyValue>(entries, keysPerStep, weightOf)) return chunk
      return []
    })
  }

  close(): void {
    this.#output?.close()
    this.#uniqueEntries?.close()
  }
}

const weightOf = ({ value }: Pick<Change, 'value'>): number => 1 + (value?.length ?? 0) / bytesPerKey

/** Null and undefined both stand for an absent key. */
export function isSameValue(a: Uint8Array | null | undefined, b: Uint8Array | null | undefined): boolean {
  return a && b ? Buffer.compare(a, b) === 0 : !a && !b
}
