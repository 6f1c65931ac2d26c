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
import { InvalidArgumentError } from '../../base/errors.js'
import { checkOptions, noOptions, optionTable } from '../../base/options/options.js'
import { copy, copyBytes } from '../calls/copies.js'
import { expiryOf, expirySourceOf, incrementBy, listOf } from '../calls/kv-arguments.js'
import { entryOf, withCopiedFence } from '../calls/kv-conveniences.js'
import { StoreArguments } from '../calls/store-arguments.js'
import { checkDistinct } from '../calls/store-calls.js'
import { conditionError } from '../calls/write-errors.js'
import type { ClearOptions, ExtendedKV, ManyUpdater } from '../extended-kv.js'
import type {
  BatchOperation,
  BatchResult,
  DeleteResult,
  FenceOptions,
  KeyLike,
  KeyValue,
  LifetimeOptions,
  PutOperation,
  PutOptions,
  Updater,
  ValueLike,
  ValueSource,
  WaitOptions,
  WriteOptions,
  WriteResult,
} from '../kv.js'
import { tagOf } from '../sharding.js'
import type { Transaction } from '../transaction.js'
import { BufferedTransaction } from '../transactions/buffered-transaction.js'
import { chunksOf, forEachChunk, keysPerDelete, runStep } from './chunks.js'
import { prepareCatalog } from './first-write.js'
import { prefetchEntries, track } from './index-maintenance.js'
import type { IndexSet } from './index-set.js'
import { type OrderedWrite, WriteOrder } from './write-order.js'

export type ViewWrites = Pick<
  ExtendedKV,
  'put' | 'delete' | 'increment' | 'batch' | 'getOrPut' | 'update' | 'updateMany' | 'touch' | 'clear'
>

type Entries = (KeyValue | undefined)[]
type ChangeOptions = FenceOptions & LifetimeOptions
/** It must await `check`, which tests the fence and the conditions, if it writes. */
type Body<Result> = (attempt: BufferedTransaction, current: Entries, check: () => Promise<void>) => Promise<Result>

type Committed<Result> = readonly [Result, BufferedTransaction]

const bytesPerDeletedKey = 4096
const overtaken = new Error('Another write of the key comes first')

export class IndexedWrites implements ViewWrites {
  readonly #kv: ExtendedKV
  readonly #set: IndexSet
  /** With a single shard and no limits, it validates only the form of the arguments. */
  readonly #arguments: StoreArguments

  constructor(set: IndexSet) {
    this.#kv = set.kv
    this.#set = set
    this.#arguments = new StoreArguments(set.kv, noLimits, { shards: 1 })
  }

  async put(key: KeyLike, value: ValueLike, rawOptions: PutOptions = noOptions): Promise<WriteResult> {
    const options = { ...checkOptions(optionTable.put, rawOptions, key) }
    const { ttlMs, lease } = options
    const content = copy(value)
    const finish: Body<{ version: number }> = async (_attempt, [current], check) => {
      await check()
      return { version: nextVersion(current) }
    }
    return this.#run([key], options, finish, (attempt) => attempt.put(key, content, { ttlMs, lease }))
  }

  async delete(key: KeyLike, rawOptions: WriteOptions = noOptions): Promise<DeleteResult> {
    return this.#run([key], checkOptions(optionTable.write, rawOptions, key), async (attempt, [current], check) => {
      attempt.delete(key)
      await check()
      return { deleted: current !== undefined }
    })
  }

  async increment(
    key: KeyLike,
    by: number | bigint = 1,
    rawOptions: PutOptions = noOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const { ttlMs, lease, ...options } = checkOptions(optionTable.increment, rawOptions, key)
    const amount = incrementBy(by)
    return this.#run([key], { ...options, ttlMs, lease }, async (attempt, [current], check) => {
      await check()
      return { version: nextVersion(current), ...(await attempt.increment(key, amount, { ttlMs, lease })) }
    })
  }

  async batch(operations: readonly BatchOperation[], rawOptions: ChangeOptions = noOptions): Promise<BatchResult> {
    const { ttlMs, lease, ...options } = checkOptions(optionTable.transaction, rawOptions, operations)
    const checked = this.#arguments.batch(operations, { ttlMs, lease })
    if (checked === null) return { revision: 0 }
    const [steps] = checked.transaction.branches
    const expiries = operations
      .map((operation) => expirySourceOf(operation as PutOperation, { ttlMs, lease }))
      .map((source) => ({ ttlMs: source.ttlMs, lease: source.lease }))
    const keys = steps.map(({ key }) => key)
    const finish: Body<object> = (_attempt, _current, check) => check().then(() => ({}))
    return this.#run(keys, options, finish, (attempt) => {
      for (const [at, { key, value }] of steps.entries()) {
        if (value === null) attempt.delete(key)
        else attempt.put(key, value, expiries[at])
      }
    })
  }

  async getOrPut(
    key: KeyLike,
    value: ValueSource,
    rawOptions: ChangeOptions = noOptions,
  ): Promise<KeyValue & { readonly created: boolean }> {
    const options = checkOptions(optionTable.getOrPut, rawOptions, key)
    let content: ValueLike | Promise<ValueLike> | undefined = typeof value === 'function' ? undefined : copy(value)
    let created = false
    const create: ManyUpdater = async ([current]) => {
      created = current === undefined
      if (!created) return [undefined]
      content ??= Promise.resolve((value as () => ValueLike | Promise<ValueLike>)()).then(copy)
      return [await content]
    }
    const [entry] = await this.#change([key], options, create, { onlyIfAbsent: true })
    return { ...entry!, created }
  }

  async update(key: KeyLike, change: Updater, rawOptions: ChangeOptions = noOptions): Promise<KeyValue | undefined> {
    const [entry] = await this.#change([key], checkOptions(optionTable.change, rawOptions, key), async ([current]) => {
      const value = await change(current)
      return [value === null && current === undefined ? undefined : value]
    })
    return entry
  }

  async updateMany(
    keys: readonly KeyLike[],
    change: ManyUpdater,
    options: ChangeOptions = noOptions,
  ): Promise<Entries> {
    // The store reports an empty list.
    if (listOf(keys, 'keys').length === 0) return this.#kv.updateMany(keys, change, options)
    checkDistinct(keys)
    return this.#change(keys, checkOptions(optionTable.change, options, keys), change, { fencesReads: true })
  }

  async touch(key: KeyLike, options: ChangeOptions = noOptions): Promise<boolean> {
    return (await this.update(key, (current) => current?.value, options)) !== undefined
  }

  /** The view has checked the options. */
  async clear({ fence, ...range }: ClearOptions): Promise<number> {
    const options = withCopiedFence({ signal: range.signal, timeoutMs: range.timeoutMs, fence })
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
    options: ChangeOptions,
    change: ManyUpdater,
    { fencesReads = false, onlyIfAbsent = false } = {},
  ): Promise<Entries> {
    const { ttlMs, lease } = options
    const order = WriteOrder.of(this.#kv)
    let mustYield = true
    const { names, next, prepare, run } = this.#plan(keys, options, async (attempt, current, check) => {
      if (fencesReads) await check()
      const values = writeChanges(attempt, keys, await change(current), { ttlMs, lease })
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
    return current.map((entry, at) => {
      const value = values[at]
      if (value == null) return value === null ? undefined : entry
      return entryOf(keys[at]!, value, { version: nextVersion(entry), revision })
    })
  }

  /** Runs a call that the store would send at once, and adds the revision to its result. */
  async #run<Result extends object>(
    keys: readonly KeyLike[],
    options: PutOptions,
    body: Body<Result>,
    writeAhead?: (attempt: BufferedTransaction) => void,
  ): Promise<Result & { readonly revision: number }> {
    const [result, { revision }] = await WriteOrder.of(this.#kv).write(this.#plan(keys, options, body, writeAhead))
    return { ...result, revision }
  }

  /**
   * Returns the transaction of a call whose options have been checked. `writeAhead` makes the writes that depend on no
   * read, so that their entries are fetched together with the keys.
   */
  #plan<Result>(
    keys: readonly KeyLike[],
    options: PutOptions,
    body: Body<Result>,
    writeAhead?: (attempt: BufferedTransaction) => void,
  ): OrderedWrite<Committed<Result>> {
    const { ifVersion, ifRevision } = options
    this.#arguments.checkConditions(options)
    expiryOf(options)
    this.#arguments.leases(options)
    const fence = this.#arguments.fence(options, 0)
    const names = keys.map((key) => toLatin1(copyBytes(key, 'a key')))
    const next = WriteOrder.of(this.#kv).stepOptions(options)
    const inOneShard = fence === undefined ? keys : [...keys, fence.key]
    const prepare = inOneShard.length === 1 ? undefined : () => this.#checkOneShard(inOneShard, next)
    const run = async (tx: Transaction) => {
      const attempt = BufferedTransaction.of(tx, this.#kv)
      await prepareCatalog(this.#set)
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
    return { names, root: this.#set.root, next, prepare, run }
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

/** The attempt applies the store's limits. */
const noLimits = {
  maxKeyBytes: Number.POSITIVE_INFINITY,
  maxValueBytes: Number.POSITIVE_INFINITY,
  maxBatchOperations: Number.POSITIVE_INFINITY,
  maxBatchBytes: Number.POSITIVE_INFINITY,
}

/** It reads the revision only for a condition, because that keeps the call from sharing a commit. */
function meetsConditions(entry: WriteResult, ifVersion: number | undefined, ifRevision: number | undefined): boolean {
  return (ifVersion == null || ifVersion === entry.version) && (ifRevision == null || ifRevision === entry.revision)
}

/** Buffers the result of an updater, and returns copies of its values. */
function writeChanges(
  attempt: BufferedTransaction,
  keys: readonly KeyLike[],
  changes: Awaited<ReturnType<ManyUpdater>>,
  expiry: LifetimeOptions,
): (Uint8Array | null | undefined)[] {
  if (changes.length !== keys.length)
    throw new InvalidArgumentError(`Expected \`change\` to return ${keys.length} values, got ${changes.length}`)
  const values = changes.map((value) => (value == null ? value : copyBytes(value, 'a value')))
  for (const [at, value] of values.entries()) {
    if (value === null) attempt.delete(keys[at]!)
    else if (value !== undefined) attempt.put(keys[at]!, value, expiry)
  }
  return values
}

function nextVersion(entry: KeyValue | undefined): number {
  return (entry?.version ?? 0) + 1
}
