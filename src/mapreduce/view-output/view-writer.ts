/**
 * ViewWriter checks the encoded output of a job, and writes it to a view in transactions that maintain its indexes.
 *
 * Invariants:
 * 1. `load` finds every reason for which the view would refuse the output, unless another writer adds one later.
 * 2. `write` may be interrupted and repeated. It first deletes the keys that must go or give up a unique index key, so
 *    the order of the puts cannot violate a unique index.
 * 3. Memory is bounded, because the output is sorted on disk and compared with the view in key order.
 */

import { asBuffer, fromLatin1, toLatin1 } from '../../base/bytes.js'
import { bytesToValue } from '../../base/values/value-codec.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence, KeyValue } from '../../kv/kv.js'
import type { WriteLimits } from '../../kv/limits.js'
import { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { isLive, isRequired, parseCatalog } from '../../kv/views/catalog.js'
import { chunksOf, forEachChunk, runStep } from '../../kv/views/chunks.js'
import type { ViewDeclaration } from '../../kv/views/declaration.js'
import { describeParts, type StoreBounds, ViewFormat } from '../../kv/views/format.js'
import { track } from '../../kv/views/index-maintenance.js'
import { type IndexDeclaration, IndexSet } from '../../kv/views/index-set.js'
import type { ViewOutput } from '../api/output.js'
import { readPairs } from '../output/pair-file.js'
import { findOverlappingIndex } from './overlapping-index.js'
import { PairSorter } from './pair-sorter.js'

/** The size of a page of the view, and of a transaction. Each `bytesPerKey` of a value count as one more key. */
const keysPerStep = 500
const bytesPerKey = 1024
/** Space for the id of an index in the keys of its entries. */
const indexIdBytes = 4

/** A key of the store with its new value, or without one if it is deleted. */
interface Change {
  readonly key: Uint8Array
  readonly value?: Uint8Array
}

/** An entry that the view has before the output is written. */
interface ExistingEntry {
  readonly key: Uint8Array
  /** It is read only if the view has a unique index. */
  readonly value: Uint8Array
  /** The output's value for the same key, if it has one. */
  readonly replacement: Uint8Array | undefined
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
  #output: PairSorter<Uint8Array> | undefined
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

  /** Throws RefusedError `INDEX_MISMATCH` if the store has an index that the writes would not maintain. */
  async checkIndexes(): Promise<void> {
    const set = this.#indexes
    const catalog = parseCatalog(await this.#retry((signal) => this.#kv.get(set.catalogKey, { signal })))
    const needed = catalog?.indexes.filter(set.declared.length === 0 ? isLive : isRequired)
    const lacking = needed?.find((record) => !set.declarationOf(record))
    if (lacking !== undefined) throw set.mismatchError(lacking)
  }

  /** Returns warnings about a write that is allowed, but probably not meant. Call it after `load`. */
  async findDoubts(): Promise<string[]> {
    const warnings: string[] = []
    const other = await this.#retry((signal) => findOverlappingIndex(this.#kv, this.#indexes.format, signal))
    if (other !== undefined)
      warnings.push(
        `The output bypasses the indexes of the view ${JSON.stringify(other)}: rebuild them, and in future pass that view to toKv, with the range to replace`,
      )
    const isEmptied = this.#replaces && (await this.#output!.entries().next()).done
    if (isEmptied && !(await this.#existingEntries(this.#range).next()).done)
      warnings.push('The job has no output, so `replace` has only deleted keys')
    return warnings
  }

  /** Sorts the pairs of the part files, and throws if the view cannot hold them. */
  async load(paths: readonly string[], directory: string): Promise<void> {
    this.#output = new PairSorter(directory)
    this.#uniqueEntries = new PairSorter(directory)
    const limits = await this.limits()
    for (const path of paths)
      for await (const { key, value } of readPairs(path)) this.#addPair(key, bytesToValue(value) as Uint8Array, limits)
    await this.#checkDuplicateKeys()
    await this.#addUniqueEntriesOfKeptKeys()
    await this.#checkUniqueIndexes()
    // An index may have been added while the job ran.
    await this.checkIndexes()
  }

  /** Adds a pair of the output, and throws if it or one of its index entries is too large. */
  #addPair(key: Uint8Array, value: Uint8Array, limits: WriteLimits): void {
    const set = this.#indexes
    const checkSize = (subject: string, bytes: number, limit: keyof WriteLimits) => {
      if (bytes > limits[limit])
        throw new Error(`${subject} ${set.format.describeKey(key)} has ${bytes} bytes, which exceeds \`${limit}\``)
    }
    if (!this.#isInRange(key)) throw new Error(`The key ${set.format.describeKey(key)} is outside the range to replace`)
    checkSize('The key', key.length, 'maxKeyBytes')
    checkSize('The value of', value.length, 'maxValueBytes')
    this.#output!.add(key, value)
    for (const index of set.declared)
      for (const [position, indexKey] of set.positionsOf(index, toLatin1(key), value)) {
        checkSize('An index entry of', set.root.length + indexIdBytes + position.length, 'maxKeyBytes')
        if (index.isUnique) this.#addUniqueEntry(index, position, indexKey, key)
      }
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
    for await (const { key, value, replacement } of this.#existingEntries(undefined)) {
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

  /** Writes the output that `load` has checked. */
  async write(fence: Fence): Promise<void> {
    await this.#apply(this.#deletions(), fence)
    await this.#apply(this.#output!.entries(), fence)
  }

  /** Yields the keys that must be deleted before the puts (invariant 2). */
  async *#deletions(): AsyncGenerator<Change> {
    // Nothing can be in the way of such a merge, so the view is not read.
    if (!this.#replaces && this.#unique.length === 0) return
    for await (const entry of this.#existingEntries(this.#range)) {
      const mustDelete = entry.replacement === undefined ? this.#replaces : this.#mayLoseUniquePosition(entry)
      if (mustDelete) yield { key: entry.key }
    }
  }

  /** Whether the replacement may give up a position in a unique index, which another key of the output could need. */
  #mayLoseUniquePosition({ key, value, replacement }: ExistingEntry): boolean {
    return this.#unique.some((index) => {
      const before = this.#indexes.knownPositionsOf(index, toLatin1(key), value)
      const after = this.#indexes.positionsOf(index, toLatin1(key), replacement)
      return before === undefined || [...before.keys()].some((position) => !after.has(position))
    })
  }

  #apply(changes: AsyncIterable<Change>, fence: Fence): Promise<void> {
    const chunks = chunksOf(changes, keysPerStep, weightOf)
    return forEachChunk(chunks, (chunk) => {
      const values = new Map(chunk.map(({ key, value }) => [key, value]))
      return this.#retry((signal) =>
        runStep(this.#kv, [...values.keys()], { fence, signal }, async (attempt, keys) => {
          for (const key of keys) {
            if (this.#indexes.declared.length > 0) track(attempt, this.#indexes, key)
            const value = values.get(key)
            if (value === undefined) attempt.delete(key)
            else attempt.put(key, value)
          }
        }),
      )
    })
  }

  /** Joins the entries of the view with the output. Both are in key order. */
  async *#existingEntries(range: ViewOutput['range']): AsyncGenerator<ExistingEntry> {
    const pairs = this.#output!.entries()
    let pair = (await pairs.next()).value
    let page = await this.#readPage({ gte: range?.from, lt: range?.to })
    while (page.length > 0) {
      for (const { key, value } of page) {
        while (pair && Buffer.compare(pair.key, key) < 0) pair = (await pairs.next()).value
        const replacement = pair && Buffer.compare(pair.key, key) === 0 ? pair.value : undefined
        yield { key, value, replacement }
      }
      page = await this.#readPage({ gt: page.at(-1)!.key, lt: range?.to })
    }
  }

  /** Each page has its own scan, so that an outage repeats only one page. */
  #readPage(bounds: StoreBounds): Promise<KeyValue[]> {
    const { prefix } = this.#indexes.format
    const keysOnly = this.#unique.length === 0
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

const weightOf = ({ value }: Change): number => 1 + (value?.length ?? 0) / bytesPerKey
