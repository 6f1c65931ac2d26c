/**
 * BufferedTransaction is what one run of a transaction's function reads and writes through. It buffers the writes,
 * overlays them on the reads, and records what was read so that it can be validated.
 *
 * Invariants:
 * 1. Every stored key or range that influences a result is in the footprint before the function sees that result.
 * 2. A key is fetched at most once, so repeated reads of it agree.
 * 3. The footprint stays within the limits, so no node can refuse it as too large.
 * 4. A run commits nothing if its function returns while a read is pending, because the code after that read may be a
 *    check, or may have more to write.
 * 5. A function cannot go on reading for ever from a state that never existed.
 * 6. A sum reaches the commit only if the attempt has neither read its key nor covered it with a range.
 * 7. A put of a key whose value the function has received makes an expiring key permanent only if its options say so.
 */

import { copyOf, fromLatin1, toLatin1 } from '../../base/bytes.js'
import { ClosedError, InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkOptions } from '../../base/options/options.js'
import { printableKey } from '../../base/printable.js'
import { publicMethods } from '../../base/public-calls.js'
import type { Runtime } from '../../base/runtime.js'
import type { CallLimit } from '../../base/store-work.js'
import { yieldTick } from '../../base/waiting.js'
import { yielding } from '../../base/yielding.js'
import type { CommandFence } from '../../protocol/entries/command.js'
import { fingerprintOf } from '../../protocol/entries/commit-step.js'
import { formatInteger, isInteger } from '../../protocol/entries/integer.js'
import { contains, keepExpiry, maxRanges, type TextRange } from '../../protocol/keys/footprint.js'
import type { WriteLimits } from '../../protocol/limits.js'
import { amountOf, expiryOf, keyName, leasesOf, listOf, valueBytes } from '../calls/kv-arguments.js'
import { keysOf } from '../calls/kv-conveniences.js'
import { checkBounds, limitOf, rangeOf } from '../calls/ranges.js'
import { expiryRuleOf } from '../calls/update-rules.js'
import { expiryRequiredError, fenceError } from '../calls/write-errors.js'
import type { KeyLike, KeyValue, KV, LifetimeOptions, PutExpiryOptions, ScanOptions, ValueLike } from '../kv.js'
import { kvShapes } from '../option-shapes.js'
import type { Transaction, Transactional, TransactionScanOptions } from '../transaction.js'
import type {
  AttemptFootprint,
  AttemptReads,
  BufferedWrite,
  Committed,
  Conflict,
  KeyState,
  ObservedKey,
  PagePosition,
  Remaining,
  TransactionBackend,
} from './backend.js'
import { bufferedEntry, followedBy, integerOf, unchangedExpiry, withResult } from './buffered-writes.js'
import { copyEntry, PredictedEntry } from './prediction.js'

/** A range that grows as its scan proceeds. It is empty at first. */
interface ScannedRange {
  gte: string
  lt: string | null
  readonly pages: PagePosition[]
  /** Whether all pages so far are known to have no entry that expires. */
  isPermanent: boolean
}

/** A put whose expiry is settled when the function has returned, because that may take a read. */
interface OpenExpiry {
  /** Whether a stored key keeps its expiry. The expiry of the write then applies only if there is no such key. */
  readonly keepsStored: boolean
  /** Whether the transaction is refused if the key would then expire. */
  readonly mustBePermanent: boolean
}

/** The reads of an attempt that do not count as the function's. */
export interface HiddenReads extends Pick<Transaction, 'get' | 'getMany' | 'scan'> {
  hasStored(prefix: KeyLike): Promise<boolean>
}

/** A function is suspected of looping when it has made this many reads, and this many for each key that it uses. */
const minLoopReads = 100
const minLoopReadsPerKey = 4

export class BufferedTransaction implements Transaction {
  /** The revision of the first written key's shard, once the attempt has committed. */
  revision = 0
  /** The conflict that has ended the attempt while its function was running. */
  conflict: Conflict | null = null
  readonly #backend: TransactionBackend
  readonly #coordinator: AttemptReads
  readonly #remaining: Remaining
  readonly #isReadOnly: boolean
  readonly #limit: CallLimit
  readonly #stored = new Map<string, Promise<KeyValue | undefined>>()
  readonly #reads: ObservedKey[] = []
  readonly #ranges: ScannedRange[] = []
  readonly #writes = new Map<string, BufferedWrite>()
  readonly #pending = new PendingCalls()
  /** The work that starts when the function has returned and the included work has finished. */
  readonly #deferred: (() => Promise<void>)[] = []
  /** The keys whose reads have shown that they do not expire. */
  #permanent: Set<string> | undefined
  /** The keys whose values the function has received, unless they are known to be permanent. */
  #shown: Set<string> | undefined
  #openExpiries: Map<string, OpenExpiry> | undefined
  #needsTimesLeft = false
  #predictions: Map<string, PredictedEntry> | undefined
  #writeObservers: ((name: string) => void)[] | undefined
  #bytes = 0
  /**
   * Replicas do not count bounds against `maxBatchBytes`. Those beyond this allowance count here, to limit a request.
   */
  #freeBoundBytes = 4 * 1024 * 1024
  #readCalls = 0
  #validateAtCalls = minLoopReads
  #hasSummed = false
  /** The number of increments of each key that are waiting for their reads. */
  #incrementing: Map<string, number> | undefined
  #hasReturned = false
  #hasEnded = false

  constructor(backend: TransactionBackend, coordinator: AttemptReads, remaining: Remaining, isReadOnly: boolean) {
    this.#backend = backend
    this.#coordinator = coordinator
    this.#remaining = remaining
    this.#isReadOnly = isReadOnly
    this.#limit = backend.context.work.limits.transactions
  }

  /** Returns the attempt behind a transaction. Throws InvalidArgumentError unless it is a transaction of `store`. */
  static of(transaction: Transaction, store: KV): BufferedTransaction {
    if (!(transaction instanceof BufferedTransaction))
      throw new InvalidArgumentError(`Expected the \`tx\` of \`kv.transaction()\`, got ${describe(transaction)}`)
    if (transaction.#backend.context !== store.context)
      throw new InvalidArgumentError('The transaction belongs to another store: use the same `kv` for both')
    return transaction
  }

  get limits(): WriteLimits {
    return this.#backend.context.limits
  }

  get(key: KeyLike): Promise<KeyValue | undefined> {
    return this.#read(() => this.#get(this.#nameOf(key), true))
  }

  getMany(keys: readonly KeyLike[]): Promise<(KeyValue | undefined)[]> {
    return this.#read(() => this.#getMany(keys, true))
  }

  /** For code that reads more than it returns to the function. It calls `show` for what it returns. */
  get hidden(): HiddenReads {
    return {
      get: (key) => this.#read(() => this.#get(this.#nameOf(key), false)),
      getMany: (keys) => this.#read(() => this.#getMany(keys, false)),
      scan: (options) => this.#scan(this.#plan(options)),
      hasStored: (prefix) => this.#hasStored(prefix),
    }
  }

  /** Returns an entry of the hidden reads, which the function is about to receive. */
  show(entry: KeyValue): KeyValue {
    this.markShown(toLatin1(entry.key))
    return entry
  }

  /** Records that the function knows the state of a key, so that its next puts of that key count as derived from it. */
  markShown(name: string): void {
    if (this.#isReadOnly || (this.isPermanent(name) && !setsExpiry(this.#writes.get(name)))) return
    this.#shown = (this.#shown ?? new Set<string>()).add(name)
  }

  /** Like `getMany`, for included work, which may go on after the function has returned. */
  getManyForWrite(keys: readonly KeyLike[]): Promise<(KeyValue | undefined)[]> {
    return this.#getMany(keys, false)
  }

  #getMany(keys: readonly KeyLike[], isShown: boolean): Promise<(KeyValue | undefined)[]> {
    // Each further key would otherwise get a promise and an error of its own.
    const added = new Set<string>()
    let addedBytes = 0
    const names = listOf(keys, 'keys').map((key) => {
      const name = this.#nameOf(key)
      if (this.#stored.has(name) || this.#writes.has(name) || added.has(name)) return name
      addedBytes += name.length
      this.#checkCapacity(added.add(name).size, addedBytes)
      return name
    })
    return Promise.all(names.map((name) => this.#get(name, isShown)))
  }

  /** Runs a read that the function must await. */
  async #read<Result>(read: () => Promise<Result>): Promise<Result> {
    this.#pending.beginRead()
    try {
      return await yielding(this.#unlessLooping(read))
    } finally {
      this.#pending.endRead()
    }
  }

  /**
   * Values from different points in time can lead a correct function into an endless loop, such as an old and a new
   * link that form a ring. A loop over new keys or ranges ends at a limit. One that repeats its reads is validated
   * each time that their number has doubled.
   */
  async #unlessLooping<Result>(read: () => Promise<Result>): Promise<Result> {
    const result = await read()
    if (++this.#readCalls < minLoopReadsPerKey * this.#operations || this.#hasReturned) return result
    this.#remaining()
    if (this.#readCalls < this.#validateAtCalls) return result
    this.#validateAtCalls = 2 * this.#readCalls
    this.conflict = (await this.validate(this.#footprint())) ?? this.conflict
    this.#checkOpen()
    return result
  }

  /** A single read is linearizable by itself, and needs no validation. */
  validate(footprint: AttemptFootprint): Promise<Conflict | null> | null {
    return footprint.ranges.length === 0 && footprint.reads.length <= 1 ? null : this.#coordinator.validate(footprint)
  }

  async #get(name: string, isShown: boolean): Promise<KeyValue | undefined> {
    const write = this.#writes.get(name)
    const entry = await (write === undefined ? this.stored(name) : this.peek(name))
    if (isShown && entry !== undefined) this.markShown(name)
    if (write !== undefined) return entry
    // Copy the entry, because the function may modify it and read the key again.
    return entry && copyEntry(entry, fromLatin1(name), copyOf(entry.value))
  }

  /** Like `get`, without its checks and copies, for code that awaits the entry and does not modify it. */
  async peek(name: string): Promise<KeyValue | undefined> {
    const write = this.#writes.get(name)
    if (write === undefined) return await this.stored(name)
    return bufferedEntry(write.isSum ? await this.#resultOf(write) : write)
  }

  /** Reads the key of a sum, and returns a put of the result. */
  async #resultOf(sum: BufferedWrite): Promise<BufferedWrite> {
    return withResult(sum, await this.stored(sum.name))
  }

  /** Reads a key as the store has it, ignoring the attempt's own writes. `name` is the key as a Latin-1 string. */
  stored(name: string): Promise<KeyValue | undefined> {
    let entry = this.#stored.get(name)
    if (entry === undefined) {
      this.#reserve(1, name.length)
      entry = this.#fetch(name)
      this.#stored.set(name, entry)
    }
    return entry
  }

  /** Whether the attempt has fetched a key, or is fetching it. `name` is the key as a Latin-1 string. */
  hasRead(name: string): boolean {
    return this.#stored.has(name)
  }

  /** Whether a key that was read is certain not to expire. The commit does not check the expiry of a prediction. */
  isPermanent(name: string): boolean {
    return this.#permanent?.has(name) === true && !this.#predictions?.has(name)
  }

  /** Returns the attempt's last write of a key, if there is one. `name` is the key as a Latin-1 string. */
  written(name: string): BufferedWrite | undefined {
    return this.#writes.get(name)
  }

  /** Records that the attempt's write of a key maintains the indexes of the view whose prefix has this length. */
  markIndexed(write: BufferedWrite, viewLength: number): void {
    this.#writes.set(write.name, { ...write, viewLength })
  }

  /** Ends the run, because the store has changed a key that it has read. The function then runs again. */
  restart(name: string): never {
    this.conflict = { name }
    throw conflictError()
  }

  /** Reports the name of each write: those so far at once, and later ones as they are made. */
  observeWrites(observer: (name: string) => void): void {
    for (const name of this.#writes.keys()) observer(name)
    this.#writeObservers = [...(this.#writeObservers ?? []), observer]
  }

  /** Resolves to whether the store has a key with this prefix, ignoring the attempt's own writes. */
  async #hasStored(prefix: KeyLike): Promise<boolean> {
    for await (const _ of this.#scan({ ...this.#plan({ prefix, limit: 1, keysOnly: true }), ignoresWrites: true }))
      return true
    return false
  }

  /** Reads the first key of a range, but leaves it out of the footprint. It may only decide whether a call is refused. */
  probe(range: TransactionScanOptions): Promise<Uint8Array | undefined> {
    return this.#read(async () => {
      const plan = this.#plan({ ...range, limit: 1, keysOnly: true })
      for await (const [, { key }] of this.#merged(plan, { ...plan, pages: [], isPermanent: false })) return key
      return undefined
    })
  }

  /** The attempt itself, if it can write back the values that it reads. */
  get updateScope(): object | undefined {
    return this.#isReadOnly ? undefined : this
  }

  /** Throws ConditionFailedError `FENCED` unless the fence holds in the store, whatever the attempt has written. */
  async checkFence(fence: CommandFence): Promise<void> {
    const { version = 0, revision = 0 } = (await this.stored(this.#nameOf(fence.key))) ?? {}
    if (revision !== fence.revision) throw fenceError(fence, { version, revision })
  }

  async #fetch(name: string): Promise<KeyValue | undefined> {
    const { entry, group, index, isPredicted, isPermanent } = await this.#coordinator.read(fromLatin1(name))
    if (isPermanent) this.#permanent = (this.#permanent ?? new Set<string>()).add(name)
    const fingerprint = isPredicted ? entry && fingerprintOf(entry) : undefined
    this.#reads.push({ name, revision: entry?.revision ?? 0, fingerprint, group, index, isPredicted })
    if (entry === undefined || !isPredicted) return entry
    const predicted = new PredictedEntry(entry, () => {
      if (this.#hasEnded) return 0
      this.conflict = { name, mustRunAlone: true }
      throw conflictError()
    })
    this.#predictions ??= new Map()
    this.#predictions.set(name, predicted)
    return predicted
  }

  onCommitted({ revision, predicted = [] }: Committed): void {
    this.revision = revision
    for (const [name, actual] of predicted) this.#predictions!.get(name)!.resolve(actual)
  }

  scan(options?: TransactionScanOptions): AsyncIterable<KeyValue> {
    const plan = this.#plan(options)
    return this.#scan({ ...plan, isShown: !plan.keysOnly })
  }

  /** Like `scan`, for included work, which may go on after the function has returned. */
  scanForWrite(options: TransactionScanOptions): AsyncIterable<KeyValue> {
    // The commit waits for the included work as a whole, so it need not know of this read.
    return this.#scan(this.#plan(options), new PendingCalls())
  }

  keys(options?: TransactionScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(this.#scan({ ...this.#plan(options), keysOnly: true }))
  }

  count(options?: TransactionScanOptions): Promise<number> {
    return this.#read(() => this.#count(this.#plan(options)))
  }

  async #count(plan: ScanPlan): Promise<number> {
    if (plan.limit === Number.POSITIVE_INFINITY && this.#writesIn(plan).length === 0) {
      const scanned = this.#addRange(plan)
      const count = await this.#coordinator.count(storeOptionsOf(plan, plan.limit), (page) => scanned.pages.push(page))
      scanned.lt = plan.lt
      return count
    }
    let count = 0
    for await (const _ of this.#scan({ ...plan, keysOnly: true })) count++
    return count
  }

  #plan(rawOptions?: TransactionScanOptions): ScanPlan {
    this.#checkOpen()
    const options = checkOptions(kvShapes.transactionScan, rawOptions)
    const { reverse = false, keysOnly = false, pageEntries } = options
    const { gte, lt } = rangeOf(options)
    return { gte: toLatin1(gte), lt: lt && toLatin1(lt), reverse, keysOnly, pageEntries, limit: limitOf(options) }
  }

  async *#scan(plan: ScanPlan, pending = this.#pending): AsyncGenerator<KeyValue, void, void> {
    if (plan.limit === 0) return this.#read(async () => {})
    const scanned = this.#addRange(plan)
    let remaining = plan.limit
    pending.beginRead()
    try {
      for await (const [name, entry] of this.#merged(plan, scanned)) {
        this.#checkOpen()
        scanned.gte = plan.reverse ? name : plan.gte
        scanned.lt = plan.reverse ? plan.lt : `${name}\0`
        if (plan.isShown && (!scanned.isPermanent || this.#writes.has(name))) this.markShown(name)
        // The function may take one entry, and never ask for the next.
        pending.endRead()
        try {
          yield entry
        } finally {
          pending.beginRead()
        }
        if (--remaining === 0) return
      }
    } finally {
      pending.endRead()
    }
    scanned.gte = plan.gte
    scanned.lt = plan.lt
  }

  /** Yields the stored entries of a range merged with the attempt's writes, each with its key as a string. */
  async *#merged(plan: ScanPlan, scanned: ScannedRange): AsyncGenerator<[string, KeyValue], void, void> {
    const isBefore = (one: string, other: string) => (plan.reverse ? one > other : one < other)
    // The next write is at the end.
    const writes = plan.ignoresWrites ? [] : this.#writesIn(plan)
    writes.sort((one, other) => (isBefore(one.name, other.name) ? 1 : -1))
    const options = storeOptionsOf(plan, plan.limit + writes.length)
    const onPage = (page: PagePosition) => {
      scanned.pages.push(page)
      scanned.isPermanent &&= page.isPermanent === true
    }
    for await (const entry of this.#coordinator.scan(options, onPage)) {
      const name = toLatin1(entry.key)
      let isOverwritten = false
      while (writes.length > 0 && !isBefore(name, writes.at(-1)!.name)) {
        const write = writes.pop()!
        isOverwritten = write.name === name
        // A sum to an absent key is a put of its amount.
        const shown = isOverwritten && !plan.keysOnly ? withResult(write, entry) : write
        if (write.value !== null) yield [write.name, bufferedEntry(shown, plan.keysOnly)!]
      }
      if (!isOverwritten) yield [name, entry]
    }
    for (const write of writes.reverse())
      if (write.value !== null) yield [write.name, bufferedEntry(write, plan.keysOnly)!]
  }

  #writesIn(range: TextRange): BufferedWrite[] {
    return [...this.#writes.values()].filter(({ name }) => contains(range, name))
  }

  #addRange({ gte, lt }: TextRange): ScannedRange {
    if (this.#ranges.length === maxRanges)
      throw new InvalidArgumentError(
        `A transaction can scan or count at most ${maxRanges} ranges`,
        'TOO_MANY_OPERATIONS',
      )
    checkBounds({ gte, lt }, this.#backend.context.limits)
    const bytes = gte.length + (lt?.length ?? 0)
    const free = Math.min(bytes, this.#freeBoundBytes)
    this.#reserve(1, bytes - free)
    this.#freeBoundBytes -= free
    const scanned: ScannedRange = { gte, lt: gte, pages: [], isPermanent: true }
    this.#ranges.push(scanned)
    return scanned
  }

  put(key: KeyLike, value: ValueLike, rawOptions?: PutExpiryOptions): void {
    const options = checkOptions(kvShapes.transactionPut, rawOptions)
    const name = this.#nameToReplace(key)
    const write = { name, value: valueBytes(value, this.#backend.context.limits), ...this.#expiryOf(options) }
    const rule = expiryRuleOf(options, this.#shown?.has(name) === true)
    if (rule === undefined) this.#replace(write)
    else this.#writeKeepingExpiry(write, rule === 'refuse')
  }

  /** Buffers a write that replaces the expiry of its key. */
  #replace(write: BufferedWrite): void {
    this.#write(write)
    this.#openExpiries?.delete(write.name)
  }

  /** Buffers a put that leaves the expiry as the store and the attempt's earlier writes have it. */
  #writeKeepingExpiry(write: BufferedWrite, mustBePermanent: boolean): void {
    this.checkRunning()
    const { name } = write
    const earlier = this.#writes.get(name)
    if (earlier?.value === null) return this.#replace(write)
    this.#write(earlier === undefined ? write : { ...write, expiry: earlier.expiry, lease: earlier.lease })
    this.#openExpiries ??= new Map()
    const open = this.#openExpiries.get(name)
    this.#openExpiries.set(name, {
      keepsStored: open?.keepsStored ?? (earlier === undefined || earlier.isSum || earlier.expiry === keepExpiry),
      mustBePermanent: open?.mustBePermanent || mustBePermanent,
    })
  }

  /** Makes the puts that keep an expiry learn the time that their keys have left, so that other keys can match it. */
  readTimesLeft(): void {
    this.#needsTimesLeft = true
  }

  /** Gives a put its final expiry. Throws InvalidArgumentError `EXPIRY_REQUIRED`. */
  async #settleExpiry(name: string, { keepsStored, mustBePermanent }: OpenExpiry): Promise<void> {
    let write = this.#writes.get(name)!
    if (keepsStored) {
      const needsTime = mustBePermanent || this.#needsTimesLeft
      const leftMs = needsTime ? await this.#timeLeft(name) : undefined
      const isNew = needsTime ? leftMs === undefined : setsExpiry(write) && !(await this.#stateOf(name)).entry
      // A prediction is checked only by its version and value, so even a key that seems permanent keeps what it has.
      if (!isNew) write = { ...write, ...unchangedExpiry, leftMs }
      this.#writes.set(name, write)
    }
    const expires = write.expiry === keepExpiry ? Number.isFinite(write.leftMs) : write.expiry !== undefined
    if (mustBePermanent && expires) throw expiryRequiredError(fromLatin1(name))
  }

  /** The result belongs to the entry that was read if the attempt commits, because the key has then not changed. */
  async #timeLeft(name: string): Promise<number | undefined> {
    const { entry, isPermanent } = await this.#stateOf(name)
    if (entry === undefined) return undefined
    if (isPermanent) return Number.POSITIVE_INFINITY
    // The store does not have a predicted entry yet. Asking for its revision makes the function run again, alone.
    void entry.revision
    return this.#backend.ttlMs(fromLatin1(name), this.#remaining())
  }

  /** A key that a scan has covered is in the footprint already, so its read does not count against the limits. */
  async #stateOf(name: string): Promise<Pick<KeyState, 'entry' | 'isPermanent'>> {
    const isCovered =
      !this.#needsTimesLeft && !this.hasRead(name) && this.#ranges.some((range) => contains(range, name))
    const state = isCovered ? await this.#coordinator.read(fromLatin1(name)) : undefined
    if (state !== undefined && !state.isPredicted) return state
    return { entry: await this.stored(name), isPermanent: this.#permanent?.has(name) }
  }

  delete(key: KeyLike): void {
    this.#replace({ name: this.#nameToReplace(key), value: null, expiry: undefined, lease: undefined })
  }

  /** An increment that is waiting for its read would take effect after this write, although it was called first. */
  #nameToReplace(key: KeyLike): string {
    const name = this.#nameOf(key)
    if (this.#incrementing?.get(name))
      throw new InvalidArgumentError(
        `An \`increment\` of the key ${printableKey(fromLatin1(name))} is pending: await it before you write the key`,
      )
    return name
  }

  increment(key: KeyLike, by?: number | bigint, options?: LifetimeOptions): Promise<{ readonly value: bigint }> {
    return this.include(this.#unlessLooping(() => this.#increment(key, by, options)))
  }

  async #increment(key: KeyLike, by: number | bigint = 1, rawOptions?: LifetimeOptions): Promise<{ value: bigint }> {
    const sum = this.#sumOf(key, by, rawOptions)
    const earlier = this.#writes.get(sum.name)
    let stored: KeyValue | undefined
    this.#countIncrement(sum.name, 1)
    try {
      if (earlier === undefined || earlier.isSum) stored = await this.stored(sum.name)
    } finally {
      this.#countIncrement(sum.name, -1)
    }
    // Another call may have written the key in the meantime.
    const write = withResult(followedBy(this.#writes.get(sum.name), sum), stored)
    this.#write(write)
    if (stored !== undefined || write.expiry !== undefined) this.markShown(sum.name)
    return { value: integerOf(write) }
  }

  #countIncrement(name: string, change: 1 | -1): void {
    this.#incrementing ??= new Map()
    this.#incrementing.set(name, (this.#incrementing.get(name) ?? 0) + change)
  }

  sum(key: KeyLike, by: number | bigint, options?: LifetimeOptions): void {
    this.checkRunning()
    const sum = this.#sumOf(key, by, options)
    this.#write(followedBy(this.#writes.get(sum.name), sum))
    this.#hasSummed = true
  }

  #sumOf(key: KeyLike, by: number | bigint, rawOptions: LifetimeOptions | undefined): BufferedWrite {
    const lifetime = this.#expiryOf(checkOptions(kvShapes.transactionSum, rawOptions))
    return { name: this.#nameOf(key), value: formatInteger(amountOf(by)), ...lifetime, isSum: true }
  }

  /** Turns those sums into a read and a write that the store cannot apply, or whose keys cause conflicts anyway. */
  async #settleSums(acceptsSums: boolean): Promise<void> {
    const isBlind = (sum: BufferedWrite) =>
      acceptsSums &&
      isInteger(integerOf(sum)) &&
      !this.#stored.has(sum.name) &&
      !this.#ranges.some((range) => contains(range, sum.name))
    const sums = [...this.#writes.values()].filter((write) => write.isSum && !isBlind(write))
    const puts = await Promise.all(sums.map((sum) => this.#resultOf(sum)))
    for (const put of puts) this.#write(put)
  }

  view<Within>(view: Transactional<Within>): Within {
    if (typeof view?.within !== 'function')
      throw new InvalidArgumentError(`Expected a view created by \`kv.view()\`, got ${describe(view)}`)
    return view.within(this)
  }

  #expiryOf(options: LifetimeOptions): Pick<BufferedWrite, 'expiry' | 'lease'> {
    const expiry = expiryOf(options)
    return { expiry, lease: options.lease && leasesOf([options], this.#backend.context)[0] }
  }

  #write(write: BufferedWrite): void {
    if (this.#isReadOnly)
      throw new InvalidArgumentError('The transaction has `readOnly: true`, so it cannot write', 'READ_ONLY')
    const before = this.#writes.get(write.name)
    this.#reserve(before === undefined ? 1 : 0, bytesOf(write) - (before === undefined ? 0 : bytesOf(before)))
    this.#writes.set(write.name, write)
    if (this.#writeObservers !== undefined) for (const observer of this.#writeObservers) observer(write.name)
  }

  #nameOf(key: KeyLike): string {
    this.#checkOpen()
    return keyName(key, this.#backend.context.limits)
  }

  get #operations(): number {
    return this.#stored.size + this.#ranges.length + this.#writes.size
  }

  /** Throws if an addition to the footprint would exceed a limit. */
  #checkCapacity(operations: number, bytes: number): void {
    this.#checkOpen()
    const { maxBatchOperations, maxBatchBytes } = this.#backend.context.limits
    if (this.#operations + operations > maxBatchOperations)
      throw new InvalidArgumentError(
        `The transaction has more than ${maxBatchOperations} reads, scans and writes: split it, or raise \`maxBatchOperations\``,
        'TOO_MANY_OPERATIONS',
      )
    if (this.#bytes + bytes > maxBatchBytes)
      throw new InvalidArgumentError(
        `The keys, range bounds and written values of the transaction exceed ${maxBatchBytes} bytes: split it, or raise \`maxBatchBytes\``,
        'BATCH_TOO_LARGE',
      )
  }

  /** Accounts for an addition to the footprint, or throws if it would exceed a limit. */
  #reserve(operations: number, bytes: number): void {
    this.#checkCapacity(operations, bytes)
    this.#limit.add(0, bytes)
    this.#bytes += bytes
  }

  /** Called once, after `end`, when the footprint is no longer needed. */
  releaseBytes(): void {
    this.#limit.remove(0, this.#bytes)
  }

  #checkOpen(): void {
    if (this.conflict !== null) throw conflictError()
    if (this.#hasEnded) throw endedError()
  }

  /** Throws ClosedError once the deferred work has started, which would not see a later write. */
  checkRunning(): void {
    if (this.#hasReturned || this.#hasEnded) throw endedError()
  }

  /** Runs work after the function has returned, and before the commit. If the work fails, so does the transaction. */
  defer(work: () => Promise<void>): void {
    this.checkRunning()
    this.#deferred.push(work)
  }

  /**
   * Makes the commit wait for work that will write. If the work fails, so does the transaction: the function may not
   * have awaited it, and must not commit without its writes.
   */
  include<Result>(work: Promise<Result>): Promise<Result> {
    const result = yielding(work)
    this.#pending.addWrite(result)
    return result
  }

  /** Waits for the calls that the function has left behind, and then runs the deferred work. */
  async finish(acceptsSums: boolean): Promise<void> {
    const hasLeftReads = await this.#pending.settle(this.#backend.context.runtime)
    if (hasLeftReads && this.#writes.size > 0)
      throw new InvalidArgumentError(
        'The function of the transaction returned before its reads had ended, so nothing was written: await every read, for example with `for...of` or `Promise.all` instead of `forEach`',
        'READ_NOT_AWAITED',
      )
    this.#hasReturned = true
    if (this.#openExpiries !== undefined)
      await Promise.all(Array.from(this.#openExpiries, ([name, open]) => this.#settleExpiry(name, open)))
    for (const work of this.#deferred) await work()
    if (this.#hasSummed) await this.#settleSums(acceptsSums)
  }

  /** Refuses further calls, and returns what was read and written so far. */
  end(): AttemptFootprint {
    this.#hasEnded = true
    return this.#footprint()
  }

  #footprint(): AttemptFootprint {
    const ranges = this.#ranges.filter(({ gte, lt }) => lt === null || gte < lt)
    return {
      reads: [...this.#reads],
      writes: [...this.#writes.values()],
      ranges: ranges.map(({ gte, lt, pages }) => ({ gte, lt, pages: [...pages] })),
    }
  }
}

publicMethods(BufferedTransaction.prototype, { subject: 'store', only: ['get', 'getMany', 'scan', 'keys', 'count'] })

interface ScanPlan extends TextRange {
  readonly reverse: boolean
  readonly keysOnly: boolean
  readonly limit: number
  readonly pageEntries: number | undefined
  readonly ignoresWrites?: true
  /** Whether the function receives the values. */
  readonly isShown?: boolean
}

function conflictError(): ClosedError {
  return new ClosedError('This run of the transaction has a conflict: let the error pass, and the function runs again')
}

function endedError(): ClosedError {
  return new ClosedError('The transaction has ended: await every call on `tx` before its function returns')
}

function storeOptionsOf({ gte, lt, reverse, keysOnly, pageEntries }: ScanPlan, limit: number): ScanOptions {
  return { gte: fromLatin1(gte), lt: lt === null ? undefined : fromLatin1(lt), reverse, keysOnly, pageEntries, limit }
}

/** Whether a write has a TTL or a lease of its own. */
function setsExpiry(write: BufferedWrite | undefined): boolean {
  return write?.expiry !== undefined && write.expiry !== keepExpiry
}

function bytesOf({ name, value }: BufferedWrite): number {
  return name.length + (value?.length ?? 0)
}

/**
 * PendingCalls knows which calls of a transaction's function have not ended, so that the commit cannot overtake them.
 *
 * Invariant: `settle` resolves only after a whole tick in which no call was pending or began. The code that awaited
 * those calls has then run too.
 */
class PendingCalls {
  readonly #writes: Promise<unknown>[] = []
  #begunReads = 0
  #endedReads = 0
  #onReadsEnded: (() => void) | undefined

  beginRead(): void {
    this.#begunReads++
  }

  endRead(): void {
    if (++this.#endedReads === this.#begunReads) this.#onReadsEnded?.()
  }

  /** Adds a call that will write, and that the function need not await. If it fails, `settle` rejects. */
  addWrite(work: Promise<unknown>): void {
    work.catch(() => {})
    this.#writes.push(work)
  }

  /** Waits for all calls, and resolves to whether any read ended only during that wait. */
  async settle(runtime: Pick<Runtime, 'defer'>): Promise<boolean> {
    const awaitedReads = this.#endedReads
    let endedReads: number
    do {
      while (this.#writes.length > 0) await Promise.all(this.#writes.splice(0))
      if (this.#endedReads < this.#begunReads)
        await new Promise<void>((resolve) => {
          this.#onReadsEnded = resolve
        })
      endedReads = this.#endedReads
      await yieldTick(runtime)
    } while (this.#writes.length > 0 || this.#begunReads > endedReads)
    return endedReads > awaitedReads
  }
}
