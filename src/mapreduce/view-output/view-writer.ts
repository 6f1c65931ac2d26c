/**
 * ViewWriter checks the encoded output of a job, and writes its differences from a view in transactions that maintain
 * the view's indexes.
 *
 * Invariants:
 * 1. `load` finds every reason for which the view would refuse the output, unless another writer adds one later.
 * 2. `write` may be interrupted and repeated, because it compares the output with the view as it is then. It first
 *    deletes the keys that must go or give up a unique index key, so the order of the puts cannot violate an index.
 * 3. Memory is bounded, because the output is sorted on disk and compared with the view in key order.
 * 4. A key is skipped only if it has the output's value and is known to be permanent. Its index entries were committed
 *    with that value, and a concurrent write to it counts as later than the job's.
 */
import { asBuffer, commonLength, fromLatin1, toLatin1 } from '../../base/bytes.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence, KeyValue, KV } from '../../kv/kv.js'
import { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { GuardSet, type IndexGuard } from '../../protocol/keys/index-guards.js'
import type { WriteLimits } from '../../protocol/limits.js'
import { chunksOf, forEachChunk, runStep, type Step } from '../../view/chunks.js'
import type { ViewDeclaration } from '../../view/declaration.js'
import { describeParts, type StoreBounds, ViewFormat } from '../../view/format.js'
import { emptyCatalog, type IndexRecord, isLive, parseCatalog } from '../../view/indexes/catalog.js'
import { bypassError, findRequired } from '../../view/indexes/guards.js'
import { rootOf, viewPrefixOf } from '../../view/indexes/index-layout.js'
import { track } from '../../view/indexes/index-maintenance.js'
import { type IndexDeclaration, IndexSet } from '../../view/indexes/index-set.js'
import { listCatalogs } from '../../view/indexes/stored-indexes.js'
import type { ViewOutput } from '../api/output.js'
import { batchesOf, PairSorter, type SortedPair } from '../output/pair-sorter.js'
import { TimeSlice } from '../util/time-slice.js'

/** The size of a transaction, and of a read of several keys. Each `bytesPerKey` of a value count as one more key. */
const keysPerStep = 500
const keysPerPage = 4 * keysPerStep
const bytesPerKey = 1024
/** Space for the id of an index in the keys of its entries. */
const indexIdBytes = 4

/** A key of the store with its value in the output. */
export type OutputPair = SortedPair<Uint8Array>

/** A key of the store with its new value, or with undefined if it is deleted. */
interface Change {
  readonly key: Uint8Array
  readonly value: Uint8Array | undefined
}

type UniqueEntry = readonly [indexName: string, indexKey: unknown, key: Uint8Array]

/** Repeats a step while the store is unavailable. */
export type Retry = <Result>(step: (signal: AbortSignal) => Promise<Result>) => Promise<Result>

export class ViewWriter {
  readonly #kv: ExtendedKV
  readonly #indexes: IndexSet
  readonly #unique: readonly IndexDeclaration[]
  readonly #replaces: boolean
  readonly #allowsEmpty: boolean
  readonly #range: ViewOutput['range']
  readonly #retry: Retry
  #overlapping: OverlappingIndexes | undefined
  #output: PairSorter<Uint8Array> | undefined
  /** The entries that the unique indexes will have after the write, by index and position. */
  #uniqueEntries: PairSorter<UniqueEntry> | undefined

  constructor(
    kv: ExtendedKV,
    { prefix, view, mode, range, allowEmpty = false }: ViewOutput,
    declared: ViewDeclaration | undefined,
    retry: Retry,
  ) {
    const format = new ViewFormat(asBuffer(prefix).toString(), declared?.format.values ?? 'text', view.hasParts)
    this.#kv = kv
    this.#indexes = new IndexSet(kv, format, declared?.indexes ?? [])
    this.#unique = this.#indexes.declared.filter(({ isUnique }) => isUnique)
    this.#replaces = mode === 'replace'
    this.#allowsEmpty = allowEmpty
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

  /** Throws if `write` would only delete keys, unless the caller has allowed that. Call it after `load`. */
  async checkEmptyOutput(): Promise<void> {
    if (!this.#replaces || this.#allowsEmpty || !this.#output!.entries().next().done) return
    const [first] = await this.#readPage({ gte: this.#range?.from, lt: this.#range?.to, keysOnly: true })
    if (first === undefined) return
    throw new Error(
      `The job has no output, so \`replace\` would only delete keys, such as ${this.#indexes.format.describeKey(first.key)}: check that its input has records, that map emits and that reduce returns. If the result can be empty, pass \`allowEmpty: true\` to toKv`,
    )
  }

  /** Sorts the output, and throws if the view cannot hold it. */
  async load(output: AsyncIterable<readonly OutputPair[]>, directory: string): Promise<void> {
    this.#output = new PairSorter(directory)
    this.#uniqueEntries = new PairSorter(directory)
    const limits = await this.limits()
    // An index may have been added while the job ran.
    await this.checkIndexes()
    for await (const pairs of output)
      for (const { key, value } of pairs) {
        this.#checkPair(key, value, limits)
        this.#output.add(key, value)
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

  #isInRange(key: Uint8Array): boolean {
    const { from, to } = this.#range ?? {}
    return (!from || Buffer.compare(key, from) >= 0) && (!to || Buffer.compare(key, to) < 0)
  }

  #addUniqueEntry(index: IndexDeclaration, position: string, indexKey: unknown, key: Uint8Array): void {
    this.#uniqueEntries!.add(fromLatin1(`${this.#unique.indexOf(index)} ${position}`), [index.name, indexKey, key])
  }

  async #checkDuplicateKeys(): Promise<void> {
    const duplicate = await this.#output!.findDuplicate()
    if (duplicate !== undefined)
      throw new Error(
        `The job has emitted the key ${this.#indexes.format.describeKey(duplicate.key)} more than once: emit distinct keys, as with a join's \`outputKey\``,
      )
  }

  /** The keys that are neither overwritten nor deleted compete with the output in the unique indexes. */
  async #addUniqueEntriesOfKeptKeys(): Promise<void> {
    if ((this.#replaces && !this.#range) || this.#unique.length === 0) return
    for await (const entries of this.#entriesBesideOutput({ keysOnly: false }))
      for (const { key, value } of entries) {
        if (this.#replaces && this.#isInRange(key)) continue
        for (const index of this.#unique)
          for (const [position, indexKey] of this.#indexes.knownPositionsOf(index, toLatin1(key), value) ?? [])
            this.#addUniqueEntry(index, position, indexKey, key)
      }
  }

  async #checkUniqueIndexes(): Promise<void> {
    const { format } = this.#indexes
    const duplicate = await this.#uniqueEntries!.findDuplicate()
    if (duplicate === undefined) return
    const [[indexName, indexKey, key], [, , otherKey]] = duplicate.values
    throw new Error(
      `The keys ${format.describeKey(key)} and ${format.describeKey(otherKey)} would both have ${describeParts(indexKey)} in the unique index "${indexName}"`,
    )
  }

  /** Writes the output that `load` has checked. */
  async write(fence: Fence): Promise<void> {
    await this.#apply(this.#deletions(), fence)
    await this.#apply(this.#puts(), fence)
  }

  /** Yields the keys that must be deleted before the puts (invariant 2). */
  async *#deletions(): AsyncGenerator<Change> {
    if (this.#replaces)
      for await (const entries of this.#entriesBesideOutput({ ...this.#range, keysOnly: true }))
        for (const { key } of entries) yield { key, value: undefined }
    if (this.#unique.length > 0)
      for await (const differences of this.#differences())
        for (const [{ key, value }, stored] of differences)
          if (stored !== undefined && this.#mayLoseUniquePosition(key, stored, value)) yield { key, value: undefined }
  }

  /** Whether the replacement may give up a position in a unique index, which another key of the output could need. */
  #mayLoseUniquePosition(key: Uint8Array, value: Uint8Array, replacement: Uint8Array): boolean {
    return this.#unique.some((index) => {
      const before = this.#indexes.knownPositionsOf(index, toLatin1(key), value)
      const after = this.#indexes.positionsOf(index, toLatin1(key), replacement)
      return before === undefined || [...before.keys()].some((position) => !after.has(position))
    })
  }

  async *#puts(): AsyncGenerator<Change> {
    for await (const differences of this.#differences()) for (const [pair] of differences) yield pair
  }

  async #apply(changes: AsyncIterable<Change>, fence: Fence): Promise<void> {
    await forEachChunk(chunksOf(changes, keysPerStep, weightOf), (chunk) => {
      const values = new Map(chunk.map(({ key, value }) => [key, value]))
      const step: Step<void> = async (attempt, keys) => {
        for (const key of keys) {
          const value = values.get(key)
          if (this.#indexes.declared.length > 0) track(attempt, this.#indexes, key)
          if (value === undefined) attempt.delete(key)
          else attempt.put(key, value)
        }
      }
      return this.#retry((signal) => runStep(this.#kv, [...values.keys()], { fence, signal }, step))
    })
  }

  /**
   * Yields the pairs that must be written (invariant 4), each with its stored value. The keys are looked up, because a
   * scan does not report their expiries, and because a merge may be small beside its view.
   */
  async *#differences(): AsyncGenerator<(readonly [OutputPair, stored: Uint8Array | undefined])[]> {
    // The sizes of the stored values are unknown, so the first read has one key. Each further read has up to eight times
    // as many, as far as the largest value of the previous read allows.
    let weight = keysPerStep
    for await (const pairs of batchesOf(this.#output!.entries(), keysPerStep, (pair) =>
      Math.max(weight, weightOf(pair)),
    )) {
      const keys = pairs.map(({ key }) => key)
      const states = await this.#retry((signal) =>
        Promise.all(keys.map(async (key) => this.#kv.backend.read(key, { signal }))),
      )
      weight = Math.max(weight / 8, ...states.map((state) => weightOf({ value: state?.value })))
      yield pairs.flatMap((pair, at) => {
        const state = states[at]
        return state?.isPermanent && compare(state.value, pair.value) === 0 ? [] : [[pair, state?.value] as const]
      })
    }
  }

  /** Yields the entries of the view, or of a range of it, whose keys the output lacks. Both are in key order. */
  async *#entriesBesideOutput({ from, to, keysOnly }: Partial<ViewOutput['range']> & { keysOnly: boolean }) {
    const timeSlice = new TimeSlice()
    const pairs = this.#output!.entries()
    let pair = pairs.next().value
    let page = await this.#readPage({ gte: from, lt: to, keysOnly })
    while (page.length > 0) {
      const entries: KeyValue[] = []
      for (const entry of page) {
        for (let skipped = 1; pair && compare(pair.key, entry.key) < 0; skipped++) {
          pair = pairs.next().value
          if (skipped % keysPerStep === 0 && timeSlice.isExpired) await timeSlice.next()
        }
        if (!pair || compare(pair.key, entry.key) > 0) entries.push(entry)
      }
      yield entries
      page = await this.#readPage({ gt: page.at(-1)!.key, lt: to, keysOnly })
    }
  }

  /** Each page has its own scan, so that an outage repeats only one page. */
  #readPage(options: StoreBounds & { keysOnly: boolean }): Promise<KeyValue[]> {
    const { prefix } = this.#indexes.format
    return this.#retry(async (signal) => {
      const entries = this.#kv.scan({ prefix, ...options, limit: keysPerPage, signal })
      // Large values end the page before the limit.
      for await (const chunk of chunksOf<KeyValue>(entries, keysPerPage, weightOf)) return chunk
      return []
    })
  }

  close(): void {
    this.#output?.close()
    this.#uniqueEntries?.close()
  }
}

const weightOf = ({ value }: Pick<Change, 'value'>): number => 1 + (value?.length ?? 0) / bytesPerKey

/** Like `Buffer.compare`, without the cost of a native call. */
function compare(left: Uint8Array, right: Uint8Array): number {
  const at = commonLength(left, right)
  return (left[at] ?? -1) - (right[at] ?? -1)
}

type OverlappingIndexes = GuardSet<IndexGuard & { readonly index: IndexRecord }>

/**
 * Finds the indexes that a job's output could bypass, because they belong to a view with a shorter or a longer prefix.
 *
 * Returns the other views that would refuse a put, each with one of its indexes.
 */
async function findOverlappingIndexes(kv: KV, prefix: string, signal: AbortSignal): Promise<OverlappingIndexes> {
  const found: OverlappingIndexes = new GuardSet()
  const get = (key: Uint8Array) => kv.get(key, { signal })
  const add = async (entry: KeyValue | undefined) => {
    if (entry === undefined) return
    const root = toLatin1(entry.key)
    const index = await findRequired(root, parseCatalog(entry)!.indexes.filter(isLive), get)
    if (index !== undefined) found.set({ prefix: viewPrefixOf(root), revision: entry.revision, index })
  }
  await Promise.all(Array.from(prefix, (_, length) => get(fromLatin1(rootOf(prefix.slice(0, length)))).then(add)))
  for await (const { root, entry } of listCatalogs(kv, { prefix: fromLatin1(prefix) }, { signal }))
    if (root !== rootOf(prefix)) await add(entry)
  return found
}
