/**
 * IndexedWrites implements the store's write calls for a view with indexes. Each call, or each batch of `clear`, is one
 * transaction, which also updates the indexes.
 *
 * Invariants:
 * 1. Each call has the options, conditions, results and errors of the store's call of the same name.
 * 2. The view's keys share a shard and are written before any entry, so the transaction's revision is theirs.
 * 3. The puts, deletes, increments and batches of one key take effect in the order of their calls, as the store's do.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { checkOptions, noOptions } from '../../base/options/options.js'
import { copy, copyBytes, leastBytesOf } from '../../kv/calls/copies.js'
import { expiryOf, expirySourceOf, incrementBy, keyName, leasesOf, listOf } from '../../kv/calls/kv-arguments.js'
import {
  type Change,
  changeOfMany,
  changeOfOne,
  type Entries,
  entriesAfter,
  splitExpiry,
  waitOf,
  withCopiedFence,
} from '../../kv/calls/kv-conveniences.js'
import { StoreArguments } from '../../kv/calls/store-arguments.js'
import { checkDistinct } from '../../kv/calls/store-calls.js'
import { checkTouchOptions, dependsOnKey } from '../../kv/calls/update-rules.js'
import { conditionError } from '../../kv/calls/write-errors.js'
import type { ClearOptions, ExtendedKV } from '../../kv/extended-kv.js'
import type {
  BatchOperation,
  BatchResult,
  DeleteResult,
  FenceOptions,
  KeyLike,
  KeyValue,
  LifetimeOptions,
  ManyUpdater,
  PutOperation,
  PutOptions,
  UpdateOptions,
  Updater,
  ValueLike,
  ValueSource,
  WaitOptions,
  WriteOptions,
  WriteResult,
} from '../../kv/kv.js'
import { kvShapes } from '../../kv/option-shapes.js'
import { type OrderedWrite, WriteOrder } from '../../kv/order/write-order.js'
import type { Transaction } from '../../kv/transaction.js'
import { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { writeChanges } from '../../kv/transactions/run-update.js'
import { tagOf } from '../../protocol/keys/sharding.js'
import { maxLimits } from '../../protocol/limits.js'
import { chunksOf, forEachChunk, keysPerDelete, runStep } from '../chunks.js'
import { sequenceKeyOf } from './index-layout.js'
import { prefetchEntries, track } from './index-maintenance.js'
import { prepareFirstWrite } from './index-preparation.js'
import type { IndexSet } from './index-set.js'

export type ViewWrites = Pick<
  ExtendedKV,
  'put' | 'delete' | 'increment' | 'batch' | 'getOrPut' | 'update' | 'updateMany' | 'touch' | 'clear'
>

type ChangeOptions = FenceOptions & LifetimeOptions
/** It must await `check`, which tests the fence and the conditions, if it writes. */
type Body<Result> = (attempt: BufferedTransaction, current: Entries, check: () => Promise<void>) => Promise<Result>

interface WriteTraits {
  /** Makes the writes that depend on no read, so that their entries are fetched together with the keys. */
  readonly writeAhead?: (attempt: BufferedTransaction) => void
  /** False if the call only deletes, and so has no reason to build the indexes of an empty view. */
  readonly mayPut?: boolean
}

type Committed<Result> = readonly [Result, BufferedTransaction]

const bytesPerDeletedKey = 4096
const overtaken = new Error('Another write of the key comes first')

export class IndexedWrites implements ViewWrites {
  readonly #kv: ExtendedKV
  readonly #set: IndexSet
  #storeArguments: StoreArguments | undefined

  constructor(set: IndexSet) {
    this.#kv = set.kv
    this.#set = set
  }

  /** It assumes a single shard. It is created late, because the views that a job declares have no store. */
  get #arguments(): StoreArguments {
    this.#storeArguments ??= new StoreArguments(this.#kv.context, { shards: 1 })
    return this.#storeArguments
  }

  async put(key: KeyLike, value: ValueLike, rawOptions: PutOptions = noOptions): Promise<WriteResult> {
    const options = { ...checkOptions(kvShapes.put, rawOptions) }
    const [expiry] = splitExpiry(options)
    const content = copy(value)
    const finish: Body<{ version: number }> = async (_attempt, [current], check) => {
      await check()
      return { version: nextVersion(current) }
    }
    const write = (attempt: BufferedTransaction) => {
      if (dependsOnKey(options)) attempt.markShown(keyName(key, attempt.limits))
      attempt.put(key, content, expiry)
    }
    return this.#run([key], options, finish, { writeAhead: write, heldBytes: leastBytesOf(content) })
  }

  async delete(key: KeyLike, rawOptions: WriteOptions = noOptions): Promise<DeleteResult> {
    const finish: Body<{ deleted: boolean }> = async (attempt, [current], check) => {
      attempt.delete(key)
      await check()
      return { deleted: current !== undefined }
    }
    return this.#run([key], checkOptions(kvShapes.write, rawOptions), finish, { mayPut: false })
  }

  async increment(
    key: KeyLike,
    by: number | bigint = 1,
    rawOptions: WriteOptions & LifetimeOptions = noOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const options = { ...checkOptions(kvShapes.increment, rawOptions) }
    const [expiry] = splitExpiry(options)
    const amount = incrementBy(by)
    return this.#run([key], options, async (attempt, [current], check) => {
      await check()
      return { version: nextVersion(current), ...(await attempt.increment(key, amount, expiry)) }
    })
  }

  async batch(operations: readonly BatchOperation[], rawOptions: ChangeOptions = noOptions): Promise<BatchResult> {
    const [expiry, options] = splitExpiry(checkOptions(kvShapes.change, rawOptions))
    const checked = this.#arguments.batch(operations, expiry)
    if (checked === null) return { revision: 0 }
    const [steps] = checked.transaction.branches
    const expiries = (operations as PutOperation[]).map((operation) => ({
      ...splitExpiry(expirySourceOf(operation, expiry))[0],
      keepExpiry: operation.keepExpiry,
    }))
    const keys = steps.map(({ key }) => key)
    const finish: Body<object> = (_attempt, _current, check) => check().then(() => ({}))
    const write = (attempt: BufferedTransaction) => {
      for (const [at, { key, value }] of steps.entries()) {
        if (value === null) attempt.delete(key)
        else attempt.put(key, value, expiries[at])
      }
    }
    const bytes = steps.reduce((sum, { key, value }) => sum + key.length + leastBytesOf(value), 0)
    return this.#run(keys, options, finish, {
      writeAhead: write,
      heldBytes: bytes,
      mayPut: steps.some(({ value }) => value !== null),
    })
  }

  async getOrPut(
    key: KeyLike,
    value: ValueSource,
    rawOptions: ChangeOptions = noOptions,
  ): Promise<KeyValue & { readonly created: boolean }> {
    const options = checkOptions(kvShapes.change, rawOptions)
    let content: ValueLike | Promise<ValueLike> | undefined = typeof value === 'function' ? undefined : copy(value)
    let created = false
    const create: ManyUpdater = async ([current]) => {
      created = current === undefined
      if (!created) return [undefined]
      content ??= Promise.resolve((value as () => ValueLike | Promise<ValueLike>)()).then(copy)
      return [await content]
    }
    const [entry] = await this.#counted(leastBytesOf(content), () =>
      this.#change([key], options, changeOfMany(create), { onlyIfAbsent: true }),
    )
    return { ...entry!, created }
  }

  async update(key: KeyLike, updater: Updater, options?: UpdateOptions): Promise<KeyValue | undefined> {
    return (await this.#change([key], checkOptions(kvShapes.update, options), changeOfOne(updater)))[0]
  }

  async updateMany(keys: readonly KeyLike[], change: ManyUpdater, options?: UpdateOptions): Promise<Entries> {
    // The store reports an empty list.
    if (listOf(keys, 'keys').length === 0) return this.#kv.updateMany(keys, change, options)
    checkDistinct(keys)
    return this.#change(keys, checkOptions(kvShapes.update, options), changeOfMany(change), { fencesReads: true })
  }

  async touch(key: KeyLike, options: ChangeOptions = noOptions): Promise<boolean> {
    return (await this.update(key, (current) => current?.value, checkTouchOptions(options))) !== undefined
  }

  /** The view has checked the options. */
  async clear({ fence, ...range }: ClearOptions): Promise<number> {
    const options = withCopiedFence({ ...waitOf(range), ...(fence && { fence }) })
    // A step reads the values, so their size limits it too.
    const weightOf = ({ value }: KeyValue) => 1 + value.length / bytesPerDeletedKey
    let deleted = 0
    await forEachChunk(chunksOf(this.#kv.scan(range), keysPerDelete, weightOf), async (chunk) => {
      const keys = chunk.map(({ key }) => key)
      const counts = await runStep(this.#kv, keys, options, (attempt, part) => this.#deleteAll(attempt, part))
      for (const count of counts) deleted += count
    })
    return deleted
  }

  /** Resolves to the number of keys that still existed. */
  async #deleteAll(attempt: BufferedTransaction, keys: readonly Uint8Array[]): Promise<number> {
    const names = keys.map((key) => track(attempt, this.#set, key))
    for (const key of keys) attempt.delete(key)
    const stored = await Promise.all(names.map(async (name) => attempt.stored(name)))
    return stored.filter((entry) => entry !== undefined).length
  }

  /** The store's `updateMany` tests the fence already when it reads, and its other calls only if they write. */
  async #change(
    keys: readonly KeyLike[],
    given: UpdateOptions,
    change: Change,
    { fencesReads = false, onlyIfAbsent = false } = {},
  ): Promise<Entries> {
    const options = { ...given }
    const order = WriteOrder.of(this.#kv)
    let mustYield = true
    const { names, next, prepare, run } = this.#plan(keys, options, async (attempt, current, check) => {
      if (fencesReads) await check()
      const values = await change(current)
      writeChanges(attempt, keys, values, options)
      if (values.every((value) => value === undefined)) return { current, values }
      // The store would have sent the pending writes already, so this call would lose against them, and read again.
      if (mustYield && order.hasPendingWrites(names)) throw overtaken
      await check()
      return { current, values }
    })
    await prepare?.()
    // A transaction would run again after a later `delete`, and bring the key back.
    const found = onlyIfAbsent ? await this.#kv.get(keys[0]!, next()) : undefined
    if (found !== undefined) return [found]
    const [{ current, values }, { revision }] = await this.#kv.transaction(run, next()).catch(async (error) => {
      if (error !== overtaken) throw error
      mustYield = false
      await order.awaitPendingWrites(names, next)
      return this.#kv.transaction(run, next())
    })
    return entriesAfter(keys, current, values, (at) => ({ version: nextVersion(current[at]), revision }))
  }

  /** A call that is too large by itself is left for its transaction to refuse, with an error that says so. */
  #counted<Result>(heldBytes: number, call: () => Promise<Result>): Promise<Result> {
    return this.#kv.context.work.limits.writes.during(1, Math.min(heldBytes, maxLimits.maxBatchBytes), call)
  }

  /** Runs a call that the store would send at once, and adds the revision to its result. */
  async #run<Result extends object>(
    keys: readonly KeyLike[],
    options: PutOptions,
    body: Body<Result>,
    { heldBytes = 0, ...traits }: WriteTraits & { readonly heldBytes?: number } = {},
  ): Promise<Result & { readonly revision: number }> {
    const [result, { revision }] = await this.#counted(heldBytes, () =>
      WriteOrder.of(this.#kv).write(this.#plan(keys, options, body, traits)),
    )
    return { ...result, revision }
  }

  /** Returns the transaction of a call whose options have been checked. */
  #plan<Result>(
    keys: readonly KeyLike[],
    options: PutOptions,
    body: Body<Result>,
    { writeAhead, mayPut = true }: WriteTraits = {},
  ): OrderedWrite<Committed<Result>> {
    const { ifVersion, ifRevision } = options
    this.#arguments.checkConditions(options)
    expiryOf(options)
    leasesOf([options], this.#kv.context)
    const fence = this.#arguments.fence(options, 0)
    const names = keys.map((key) => toLatin1(copyBytes(key, 'a key')))
    const next = WriteOrder.of(this.#kv).stepOptions(options)
    const inOneShard = fence === undefined ? keys : [...keys, fence.key]
    const prepare = inOneShard.length === 1 ? undefined : () => this.#checkOneShard(inOneShard, next)
    const run = async (tx: Transaction) => {
      const attempt = BufferedTransaction.of(tx, this.#kv)
      if (mayPut) await prepareFirstWrite(this.#set)
      for (const key of keys) track(attempt, this.#set, key)
      writeAhead?.(attempt)
      const [current] = await this.#fetch(attempt, keys, names, writeAhead !== undefined)
      const entry = current[0] ?? { version: 0, revision: 0 }
      const check = async () => {
        if (fence !== undefined) await attempt.checkFence(fence)
        if (!meetsConditions(entry, ifVersion, ifRevision)) throw conditionError(fromLatin1(names[0]!), options, entry)
      }
      return [await body(attempt, current, check), attempt] as const
    }
    return { names, sequenceKeyOf: (id) => sequenceKeyOf(this.#set.root, id), next, prepare, run }
  }

  /** Reads the stored entries of a call's keys. What the indexes will need is fetched in the same round trip. */
  #fetch(
    attempt: BufferedTransaction,
    keys: readonly KeyLike[],
    names: readonly string[],
    areWritten: boolean,
  ): Promise<[Entries, ...unknown[]]> {
    const set = this.#set
    if (!areWritten) return Promise.all([attempt.getMany(keys), attempt.peek(set.root)])
    // `getMany` would return the attempt's own writes.
    const stored = Promise.all(names.map(async (name) => attempt.stored(name)))
    const writes = names.map((name) => attempt.written(name)!)
    return Promise.all([stored, attempt.peek(set.root), prefetchEntries(attempt, set, writes)])
  }

  /** Keys with different tags may still share a shard. Only the store knows, and it refuses before it sends anything. */
  async #checkOneShard(keys: readonly KeyLike[], next: () => WaitOptions): Promise<void> {
    const byTag = new Map(keys.map((key) => copyBytes(key, 'a key')).map((key) => [toLatin1(tagOf(key) ?? key), key]))
    if (byTag.size > 1) await this.#kv.txn({ if: [...byTag.values()].map((key) => ({ key, absent: true })) }, next())
  }
}

/** It reads the revision only for a condition, because that keeps the call from sharing a commit. */
function meetsConditions(entry: WriteResult, ifVersion: number | undefined, ifRevision: number | undefined): boolean {
  return (ifVersion == null || ifVersion === entry.version) && (ifRevision == null || ifRevision === entry.revision)
}

function nextVersion(entry: KeyValue | undefined): number {
  return (entry?.version ?? 0) + 1
}
