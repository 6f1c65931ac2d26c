/**
 * ViewWriter checks the encoded output of a job, and writes it to a view in transactions that maintain its indexes.
 *
 * Invariants:
 * 1. `load` finds every reason for which the view would refuse the output, unless another writer adds one later.
 * 2. `write` may be interrupted and repeated. It first deletes the keys that must go or give up a unique index key, so
 *    the order of the puts cannot violate a unique index.
 * 3. Memory is bounded, because the output is sorted on disk and compared with the view in key order.
 */
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { asBuffer, fromLatin1, toLatin1 } from '../../base/bytes.js'
import { bytesToValue } from '../../base/values/value-codec.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { Fence, KeyValue } from '../../kv/kv.js'
import type { WriteLimits } from '../../kv/limits.js'
import { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { isLive, isRequired, parseCatalog } from '../../kv/views/catalog.js'
import { chunksOf, forEachChunk, runStep } from '../../kv/views/chunks.js'
import type { ViewDeclaration } from '../../kv/views/declaration.js'
import { describeParts, ViewFormat } from '../../kv/views/format.js'
import { track } from '../../kv/views/index-maintenance.js'
import { type IndexDeclaration, IndexSet } from '../../kv/views/index-set.js'
import type { AnyJob } from '../api/job.js'
import type { ViewOutput } from '../api/output.js'
import { readPairs } from '../output/pair-file.js'
import { ExternalSort } from '../shuffle/external-sort.js'
import { TimeSlice } from '../util/time-slice.js'

/** A buffer is sorted in the application's thread, so it is small. */
const sortBytes = 2 * 1024 * 1024
const keysPerStep = 500
const bytesPerKey = 1024
/** Room for the id of an index in the keys of its entries. */
const indexIdBytes = 4

/** A key of the store with its new value, or without one if it is deleted. */
type Change = readonly [key: Uint8Array, value?: Uint8Array | undefined]
type Retry = <Result>(step: (signal: AbortSignal) => Promise<Result>) => Promise<Result>

export class ViewWriter {
  readonly #kv: ExtendedKV
  readonly #set: IndexSet
  readonly #unique: readonly IndexDeclaration[]
  readonly #replaces: boolean
  readonly #retry: Retry
  #pairs: ExternalSort | undefined
  /** The keys that have each position of each unique index. */
  #holders: ExternalSort | undefined

  constructor(kv: ExtendedKV, { prefix, view, mode }: ViewOutput, declared: ViewDeclaration | undefined, retry: Retry) {
    const format = new ViewFormat(asBuffer(prefix).toString(), declared?.format.values ?? 'text', view.hasParts)
    this.#kv = kv
    this.#set = new IndexSet(kv, format, declared?.indexes ?? [])
    this.#unique = this.#set.declared.filter(({ isUnique }) => isUnique)
    this.#replaces = mode === 'replace'
    this.#retry = retry
  }

  limits(): Promise<WriteLimits> {
    return this.#retry((signal) =>
      this.#kv.transaction((tx) => BufferedTransaction.of(tx, this.#kv).limits, { signal }),
    )
  }

  /** Throws RefusedError `INDEX_MISMATCH` if the store has an index that the writes would not maintain. */
  async checkIndexes(): Promise<void> {
    const set = this.#set
    const catalog = parseCatalog(await this.#retry((signal) => this.#kv.get(set.catalogKey, { signal })))
    const needed = catalog?.indexes.filter(set.declared.length === 0 ? isLive : isRequired)
    const lacking = needed?.find((record) => !set.declarationOf(record))
    if (lacking !== undefined) throw set.mismatchError(lacking)
  }

  /** Sorts the pairs of the part files, and throws if the view cannot hold them. */
  async load(paths: readonly string[], directory: string): Promise<void> {
    const set = this.#set
    const newSort = () =>
      new ExternalSort({ keys: 'bytes' } as AnyJob, mkdtempSync(join(directory, 'sort-')), sortBytes)
    this.#pairs = newSort()
    this.#holders = newSort()
    const limits = await this.limits()
    const checkSize = (key: Uint8Array, subject: string, bytes: number, limit: keyof WriteLimits) => {
      if (bytes > limits[limit])
        throw new Error(`${subject} ${set.format.describeKey(key)} has ${bytes} bytes, which exceeds \`${limit}\``)
    }
    const hold = (index: IndexDeclaration, position: string, indexKey: unknown, key: Uint8Array) =>
      this.#holders!.add(fromLatin1(`${this.#unique.indexOf(index)} ${position}`), [index.name, indexKey, key])
    for (const path of paths)
      for await (const { key, value: encoded } of readPairs(path)) {
        const value = bytesToValue(encoded) as Uint8Array
        checkSize(key, 'The key', key.length, 'maxKeyBytes')
        checkSize(key, 'The value of', value.length, 'maxValueBytes')
        this.#pairs.add(key, value)
        for (const index of set.declared)
          for (const [position, indexKey] of set.positionsOf(index, toLatin1(key), value)) {
            checkSize(key, 'An index entry of', set.root.length + indexIdBytes + position.length, 'maxKeyBytes')
            if (index.isUnique) hold(index, position, indexKey, key)
          }
      }
    for await (const [key, , second] of groupsOf(this.#pairs))
      if (second) throw new Error(`The job has emitted the key ${set.format.describeKey(key)} more than once`)
    for await (const [{ key, value }, replacement] of this.#replaces ? [] : this.#existing())
      for (const index of replacement === undefined ? this.#unique : [])
        for (const [position, indexKey] of set.knownPositionsOf(index, toLatin1(key), value) ?? [])
          hold(index, position, indexKey, key)
    for await (const [, first, second] of groupsOf<[string, unknown, Uint8Array]>(this.#holders))
      if (second)
        throw new Error(
          `The keys ${set.format.describeKey(first[2])} and ${set.format.describeKey(second[2])} would both have ${describeParts(first[1])} in the unique index "${first[0]}"`,
        )
    await this.checkIndexes()
  }

  /** Yields the view's entries with their new values, unless the output is merged and nothing can be in its way. */
  async *#existing(): AsyncGenerator<readonly [KeyValue, Uint8Array | undefined]> {
    const keysOnly = this.#unique.length === 0
    if (keysOnly && !this.#replaces) return
    const pairs = groupsOf<Uint8Array>(this.#pairs!)
    let pair = (await pairs.next()).value
    for (let gt: Uint8Array | undefined; ; ) {
      const range = { prefix: this.#set.format.prefix, gt, keysOnly, limit: keysPerStep }
      const page = await this.#retry(async (signal) => {
        const entries = this.#kv.scan({ ...range, signal })
        for await (const chunk of chunksOf(entries, keysPerStep, ({ value }) => weightOf(value))) return chunk
        return []
      })
      if (page.length === 0) return
      for (const entry of page) {
        while (pair && Buffer.compare(pair[0], entry.key) < 0) pair = (await pairs.next()).value
        yield [entry, pair && Buffer.compare(pair[0], entry.key) === 0 ? pair[1] : undefined]
        gt = entry.key
      }
    }
  }

  async *#deletions(): AsyncGenerator<Change> {
    for await (const [{ key, value }, replacement] of this.#existing()) {
      const losesPosition = (index: IndexDeclaration) => {
        const before = this.#set.knownPositionsOf(index, toLatin1(key), value)
        const after = this.#set.positionsOf(index, toLatin1(key), replacement)
        return before === undefined || [...before.keys()].some((position) => !after.has(position))
      }
      if (replacement === undefined ? this.#replaces : this.#unique.some(losesPosition)) yield [key]
    }
  }

  async write(fence: Fence): Promise<void> {
    await this.#apply(this.#deletions(), fence)
    await this.#apply(groupsOf<Uint8Array>(this.#pairs!), fence)
  }

  #apply(changes: AsyncIterable<readonly [...Change, unknown?]>, fence: Fence): Promise<void> {
    const chunks = chunksOf(changes, keysPerStep, ([, value]) => weightOf(value))
    return forEachChunk(chunks, (chunk) => {
      const values = new Map(chunk.map(([key, value]) => [key, value]))
      return this.#retry((signal) =>
        runStep(this.#kv, [...values.keys()], { fence, signal }, async (attempt, keys) => {
          for (const key of keys) {
            if (this.#set.declared.length > 0) track(attempt, this.#set, key)
            const value = values.get(key)
            if (value === undefined) attempt.delete(key)
            else attempt.put(key, value)
          }
        }),
      )
    })
  }

  close(): void {
    this.#pairs?.close()
    this.#holders?.close()
  }
}

const weightOf = (value: Uint8Array | undefined): number => 1 + (value?.length ?? 0) / bytesPerKey

/** Yields each key with its first two values. */
async function* groupsOf<Value>(sort: ExternalSort): AsyncGenerator<[Uint8Array, Value, Value | undefined], void> {
  const timeSlice = new TimeSlice()
  for (const groups = sort.groups(); groups.next(); ) {
    const key = Buffer.from(groups.keyAsBytes())
    const [first, second] = groups.values() as Iterable<Value>
    yield [key, first!, second]
    if (timeSlice.isExpired) await timeSlice.next()
  }
}
