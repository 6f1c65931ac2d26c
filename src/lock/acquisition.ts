/**
 * Acquisition runs one call of `acquire`, from the first request to the store until the lock is granted or the caller
 * gives up.
 *
 * Invariants:
 * 1. A queue entry is served after all entries with a lower revision, and after no others. Those entries can only leave
 *    the queue, so an entry that one read has shown to be gone stays gone.
 * 2. An acquisition that gives up removes its entry, even if the entry was still being written.
 * 3. When a session ends, its entries are deleted. An acquisition that still wants the lock joins the queue again, in a
 *    new session.
 * 4. Only the first waiter of a semaphore takes a permit, in the same transaction in which it leaves the waiting queue.
 *    So there are never more permits than its last read has shown.
 */

import type { CallWindow, WindowCall } from '../base/call-window.js'
import { type QuorateError, UnavailableError } from '../base/errors.js'
import { hostName } from '../base/host-name.js'
import { retry } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals, unlessAborted } from '../base/signals.js'
import { type HandleContext, HeldLock } from './handle.js'
import type { KnownEntry, KnownQueue } from './known-queue.js'
import type { LegacyRecords } from './legacy-records.js'
import {
  blockerOf,
  encodeRecord,
  entryKey,
  type LockMode,
  type QueueEntry,
  type QueueKind,
  queuePrefix,
} from './queue-entries.js'
import type { Session } from './session.js'
import type { SharedReads } from './shared-reads.js'
import { ignore, retryPolicy, watchChanges } from './waiting.js'

/** The state that the parts of one `Locks` object share. */
export interface LockContext extends HandleContext {
  readonly runtime: Runtime
  readonly legacyRecords: LegacyRecords
  readonly sharedReads: SharedReads
  readonly window: CallWindow
  /** Whether the application listens for the positions of waiters. */
  wantsPositions(): boolean
  /** Returns the current session for this TTL, and starts one if necessary. */
  session(ttlMs: number): Session
  /** Tracks a background task until it ends, so that `close` can wait for it. The task must not reject. */
  trackTask(task: Promise<unknown>): void
}

export interface LockRequest {
  readonly name: string
  readonly mode: LockMode
  /** The number of permits of a semaphore. Undefined for a lock. */
  readonly permits: number | undefined
  readonly label: string
  readonly ttlMs: number
  /** When false, the acquisition gives up instead of waiting. */
  readonly mayWait: boolean
  readonly timeoutMs: number
}

interface OwnEntry {
  readonly key: string
  readonly revision: number
}

/** A queue of up to this many entries is scanned at each step, which costs little more than reading single keys. */
const maxShortLength = 8
const firstCheckKeys = 64
const laterCheckKeys = 1024

/** Thrown internally when someone else has deleted this acquisition's queue entry. */
const entryDeleted = new Error('The lock queue entry was deleted')

export class Acquisition {
  readonly #context: LockContext
  readonly #request: LockRequest
  /** Aborts the acquisition. The caller gets its reason. */
  readonly #stop: AbortSignal
  readonly #window: WindowCall
  #lastStoreError: QuorateError | undefined
  #isAwaitingStore = false
  #isWritingEntry = false
  /** When the acquisition joined the queue. A permit, which is written later, records the same time. */
  #sinceMs = 0

  constructor(context: LockContext, request: LockRequest, stop: AbortSignal) {
    this.#context = context
    this.#request = request
    this.#stop = stop
    this.#window = context.window.begin(request.timeoutMs, (admitted) => unlessAborted(admitted, stop), request.name)
  }

  /** The store error that is currently delaying the acquisition, if any. It becomes the `cause` of a timeout. */
  get storeError(): QuorateError | undefined {
    if (!this.#isAwaitingStore) return undefined
    return this.#lastStoreError ?? new UnavailableError('The store has not responded', 'TIMEOUT')
  }

  /** Whether a queue entry is being written and the outcome of that write is still unknown. */
  get isWritingEntry(): boolean {
    return this.#isWritingEntry
  }

  /**
   * Resolves to the lock, or to null if the lock is taken and this acquisition may not wait. Rejects with the reason of
   * `stop`, or with a store error that is not transient.
   */
  async run(): Promise<HeldLock | null> {
    try {
      this.#isAwaitingStore = true
      const admitted = this.#window.admit()
      if (admitted !== null) await admitted
      return await this.#runInSessions()
    } finally {
      this.#window.end()
    }
  }

  async #runInSessions(): Promise<HeldLock | null> {
    for (;;) {
      this.#stop.throwIfAborted()
      const session = this.#context.session(this.#request.ttlMs)
      // This signal aborts the requests that are made in this session.
      const linked = linkSignals([this.#stop, session.ended])
      try {
        return await this.#runInSession(session, linked.signal)
      } catch (error) {
        this.#stop.throwIfAborted()
        if (!session.hasEnded && error !== entryDeleted) throw error
      } finally {
        linked.release()
      }
    }
  }

  async #runInSession(session: Session, signal: AbortSignal): Promise<HeldLock | null> {
    const { runtime, legacyRecords, sharedReads } = this.#context
    const { name, mode, permits, mayWait } = this.#request
    const queue = this.#queuePrefix(permits === undefined ? 'lock' : 'door')
    if (!mayWait && (await this.#isTaken(queue, signal))) return null
    const id = session.newEntryId()
    this.#sinceMs = runtime.wallClockMs()
    /** The acquisition's current entry, which may still be being written. */
    let pendingEntry = this.#enqueue(session, queue, id)
    let held: HeldLock | null = null
    try {
      let entry = await this.#awaitWrite(pendingEntry, signal)
      const [isUnblocked, legacyKey] = await Promise.all([
        sharedReads.withKnown(queue, (known) => this.#waitUntilUnblocked(queue, known, { ...entry, mode }, signal)),
        this.#send(() => legacyRecords.blockingKey(name, signal), signal),
      ])
      if (!isUnblocked) return null
      if (legacyKey !== undefined) {
        if (!mayWait) return null
        await this.#waitUntilDeleted(legacyKey, signal)
      }
      if (permits !== undefined) {
        if (!(await this.#waitForPermit(permits, signal))) return null
        pendingEntry = this.#takePermit(session, entry, id)
        entry = await this.#awaitWrite(pendingEntry, signal)
      }
      signal.throwIfAborted()
      if (session.hasEnded) throw session.ended.reason
      held = new HeldLock(this.#context, session, { name, ...entry })
      this.#context.emit('acquired', held)
      return held
    } finally {
      if (held === null) this.#context.trackTask(pendingEntry.then(({ key }) => session.removeEntry(key)).catch(ignore))
    }
  }

  #queuePrefix(kind: QueueKind): string {
    return queuePrefix(this.#context.prefix, this.#request.name, kind)
  }

  #entryValue(kind: QueueKind): string {
    const { name, label, ttlMs } = this.#request
    return encodeRecord({
      name,
      line: kind,
      label,
      host: hostName,
      process: process.pid,
      sinceMs: this.#sinceMs,
      ttlMs,
    })
  }

  async #enqueue(session: Session, queue: string, id: string): Promise<OwnEntry> {
    const key = entryKey(queue, id, this.#request.mode)
    return {
      key,
      revision: await session.addEntry(key, this.#entryValue(this.#request.permits === undefined ? 'lock' : 'door')),
    }
  }

  /** Replaces the entry in a semaphore's waiting queue with a permit. */
  async #takePermit(session: Session, waitingEntry: OwnEntry, id: string): Promise<OwnEntry> {
    const key = entryKey(this.#queuePrefix('permit'), id, this.#request.mode)
    const revision = await session.replaceEntry(waitingEntry.key, key, this.#entryValue('permit'))
    if (revision !== null) return { key, revision }
    session.forgetEntry()
    throw entryDeleted
  }

  async #awaitWrite(pendingEntry: Promise<OwnEntry>, signal: AbortSignal): Promise<OwnEntry> {
    this.#isAwaitingStore = true
    this.#isWritingEntry = true
    const entry = await this.#window.send(() => unlessAborted(pendingEntry, signal))
    this.#isWritingEntry = false
    this.#isAwaitingStore = false
    return entry
  }

  /** Sends a request, and retries it until the store responds. */
  async #send<Response>(send: () => Promise<Response>, signal: AbortSignal): Promise<Response> {
    this.#isAwaitingStore = true
    const onTransient = (error: QuorateError) => {
      this.#lastStoreError = error
    }
    const response = await this.#window.send(() =>
      retry({ ...retryPolicy(this.#context.runtime, signal), onTransient }, send),
    )
    this.#isAwaitingStore = false
    this.#lastStoreError = undefined
    return response
  }

  /** Reads the entries of a queue, in order. */
  #readEntries(queue: string, signal: AbortSignal): Promise<QueueEntry[]> {
    return this.#send(() => unlessAborted(this.#context.sharedReads.read(queue), signal), signal)
  }

  /** Waits until no entry ahead blocks this one. Resolves to false if one does and this acquisition may not wait. */
  async #waitUntilUnblocked(queue: string, known: KnownQueue, own: KnownEntry, signal: AbortSignal): Promise<boolean> {
    const { mayWait } = this.#request
    known.add(own)
    // Behind a known blocker the scan is put off, so that it also serves the waiters that arrive meanwhile.
    const canPutOffScan = mayWait && known.length > maxShortLength && !this.#context.wantsPositions()
    if (!canPutOffScan || known.blockersOf(own, 1).length === 0) await this.#readEntries(queue, signal)
    for (;;) {
      if (!known.has(own)) throw entryDeleted
      // Each waiter watches its nearest blocker, so that a release wakes only one of them.
      const [blocker] = known.blockersOf(own, 1)
      if (blocker === undefined) {
        if (known.isCompleteFor(own)) return true
        await this.#readEntries(queue, signal)
        continue
      }
      if (!mayWait) return false
      const ahead = known.countAhead(own)
      // No entry can be inserted ahead of this one.
      const isNext = ahead === 1 && known.isCompleteFor(own)
      this.#emitWaiting(ahead)
      await this.#waitUntilDeleted(blocker.key, signal)
      known.remove(blocker)
      if (isNext) return true
      await (known.length > maxShortLength ? this.#checkBlockers(known, own, signal) : this.#readEntries(queue, signal))
    }
  }

  /** Reads this entry and its blockers, the nearest first, until one of the blockers exists or none is left. */
  async #checkBlockers(known: KnownQueue, own: KnownEntry, signal: AbortSignal): Promise<void> {
    for (let limit = firstCheckKeys; ; limit = laterCheckKeys) {
      const entries = [own, ...known.blockersOf(own, limit)]
      const keys = entries.map(({ key }) => key)
      const found = await this.#send(() => this.#context.kv.getMany(keys, { signal }), signal)
      const gone = entries.filter(({ revision }, index) => found[index]?.revision !== revision)
      for (const entry of gone) known.remove(entry)
      if (gone.length < limit) return
    }
  }

  /**
   * `ahead` counts the entries before this one in its queue. The permit holders of a semaphore are in a separate queue.
   */
  #emitWaiting(ahead: number): void {
    const { name, permits = 0 } = this.#request
    this.#context.emit('waiting', { name, position: ahead + permits })
  }

  /** Whether a new entry would have to wait for a holder or for another waiter. */
  async #isTaken(queue: string, signal: AbortSignal): Promise<boolean> {
    const { mode, permits } = this.#request
    if (blockerOf(mode, await this.#readEntries(queue, signal)) !== undefined) return true
    return permits !== undefined && (await this.#readEntries(this.#queuePrefix('permit'), signal)).length >= permits
  }

  async #waitUntilDeleted(key: string, signal: AbortSignal): Promise<void> {
    const { kv, runtime } = this.#context
    for await (const change of watchChanges(kv, runtime, { key }, signal))
      if (change === 'delete' || (await this.#send(() => kv.get(key, { signal }), signal)) === undefined) return
  }

  /** Waits for a free permit. Resolves to false if there is none and this acquisition may not wait. */
  async #waitForPermit(permits: number, signal: AbortSignal): Promise<boolean> {
    const { kv, runtime } = this.#context
    const queue = this.#queuePrefix('permit')
    const isFree = async () => (await this.#readEntries(queue, signal)).length < permits
    if (await isFree()) return true
    if (!this.#request.mayWait) return false
    this.#emitWaiting(0)
    for await (const change of watchChanges(kv, runtime, { prefix: queue }, signal))
      if (change !== 'put' && (await isFree())) return true
    return false
  }
}
