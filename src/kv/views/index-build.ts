/**
 * Builds and repairs indexes while writes go on. A call can be interrupted and repeated, and several processes can make
 * it at once.
 *
 * Invariants:
 * 1. An index is in the catalog before its build lists the keys, so every key is indexed by the build or by its writer.
 * 2. A build writes an entry only in a transaction that has read the current value, and the catalog with the index.
 * 3. A build refuses writers only through its progress keys, which expire. It makes indexes required only as it ends.
 * 4. No index becomes required before a build has visited every value. A provisional one may have been bypassed.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { QuorateError } from '../../base/errors.js'
import { noOptions } from '../../base/options/options.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import type { KeyValue, WaitOptions } from '../kv.js'
import type { Transaction } from '../transaction.js'
import type { BufferedTransaction } from '../transactions/buffered-transaction.js'
import {
  type Catalog,
  currentRecords,
  emptyCatalog,
  type IndexRecord,
  isEnforced,
  isLive,
  isRequired,
  isSameRecord,
  withFailure,
  withFields,
  withRecords,
} from './catalog.js'
import { chunksOf, keysPerDelete, runStep, type Step } from './chunks.js'
import { listedName, progressKeyOf, ttlMarginMs } from './index-layout.js'
import { addEntry, entriesFor, type IndexEntry, keyOfEntry, readListedName } from './index-maintenance.js'
import type { IndexSet, MaintainedIndex } from './index-set.js'
import { ListedValues } from './listed-values.js'
import { changeCatalog, deleteLeftovers, dropIndexes } from './stored-indexes.js'
import type { BuildIndexesOptions } from './types.js'

/** Writers of these keys may have to wait for the step, so it is kept short. */
const keysPerStep = 64
/** A build that has reported no progress for this long counts as abandoned. */
const progressTtlMs = 10_000
const progressIntervalMs = 1000
/** The caller's signal or timeout may be the failure, so recording it has its own limit. */
const failureOptions = { timeoutMs: 2000 }
/** A build starts again if another process has marked an index as failed, which says nothing about this process. */
const maxRuns = 3

export async function buildIndexes(set: IndexSet, { repair = false, ...wait }: BuildIndexesOptions): Promise<void> {
  for (let runs = 1; ; runs++) {
    const build = new IndexBuild(set, repair, wait)
    try {
      return await build.run()
    } catch (error) {
      if (build.hasFailedElsewhere && runs < maxRuns) continue
      await build.recordFailure(error)
      throw error
    }
  }
}

class IndexBuild {
  hasFailedElsewhere = false
  readonly #set: IndexSet
  readonly #isRepair: boolean
  readonly #wait: WaitOptions
  /** The indexes to build, repair or confirm, as they were at the start. */
  #indexes: readonly MaintainedIndex[] = []
  #runtime!: Runtime
  #visitedKeys = 0
  #cancelReport: Cancel | null = null

  constructor(set: IndexSet, isRepair: boolean, wait: WaitOptions) {
    this.#set = set
    this.#isRepair = isRepair
    this.#wait = wait
  }

  async run(): Promise<void> {
    await this.#changeCatalog((catalog, tx) => {
      this.#runtime = (tx as BufferedTransaction).runtime
      const registered = this.#register(catalog)
      return this.#reportProgress(registered, tx)
    })
    if (this.#indexes.length === 0) return
    this.#reportLater()
    try {
      await this.#build()
    } finally {
      this.#cancelReport!()
    }
  }

  /** It has a timer, because a step may wait for longer than a progress key lasts. The steps report any failure. */
  #reportLater(): void {
    this.#cancelReport = this.#runtime.schedule(progressIntervalMs, () => {
      const wait = { timeoutMs: progressTtlMs }
      this.#changeCatalog((catalog, tx) => this.#reportProgress(catalog, tx), wait).catch(() => {})
      this.#reportLater()
    })
  }

  async #build(): Promise<void> {
    const { kv, format } = this.#set
    const allKeys = kv.keys({ ...this.#wait, prefix: format.prefix })
    await this.#visit(allKeys, keysPerStep, (tx, keys) => this.#addMissing(tx, keys))
    for (const index of this.#indexes) if (this.#mayHaveLeftovers(index)) await this.#deleteLeftovers(index)
    const catalog = await this.#markReady()
    await this.#dropReplaced(catalog)
  }

  #markReady(): Promise<Catalog> {
    return this.#changeCatalog((catalog, tx) => {
      for (const record of this.#checkedRecords(catalog)) tx.delete(progressKeyOf(this.#set.root, record))
      return withFields(catalog, this.#indexes, { state: 'ready', isProvisional: undefined, wasReady: undefined })
    })
  }

  /** Deletes what is left of earlier indexes with the same names. */
  async #dropReplaced({ indexes }: Catalog): Promise<void> {
    const isReplaced = ({ name, id }: IndexRecord) => this.#indexes.some((each) => each.name === name && each.id > id)
    if (indexes.some(isReplaced)) await dropIndexes(this.#set.kv, this.#set.root, isReplaced, this.#wait)
  }

  /** Lets the writers that lack the unfinished indexes write again. If this fails too, the progress keys expire. */
  async recordFailure(error: unknown): Promise<void> {
    if (!this.#indexes.some(({ state }) => state === 'building')) return
    const failure = error instanceof QuorateError ? `its build failed with ${error.code}` : 'its build was aborted'
    const isOwn = (record: IndexRecord) =>
      record.state === 'building' &&
      this.#indexes.some((index) => isSameRecord(index, record) && index.resetId === record.resetId)
    await this.#changeCatalog((catalog, tx) => {
      const failed = catalog.indexes.filter(isOwn)
      for (const record of failed) tx.delete(progressKeyOf(this.#set.root, record))
      return withFailure(catalog, failed, failure)
    }, failureOptions).catch(() => {})
  }

  #changeCatalog(change: (catalog: Catalog, tx: Transaction) => Catalog, wait = this.#wait): Promise<Catalog> {
    return changeCatalog(this.#set.kv, this.#set.root, wait, change)
  }

  /** Revives the declared indexes that have failed, and adds those that the catalog lacks. */
  #register(catalog: Catalog): Catalog {
    const set = this.#set
    const existing = set.indexesIn(catalog)
    const missing = set.declared.filter(({ name }) => !existing.some((index) => index.name === name))
    const undeclared = catalog.indexes.filter((record) => isLive(record) && !set.declarationOf(record))
    for (const record of undeclared)
      if (isRequired(record) || missing.some(({ name }) => name === record.name)) throw set.mismatchError(record)
    const failed = existing.filter((index) => !isLive(index))
    const revived = withFields(catalog, failed, { state: 'building', failure: undefined })
    const registered = withRecords(revived, missing, { state: 'building' }, this.#runtime)
    this.#indexes = set.indexesIn(registered).filter((index) => this.#isRepair || !isRequired(index))
    return registered
  }

  #reportProgress(catalog: Catalog, tx: Transaction): Catalog {
    for (const record of this.#checkedRecords(catalog).filter(({ state }) => state === 'building'))
      tx.put(progressKeyOf(this.#set.root, record), `${this.#visitedKeys}`, { ttlMs: progressTtlMs })
    return catalog
  }

  /** Returns the current records of the build's indexes. Throws if a value may have been written without its entry. */
  #checkedRecords(catalog: Catalog): IndexRecord[] {
    return this.#indexes.map((index) => {
      const record = currentRecords(catalog).find((each) => isSameRecord(each, index))
      if (record === undefined) throw this.#set.notReadyError(index, 'was dropped while it was being built')
      if (record.resetId === index.resetId) return record
      this.hasFailedElsewhere = record.failures !== index.failures
      const event = this.hasFailedElsewhere ? 'was marked as failed by another process' : 'was reset by an import'
      throw this.#set.notReadyError(index, `${event} while it was being built: call \`buildIndexes()\` again`)
    })
  }

  /** Runs `step` over keys, in one transaction for each chunk. */
  async #visit(all: AsyncIterable<Uint8Array>, chunkKeys: number, step: Step<void>): Promise<void> {
    const set = this.#set
    const check = async (tx: Transaction) =>
      this.#checkedRecords(set.parse(await tx.get(set.catalogKey)) ?? emptyCatalog)
    for await (const chunk of chunksOf(all, chunkKeys)) {
      await runStep(set.kv, chunk, this.#wait, (tx, keys) => Promise.all([check(tx), step(tx, keys)]))
      this.#visitedKeys += chunk.length
    }
  }

  /** Only the entries that look like leftovers enter a transaction, which must read their values again. */
  async #deleteLeftovers(index: MaintainedIndex): Promise<void> {
    const set = this.#set
    const wait = this.#wait
    const counts = (entry: KeyValue, listed: KeyValue | undefined) =>
      set.counts(index, toLatin1(entry.key).slice(index.base.length), listedName(entry), listed?.value)
    async function* suspects() {
      const values = new ListedValues(set, index)
      for await (const entries of chunksOf(set.kv.scan({ ...wait, prefix: fromLatin1(index.base) }), keysPerStep)) {
        const listed = await values.fetch(entries, (name) => set.kv.get(fromLatin1(name), wait))
        for (const [at, entry] of entries.entries()) if (!counts(entry, listed[at])) yield entry.key
      }
    }
    const chunkKeys = index.isMulti ? keysPerDelete : keysPerStep
    await this.#visit(suspects(), chunkKeys, (tx, keys) => deleteLeftovers(tx, keys, counts))
  }

  async #addMissing(tx: BufferedTransaction, keys: readonly Uint8Array[]): Promise<void> {
    const set = this.#set
    const values = (await tx.getMany(keys)).filter((entry) => entry !== undefined)
    const entries = this.#indexes.flatMap((index) =>
      values.flatMap(({ key, value }) => {
        const name = toLatin1(key)
        if (!this.#isRepair && isEnforced(index) && set.isCounter(index, name, value)) return []
        return entriesFor(tx, set, index, name, set.positionsToStore(index, name, value))
      }),
    )
    const areRight = await Promise.all(entries.map((entry) => this.#isRight(tx, entry)))
    // The value may have a lease, which only its holder can use, so these entries are permanent.
    for (const [at, entry] of entries.entries()) if (!areRight[at]) await addEntry(tx, set, entry, noOptions)
  }

  /** Whether an entry exists and outlives its value. A change of either expiry is a write, and so a conflict. */
  async #isRight(tx: BufferedTransaction, entry: IndexEntry): Promise<boolean> {
    if ((await readListedName(tx, entry)) !== entry.name) return false
    if (!this.#mayHaveLeftovers(entry.index)) return true
    const ttlOf = async (key: Uint8Array) => (await this.#set.kv.ttlMs(key, this.#wait)) ?? 0
    const ttlMs = await ttlOf(keyOfEntry(entry))
    return ttlMs === Number.POSITIVE_INFINITY || ttlMs > (await ttlOf(fromLatin1(entry.name))) + ttlMarginMs / 2
  }

  #mayHaveLeftovers({ resetId, isProvisional }: IndexRecord): boolean {
    return this.#isRepair || resetId !== undefined || isProvisional === true
  }
}
