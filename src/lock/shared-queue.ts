/**
 * SharedQueue serves all acquisitions of one `Locks` object that use the same queue. They share its scans, and one watch.
 *
 * With a fair share of the waiters, it watches the whole queue, so that neither an arrival nor a hand-over needs a read.
 * Otherwise it watches only the entry that blocks its first waiter, so that a release does not wake every process.
 * Any release can admit the first waiters of a semaphore, so as many of them as it has permits watch the whole queue.
 *
 * Invariants:
 * 1. The scan that serves a call starts after that call, so it includes everything that was written before.
 * 2. A waiter gets its turn only when all entries ahead of it are known, and none of them blocks it.
 * 3. Each watch is followed by a read before its events are used. While no watch is available, the read is repeated.
 * 4. The events of a transaction are applied together, so a waiter that takes a permit is counted throughout.
 */

import { detached } from '../base/detached.js'
import type { QuorateError } from '../base/errors.js'
import { retry } from '../base/retry.js'
import { nextTick, type Runtime } from '../base/runtime.js'
import type { KV, ScanOptions, WatchChange } from '../kv/kv.js'
import { ByRevision, KnownQueue, type OwnEntry } from './known-queue.js'
import { parseEntry, type QueueEntry } from './queue-entries.js'
import { ignore, retryPolicy, untilDeleted, watchChanges } from './waiting.js'

interface Waiter extends OwnEntry {
  readonly onPlaced: (ahead: number) => void
  readonly resolve: (exists: boolean) => void
  readonly reject: (error: unknown) => void
}

/** The whole queue is watched if it has at most this many entries for each waiter here, and until it has twice as many. */
const maxEntriesPerWaiter = 32
const firstCheckKeys = 64
const laterCheckKeys = 1024
const noValue = new Uint8Array(0)

export class SharedQueue {
  readonly prefix: string
  readonly known = new KnownQueue()
  /** The number of acquisitions that use the queue. */
  users = 0
  /** The error after which a read for the waiters is being repeated, if any. */
  storeError: QuorateError | undefined
  readonly #kv: KV
  readonly #runtime: Runtime
  readonly #waiters = new Map<string, Waiter>()
  /** The waiters for which not all entries ahead are known yet, and the other ones. */
  readonly #unplaced = new ByRevision<Waiter>()
  readonly #placed = new ByRevision<Waiter>()
  #scan: Promise<QueueEntry[]> | null = null
  /** Serves the callers that arrived while `#scan` was in flight. */
  #nextScan: Promise<QueueEntry[]> | null = null
  /** `target` is the prefix, or the key of a blocker. */
  #following: { readonly target: string; readonly controller: AbortController } | null = null
  #watch: symbol | null = null
  #isAdvanceDue = false

  constructor(kv: KV, runtime: Runtime, prefix: string) {
    this.#kv = kv
    this.#runtime = runtime
    this.prefix = prefix
  }

  /** Identifies the watch of the whole queue. If it is the same before and after a write, that write needs no `read`. */
  get watch(): symbol | null {
    return this.#watch
  }

  /** Reads the entries, without their values. */
  read(): Promise<QueueEntry[]> {
    if (this.#scan === null) return this.#startScan()
    this.#nextScan ??= this.#scan.then(ignore, ignore).then(() => this.#startScan())
    return this.#nextScan
  }

  #startScan(): Promise<QueueEntry[]> {
    this.#nextScan = null
    this.#scan = this.known.learnFrom(() => readEntries(this.#kv, this.prefix, { keysOnly: true }))
    const onSettled = () => {
      if (this.#nextScan === null) this.#scan = null
      this.#review()
    }
    this.#scan.then(onSettled, onSettled)
    return this.#scan
  }

  /**
   * Resolves to true when no entry ahead blocks this one, and to false if it was deleted. If it has to wait, `onPlaced`
   * is called once. A caller that gives up must call `leave`.
   */
  untilTurn({ key, revision, mode, permits }: OwnEntry, onPlaced: Waiter['onPlaced']): Promise<boolean> {
    return new Promise((resolve, reject) => {
      const waiter = { key, revision, mode, permits, onPlaced, resolve, reject }
      this.#waiters.set(key, waiter)
      this.#unplaced.add(waiter)
      this.#dismissIfGone(key)
      this.#advance()
    })
  }

  leave(key: string): void {
    if (this.#take(key) !== undefined) this.#advance()
  }

  #take(key: string): Waiter | undefined {
    const waiter = this.#waiters.get(key)
    if (waiter === undefined) return undefined
    this.#waiters.delete(key)
    this.#unplaced.remove(waiter)
    this.#placed.remove(waiter)
    return waiter
  }

  #dismissIfGone(key: string): void {
    const waiter = this.#waiters.get(key)
    if (waiter !== undefined && !this.known.has(waiter)) this.#take(key)!.resolve(false)
  }

  /** Behind a blocked waiter, all others are blocked too, so only the first ones are examined. */
  #advance(): void {
    if (this.#isAdvanceDue) return
    const { known } = this
    const unplaced = this.#unplaced.items
    while (unplaced[0] !== undefined && known.isCompleteFor(unplaced[0])) {
      const waiter = unplaced.shift()!
      this.#placed.add(waiter)
      if (known.isBlocked(waiter)) waiter.onPlaced(known.countAhead(waiter))
    }
    const placed = this.#placed.items
    for (let first = placed[0]; first !== undefined && !known.isBlocked(first); first = placed[0])
      this.#take(first.key)!.resolve(known.has(first))
    this.#follow(this.#target())
  }

  #target(): string | undefined {
    const share = (maxEntriesPerWaiter * this.#waiters.size) / Math.max(this.known.length, 1)
    const [first] = this.#placed.items
    const wantsAll =
      this.#following?.target === this.prefix
        ? share >= 0.5 || first === undefined || this.#unplaced.items.length > 0
        : share >= 1 && this.#waiters.size > 1
    if (wantsAll) return this.prefix
    if (first === undefined) return undefined
    // Whenever this waiter could go on, so can those ahead of it, and they leave the queue of a semaphore by doing so.
    const { permits = 1 } = first
    const blockers = this.known.blockersOf(first, permits)
    return blockers.length < permits ? this.prefix : blockers[0]!.key
  }

  #follow(target: string | undefined): void {
    if (target === this.#following?.target) return
    this.#following?.controller.abort()
    this.#following = this.#watch = null
    if (target === undefined) return
    this.#following = { target, controller: new AbortController() }
    const { signal } = this.#following.controller
    const follow = () => (target === this.prefix ? this.#followQueue(signal) : this.#followBlocker(target, signal))
    detached(follow).catch((error: unknown) => {
      if (signal.aborted) return
      this.#follow(undefined)
      for (const key of this.#waiters.keys()) this.#take(key)!.reject(error)
    })
  }

  #retry<Result>(signal: AbortSignal, request: () => Promise<Result>): Promise<Result> {
    const onTransient = (error?: QuorateError) => {
      this.storeError = error
    }
    return retry({ ...retryPolicy(this.#runtime, signal), onTransient }, request).finally(onTransient)
  }

  async #followQueue(signal: AbortSignal): Promise<void> {
    const transaction: WatchChange[] = []
    for await (const change of watchChanges(this.#kv, this.#runtime, { prefix: this.prefix }, signal)) {
      signal.throwIfAborted()
      if (typeof change === 'string') {
        transaction.length = 0
        this.#watch = change === 'watching' ? Symbol() : null
        await this.#retry(signal, () => this.read())
      } else {
        transaction.push(change)
        if (change.isLast !== false) this.#apply(transaction.splice(0))
      }
    }
  }

  /** When the blocker is gone, it reads the waiters and further blockers, until one of those exists or none is left. */
  async #followBlocker(key: string, signal: AbortSignal): Promise<void> {
    await untilDeleted(this.#kv, this.#runtime, key, signal, (read) => this.#retry(signal, read))
    signal.throwIfAborted()
    const waiters = this.#placed.items
    // The waiter of a semaphore may have taken a permit, which only a scan reveals.
    if (waiters[0]?.permits !== undefined) return this.#follow(this.prefix)
    this.known.onDeleted(key)
    const isNext = waiters.length === 1 && this.known.countAhead(waiters[0]!) === 0
    for (let limit = firstCheckKeys; !isNext; limit = laterCheckKeys) {
      const blockers = this.known.blockersOf(waiters[0]!, limit)
      const entries = [...blockers, ...waiters]
      const keys = entries.map((entry) => entry.key)
      const found = await this.#retry(signal, () => this.#kv.getMany(keys, { signal }))
      signal.throwIfAborted()
      const gone = entries.filter(({ revision }, index) => found[index]?.revision !== revision)
      for (const entry of gone) this.known.onDeleted(entry.key)
      if (blockers.length < limit || blockers.some((entry) => this.known.has(entry))) break
    }
    this.#review()
  }

  #review(): void {
    for (const key of this.#waiters.keys()) this.#dismissIfGone(key)
    this.#advance()
  }

  #apply(transaction: readonly WatchChange[]): void {
    for (const { type, key, revision } of transaction) {
      const entry = parseEntry(this.prefix, { key, revision, value: noValue })
      if (entry === undefined) continue
      this.known.onEvent(type, entry)
      this.#dismissIfGone(entry.key)
    }
    // Whatever has deleted a holder, such as `clear`, may have deleted its successors too. So all the events that have
    // arrived are applied first. `defer` would be too late for the next release to share a write with the next arrival.
    if (this.#isAdvanceDue) return
    this.#isAdvanceDue = true
    nextTick(() => {
      this.#isAdvanceDue = false
      this.#advance()
    })
  }

  close(): void {
    this.#follow(undefined)
  }
}

/** Keeps each queue for as long as an acquisition uses it. */
export class SharedQueues {
  readonly #kv: KV
  readonly #runtime: Runtime
  readonly #queues = new Map<string, SharedQueue>()

  constructor(kv: KV, runtime: Runtime) {
    this.#kv = kv
    this.#runtime = runtime
  }

  has(prefix: string): boolean {
    return this.#queues.has(prefix)
  }

  borrow(prefix: string): SharedQueue {
    const queue = this.#queues.getOrInsertComputed(prefix, () => new SharedQueue(this.#kv, this.#runtime, prefix))
    queue.users++
    return queue
  }

  giveBack(queue: SharedQueue): void {
    if (--queue.users > 0) return
    this.#queues.delete(queue.prefix)
    queue.close()
  }
}

/** Reads the current entries of a queue, in order. */
export async function readEntries(kv: KV, queue: string, options: ScanOptions): Promise<QueueEntry[]> {
  const entries: QueueEntry[] = []
  for await (const entry of kv.scan({ prefix: queue, ...options })) {
    const queueEntry = parseEntry(queue, entry)
    if (queueEntry !== undefined) entries.push(queueEntry)
  }
  return entries.sort((left, right) => left.revision - right.revision)
}
