/**
 * Builds, verifies and repairs indexes while writes go on. A call can be interrupted and repeated, and several
 * processes can make it at once.
 *
 * Invariants:
 * 1. An index is in the catalog, and its view is guarded, before its build lists the keys. Every key is therefore indexed
 *    by the build or by its writer.
 * 2. A build writes an entry only in a transaction that has read the current value, and the catalog with the index.
 * 3. A build refuses writers only through its progress keys, which expire. It makes indexes ready only as it ends.
 * 4. A function agrees with an index only after it has been applied to every value. A missing entry shows that two
 *    functions differ. The one that has found it is refused, unless a repair refuses the others instead.
 * 5. Only one function builds or repairs an index at a time, because each would delete the other's entries as leftovers.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { QuorateError, RefusedError, UniqueIndexError } from '../../base/errors.js'
import { pollUntil } from '../../base/retry.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { permanent } from '../../kv/calls/update-rules.js'
import type { KeyValue, WaitOptions } from '../../kv/kv.js'
import { getEach } from '../../kv/partitions.js'
import type { Transaction } from '../../kv/transaction.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { chunksOf, keysPerDelete, runStep, type Step } from '../chunks.js'
import type { BuildIndexesOptions } from '../types.js'
import { digestOf } from '../user-functions.js'
import {
  type Catalog,
  currentRecords,
  emptyCatalog,
  type IndexRecord,
  isLive,
  isSameRecord,
  type Verdict,
  withFailure,
  withFields,
  withRecords,
} from './catalog.js'
import { guardView, liftGuard, needsGuard } from './guards.js'
import { addEntry, entriesFor, type IndexEntry, keyOfEntry, readListedName } from './index-entries.js'
import { listedName, progressKeyOf, ttlMarginMs } from './index-layout.js'
import type { IndexSet, MaintainedIndex } from './index-set.js'
import { ListedValues } from './listed-values.js'
import { type CatalogChange, changeCatalog, deleteLeftovers, deleteProgress, dropIndexes } from './stored-indexes.js'

/** Writers of these keys may have to wait for the step, so it is kept short. */
const keysPerStep = 64
/** A build that has reported no progress for this long counts as abandoned. */
const progressTtlMs = 10_000
const progressIntervalMs = 1000
const successorPollMs = 100
/** The caller's signal or timeout may be the failure, so recording it has its own limit. */
const failureOptions = { timeoutMs: 2000 }
/** A build starts again if another process has marked an index as failed, which says nothing about this process. */
const maxRuns = 3
/** A function that has been forgotten costs one more scan. */
const maxFunctions = 16

export async function buildIndexes(set: IndexSet, { repair = false, ...wait }: BuildIndexesOptions): Promise<void> {
  for (let runs = 1; ; runs++) {
    const build = new IndexBuild(set, repair, wait)
    try {
      return await build.run()
    } catch (cause) {
      if (await build.awaitSuccessor()) continue
      if (cause instanceof FunctionChange) await build.recordChange(cause.index)
      if (cause instanceof FunctionChange ? repair : build.hasFailedElsewhere && runs < maxRuns) continue
      const error = cause instanceof FunctionChange ? cause.refusal : cause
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
  /** The indexes to build, repair or verify, as they were at the start. */
  #indexes: readonly MaintainedIndex[] = []
  /** The index whose build or repair another function has taken over. */
  #lostIndex: MaintainedIndex | undefined
  /** Whether a value could not be compared with the entries that another function has written for it. */
  #hasSkipped = false
  readonly #runtime: Runtime
  #visitedKeys = 0
  #cancelReport: Cancel | null = null
  #reports = Promise.resolve()

  constructor(set: IndexSet, isRepair: boolean, wait: WaitOptions) {
    this.#set = set
    this.#isRepair = isRepair
    this.#wait = wait
    this.#runtime = set.kv.context.runtime
  }

  async run(): Promise<void> {
    const { kv, root } = this.#set
    const catalog = await this.#changeCatalog((catalog) => this.#reportProgress(this.#register(catalog)))
    this.#reportLater()
    try {
      if (needsGuard(catalog)) await this.#unlessReadOnly(guardView(kv, root, this.#wait))
      if (this.#indexes.length > 0) await this.#build()
    } finally {
      this.#cancelReport!()
    }
  }

  /** It has a timer, because a step may wait for longer than a progress key lasts. The steps report any failure. */
  #reportLater(): void {
    this.#cancelReport = this.#runtime.schedule(progressIntervalMs, () => {
      const wait = { timeoutMs: progressTtlMs }
      const report = () => this.#changeCatalog((catalog) => this.#reportProgress(catalog, wait), wait)
      this.#reports = Promise.allSettled([this.#reports, report()]).then(() => {})
      this.#reportLater()
    })
  }

  async #build(): Promise<void> {
    const { kv, format } = this.#set
    const begin = (own?: Verdict) => (own === 'differs' ? own : 'checking')
    await this.#unlessReadOnly(this.#changeCatalog((catalog) => withVerdicts(catalog, this.#indexes, begin)))
    const allKeys = kv.keys({ ...this.#wait, prefix: format.prefix })
    await this.#visit(allKeys, keysPerStep, (tx, keys) => this.#addMissing(tx, keys))
    for (const index of this.#indexes) if (this.#mayHaveLeftovers(index)) await this.#deleteLeftovers(index)
    await this.#unlessReadOnly(this.#markReady().then((catalog) => this.#dropReplaced(catalog)))
  }

  /** A read-only client may verify its functions, although it cannot record that. */
  async #unlessReadOnly(work: Promise<unknown>): Promise<void> {
    await work.catch((error: unknown) => {
      const isOnlyVerifying = !this.#isRepair && this.#indexes.every(({ state }) => state === 'ready')
      if (!(isOnlyVerifying && error instanceof RefusedError && error.code === 'NOT_ALLOWED')) throw error
    })
  }

  async #markReady(): Promise<Catalog> {
    const catalog = await this.#changeCatalog((catalog) => {
      // Another release may have built an index meanwhile. If each lacked one of the other, neither could write.
      if (this.#checkedRecords(catalog).some(({ state }) => state === 'building')) this.#refuseUndeclared(catalog)
      const ready = withFields(catalog, this.#indexes, { state: 'ready', isProvisional: undefined })
      const isCertain = (own?: Verdict) => !this.#hasSkipped && (own === 'checking' || own === 'agrees')
      return withVerdicts(ready, this.#indexes, (own) => (isCertain(own) ? 'agrees' : 'due'))
    })
    // A report that is in flight could otherwise write a progress key after its deletion.
    this.#cancelReport!()
    await this.#reports
    const built = this.#indexes.filter(({ state }) => state === 'building')
    await deleteProgress(this.#set.kv, this.#set.root, built, this.#wait)
    return catalog
  }

  /** Waits for the end of a build that has taken over from this one. Resolves to whether there was one. */
  async awaitSuccessor(): Promise<boolean> {
    if (this.#lostIndex?.state !== 'building') return false
    const key = progressKeyOf(this.#set.root, this.#lostIndex)
    const hasEnded = async () => (await this.#set.kv.get(key, this.#wait)) === undefined
    await pollUntil({ runtime: this.#runtime, delayMs: successorPollMs, signal: this.#wait.signal }, hasEnded)
    return true
  }

  /** Refuses this view's function for an index, or all others if this one has agreed with it. */
  recordChange(index: MaintainedIndex): Promise<void> {
    const change = (catalog: Catalog) =>
      verdictOf(index) === 'agrees'
        ? withVerdicts(
            catalog,
            [index],
            () => 'due',
            () => 'differs',
          )
        : withVerdicts(catalog, [index], () => 'differs')
    return this.#unlessReadOnly(this.#changeCatalog(change))
  }

  /** Deletes what is left of earlier indexes with the same names. */
  async #dropReplaced({ indexes }: Catalog): Promise<void> {
    const isReplaced = ({ name, id }: IndexRecord) => this.#indexes.some((each) => each.name === name && each.id > id)
    if (indexes.some(isReplaced)) await dropIndexes(this.#set.kv, this.#set.root, isReplaced, this.#wait)
  }

  /**
   * Lets the writers that lack the unfinished indexes write again. If this fails too, the progress keys expire. An index
   * that turns out to have a duplicate is unfinished too.
   */
  async recordFailure(error: unknown): Promise<void> {
    const { kv, root } = this.#set
    const violated = error instanceof UniqueIndexError ? error.index : undefined
    const unfinished = this.#indexes.filter(({ state, name }) => state === 'building' || name === violated)
    if (unfinished.length === 0) return
    const failure = error instanceof QuorateError ? `its build failed with ${error.code}` : 'its build was aborted'
    const isOwn = (record: IndexRecord) =>
      unfinished.some(
        (index) =>
          isSameRecord(index, record) &&
          index.resetId === record.resetId &&
          index.state === record.state &&
          index.builder === record.builder,
      )
    let failed: IndexRecord[] = []
    await this.#changeCatalog((catalog) => {
      failed = catalog.indexes.filter(isOwn)
      return withFailure(catalog, failed, failure)
    }, failureOptions)
      .then(() => deleteProgress(kv, root, failed, failureOptions))
      .then(() => liftGuard(kv, root, failureOptions))
      .catch(() => {})
  }

  #changeCatalog(change: CatalogChange, wait = this.#wait): Promise<Catalog> {
    return changeCatalog(this.#set.kv, this.#set.root, wait, change)
  }

  /** Revives the declared indexes that have failed, adds those that the catalog lacks, and begins a repair. */
  #register(catalog: Catalog): Catalog {
    const set = this.#set
    const existing = set.indexesIn(catalog)
    const missing = set.declared.filter(({ name }) => !existing.some((index) => index.name === name))
    this.#refuseUndeclared(catalog, missing)
    const refused = existing.filter(({ isRefused }) => isRefused)
    const contested = refused.find(({ state }) => state === 'building')
    if (contested !== undefined && !this.#isRepair) throw set.changedError(contested)
    const rebuilt = [...existing.filter((index) => !isLive(index)), ...(this.#isRepair ? refused : [])]
    let next = withRecords(withRebuilt(catalog, rebuilt), missing, { state: 'building' }, this.#runtime)
    // A recovery may have lost the guard.
    if (this.#isRepair) next = withFields(next, existing, { isGuarded: undefined })
    const isVerified = (index: MaintainedIndex) => index.state === 'ready' && verdictOf(index) === 'agrees'
    for (const index of set.indexesIn(next))
      if (this.#isRepair || index.state === 'building')
        next = withFields(next, [index], { builder: digestOf(index.indexKeyOf) })
    this.#indexes = set.indexesIn(next).filter((index) => this.#isRepair || !isVerified(index))
    return next
  }

  /** Throws if the view lacks an index that is built, or whose name one of the `missing` indexes needs. */
  #refuseUndeclared({ indexes }: Catalog, missing: readonly { readonly name: string }[] = []): void {
    const set = this.#set
    for (const record of indexes.filter((each) => isLive(each) && !set.declarationOf(each)))
      if (record.state === 'ready' || missing.some(({ name }) => name === record.name)) throw set.mismatchError(record)
  }

  /** It precedes the storing of a new index, so that no writer finds that index without a running build. */
  async #reportProgress(catalog: Catalog, wait = this.#wait): Promise<Catalog> {
    const { kv, root } = this.#set
    const building = this.#checkedRecords(catalog).filter(({ state }) => state === 'building')
    const options = { ...wait, ttlMs: progressTtlMs }
    await Promise.all(building.map((record) => kv.put(progressKeyOf(root, record), `${this.#visitedKeys}`, options)))
    return catalog
  }

  /** Returns the current records of the build's indexes. Throws if a value may have been written without its entry. */
  #checkedRecords(catalog: Catalog): IndexRecord[] {
    return this.#indexes.map((index) => {
      const record = currentRecords(catalog).find((each) => isSameRecord(each, index))
      if (record === undefined) throw this.#set.notReadyError(index, 'was dropped while it was being built')
      if (record.builder !== index.builder && (this.#isRepair || index.state === 'building')) {
        this.#lostIndex = index
        throw this.#set.notReadyError(index, 'is being repaired with another function: call `buildIndexes()` again')
      }
      if (record.resetId === index.resetId) return record
      this.hasFailedElsewhere = record.failures !== index.failures
      const event = this.hasFailedElsewhere
        ? 'was marked as failed by another process'
        : 'was reset by an import or a restore'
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
        const { values: listed } = await values.fetch(entries, (keys) => getEach(set.kv, keys, wait))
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
        // Another release may have indexed a value that this one cannot read.
        const mayBeForeign = index.state === 'ready' && !this.#isRepair
        if (mayBeForeign && set.knownPositionsOf(index, name, value) === undefined) {
          this.#hasSkipped ||= hasOtherFunction(index)
          return []
        }
        return entriesFor(tx, set, index, name, set.positionsToStore(index, name, value))
      }),
    )
    const listed = await Promise.all(entries.map((entry) => readListedName(tx, entry)))
    const change = entries.find(({ index, name }, at) => listed[at] !== name && hasOtherFunction(index))
    if (change !== undefined) throw new FunctionChange(set, change)
    const areRight = await Promise.all(
      entries.map(async (entry, at) => listed[at] === entry.name && this.#outlivesValue(entry)),
    )
    // The value may have a lease, which only its holder can use, so these entries are permanent.
    for (const [at, entry] of entries.entries()) if (!areRight[at]) await addEntry(tx, set, entry, permanent)
  }

  /** A change of either expiry is a write, and so a conflict. */
  async #outlivesValue(entry: IndexEntry): Promise<boolean> {
    if (!this.#mayHaveLeftovers(entry.index)) return true
    const ttlOf = async (key: Uint8Array) => (await this.#set.kv.ttlMs(key, this.#wait)) ?? 0
    const ttlMs = await ttlOf(keyOfEntry(entry))
    return ttlMs === Number.POSITIVE_INFINITY || ttlMs > (await ttlOf(fromLatin1(entry.name))) + ttlMarginMs / 2
  }

  #mayHaveLeftovers({ resetId, state }: IndexRecord): boolean {
    return this.#isRepair || (state !== 'ready' && resetId !== undefined)
  }
}

/** Ends a run that has missed an entry, which another function may have put elsewhere. */
class FunctionChange extends Error {
  readonly index: MaintainedIndex
  readonly refusal: RefusedError

  constructor(set: IndexSet, { index, name }: IndexEntry) {
    super()
    this.index = index
    this.refusal = set.changedError(index, `, for example for the key ${set.format.describeKey(fromLatin1(name))}`)
  }
}

const verdictOf = (index: MaintainedIndex): Verdict | undefined => index.functions?.[digestOf(index.indexKeyOf)]

/** Whether another function may have written a built index. One of 0.4.0 names none, so the first is taken as its own. */
function hasOtherFunction(index: MaintainedIndex): boolean {
  const own = digestOf(index.indexKeyOf)
  const isOther = ([digest, verdict]: [string, Verdict]) => digest !== own && verdict !== 'differs'
  return index.state === 'ready' && Object.entries(index.functions ?? {}).some(isOther)
}

/** Records a verdict on this view's functions. `change` gets each other function's verdict, and this one's earlier one. */
function withVerdicts(
  catalog: Catalog,
  indexes: readonly MaintainedIndex[],
  verdictFor: (own: Verdict | undefined) => Verdict,
  change: (other: Verdict, own: Verdict | undefined) => Verdict = (other) => other,
): Catalog {
  const judge = (record: IndexRecord): IndexRecord => {
    const index = indexes.find((each) => isSameRecord(each, record))
    if (index === undefined) return record
    const { [digestOf(index.indexKeyOf)]: own, ...others } = record.functions ?? {}
    const kept = Object.entries(others).slice(1 - maxFunctions)
    const functions = Object.fromEntries(kept.map(([digest, other]) => [digest, change(other, own)]))
    return { ...record, functions: { ...functions, [digestOf(index.indexKeyOf)]: verdictFor(own) } }
  }
  return { ...catalog, indexes: catalog.indexes.map(judge) }
}

/** Begins the builds of indexes that have failed, or that were built with another function. */
function withRebuilt(catalog: Catalog, indexes: readonly MaintainedIndex[]): Catalog {
  const failed = withFailure(catalog, indexes.filter(isLive), 'its function has changed')
  const building = withFields(failed, indexes, { state: 'building', failure: undefined, isGuarded: undefined })
  return withVerdicts(
    building,
    indexes,
    () => 'due',
    (other, own) => (own === 'differs' || other === 'differs' ? 'differs' : 'due'),
  )
}
