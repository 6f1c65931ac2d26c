/**
 * Acquisition runs one call of `acquire`, from the first request to the store until the lock is granted or the caller
 * gives up.
 *
 * Invariants:
 * 1. A queue entry is served after all entries with a lower revision, and after no others. Those entries can only leave
 *    the queue, so an entry that one read has shown to be gone stays gone.
 * 2. An acquisition that gives up removes its entry, even if the entry was still being written. Its caller does not
 *    wait for that, but a later attempt in the same `Locks` object does, so that the entry cannot make it fail.
 * 3. When a session ends, its entries are deleted. An acquisition that still wants the lock joins the queue again, in a
 *    new session.
 * 4. A waiter of a semaphore takes a permit when the holders and the waiters ahead of it leave one free, in the same
 *    transaction in which it leaves the waiting queue. So of all holders, the one that joined last has counted the
 *    others.
 */

import { type QuorateError, UnavailableError } from '../base/errors.js'
import { hostName } from '../base/host-name.js'
import { isTransient } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { CallWindow, WindowCall } from '../kv/order/call-window.js'
import { queueLengthOf } from '../protocol/keys/lock-entries.js'
import { type HandleContext, HeldLock } from './handle.js'
import { Interrupt } from './interrupt.js'
import {
  blockerOf,
  encodeRecord,
  entryKey,
  type LockMode,
  namePrefix,
  type QueueKind,
  queuePrefix,
} from './queue-entries.js'
import type { Session } from './session.js'
import type { SharedQueue, SharedQueues } from './shared-queue.js'
import { ignore, retryDelayMs } from './waiting.js'

/** The state that the parts of one `Locks` object share. */
export interface LockContext extends HandleContext {
  readonly runtime: Runtime
  readonly queues: SharedQueues
  readonly window: CallWindow
  /** For each queue, resolves when the entries of the acquisitions that have given up are gone. It never rejects. */
  readonly leaving: Map<string, Promise<unknown>>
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

interface WrittenEntry {
  readonly key: string
  readonly revision: number
  /** Whether the write has shown that nothing blocks the entry. */
  readonly isUnblocked: boolean
}

/** Thrown internally when someone else has deleted this acquisition's queue entry. */
const entryDeleted = new Error('The lock queue entry was deleted')

export class Acquisition {
  readonly #context: LockContext
  readonly #request: LockRequest
  /** Aborts the acquisition. The caller gets its reason. */
  readonly #stop: Interrupt
  /** The prefix of the entries that can block this acquisition. */
  readonly #rivalsPrefix: string
  /** Null as long as nobody here has had to read the queue. `run` gives it back. */
  #borrowed: SharedQueue | null = null
  readonly #window: WindowCall
  #lastStoreError: QuorateError | undefined
  #isAwaitingStore = false
  #isWritingEntry = false
  /** When the acquisition joined the queue. A permit, which is written later, records the same time. */
  #sinceMs = 0

  constructor(context: LockContext, request: LockRequest, stop: Interrupt) {
    this.#context = context
    this.#request = request
    this.#stop = stop
    this.#window = context.window.begin(request.timeoutMs, (admitted) => stop.race(admitted), request.name)
    const { prefix, queues } = context
    this.#rivalsPrefix = request.permits === undefined ? this.#queuePrefix('lock') : namePrefix(prefix, request.name)
    // This keeps the queue's watch open if its last waiter leaves before this one has joined.
    if (queues.has(this.#rivalsPrefix)) this.#borrowed = queues.borrow(this.#rivalsPrefix)
  }

  get #queue(): SharedQueue {
    this.#borrowed ??= this.#context.queues.borrow(this.#rivalsPrefix)
    return this.#borrowed
  }

  /** The store error that is currently delaying the acquisition, if any. It becomes the `cause` of a timeout. */
  get storeError(): QuorateError | undefined {
    if (!this.#isAwaitingStore) return this.#borrowed?.storeError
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
      if (this.#borrowed !== null) this.#context.queues.giveBack(this.#borrowed)
    }
  }

  async #runInSessions(): Promise<HeldLock | null> {
    for (;;) {
      this.#stop.throwIfAborted()
      const session = this.#context.session(this.#request.ttlMs)
      // This ends the waits in this session.
      const interrupt = new Interrupt(this.#stop, session.ended)
      try {
        return await this.#runInSession(session, interrupt)
      } catch (error) {
        this.#stop.throwIfAborted()
        if (!session.hasEnded && error !== entryDeleted) throw error
      } finally {
        interrupt.release()
      }
    }
  }

  async #runInSession(session: Session, interrupt: Interrupt): Promise<HeldLock | null> {
    const { runtime } = this.#context
    const { name, permits, mayWait } = this.#request
    if (!mayWait && (await this.#isTaken(interrupt))) return null
    const id = session.newEntryId()
    this.#sinceMs = runtime.wallClockMs()
    const watch = this.#borrowed?.watch ?? null
    /** The acquisition's current entry, which may still be being written. */
    let pendingEntry = this.#enqueue(session, id)
    let held: HeldLock | null = null
    try {
      let entry = await this.#awaitWrite(pendingEntry, interrupt)
      if (!entry.isUnblocked && !(await this.#waitUntilUnblocked(entry, watch, interrupt))) return null
      if (permits !== undefined) {
        pendingEntry = this.#takePermit(session, entry, id)
        entry = await this.#awaitWrite(pendingEntry, interrupt)
      }
      interrupt.throwIfAborted()
      if (session.hasEnded) throw session.ended.reason
      held = new HeldLock(this.#context, session, { name, key: entry.key, revision: entry.revision })
      this.#context.emit('acquired', held)
      return held
    } finally {
      if (held === null) this.#leave(pendingEntry.then(({ key }) => session.removeEntry(key)).catch(ignore))
    }
  }

  #leave(removal: Promise<unknown>): void {
    const { leaving } = this.#context
    const forget = () => {
      if (leaving.get(this.#rivalsPrefix) === all) leaving.delete(this.#rivalsPrefix)
    }
    const all: Promise<void> = Promise.all([leaving.get(this.#rivalsPrefix), removal]).then(forget, forget)
    leaving.set(this.#rivalsPrefix, all)
    this.#context.trackTask(all)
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

  async #enqueue(session: Session, id: string): Promise<WrittenEntry> {
    const { mode, permits } = this.#request
    const kind = permits === undefined ? 'lock' : 'door'
    const key = entryKey(permits === undefined ? this.#rivalsPrefix : this.#queuePrefix(kind), id, mode)
    const written = await session.addEntry(key, this.#entryValue(kind))
    return { key, revision: written.revision, isUnblocked: queueLengthOf(written) <= (permits ?? 1) }
  }

  /** Replaces the entry in a semaphore's waiting queue with a permit. */
  async #takePermit(session: Session, waitingEntry: WrittenEntry, id: string): Promise<WrittenEntry> {
    const key = entryKey(this.#queuePrefix('permit'), id, this.#request.mode)
    const revision = await session.replaceEntry(waitingEntry.key, key, this.#entryValue('permit'))
    if (revision !== null) return { key, revision, isUnblocked: true }
    session.forgetEntry(waitingEntry.key)
    throw entryDeleted
  }

  async #awaitWrite(pendingEntry: Promise<WrittenEntry>, interrupt: Interrupt): Promise<WrittenEntry> {
    this.#isAwaitingStore = true
    this.#isWritingEntry = true
    const entry = await this.#window.send(() => interrupt.race(pendingEntry))
    this.#isWritingEntry = false
    this.#isAwaitingStore = false
    return entry
  }

  /** Sends a request, and retries it until the store responds. `retry` would need a signal even for the first attempt. */
  #send<Response>(send: () => Promise<Response>, interrupt: Interrupt): Promise<Response> {
    const { runtime } = this.#context
    this.#isAwaitingStore = true
    return this.#window.send(async () => {
      for (let retries = 0; ; retries++) {
        interrupt.throwIfAborted()
        try {
          const response = await interrupt.race(send())
          this.#isAwaitingStore = false
          this.#lastStoreError = undefined
          return response
        } catch (error) {
          if (!isTransient(error, { idempotent: false })) throw error
          this.#lastStoreError = error as QuorateError
          await pause(runtime, retryDelayMs(runtime, retries), interrupt.signal)
        }
      }
    })
  }

  /**
   * Waits until no entry ahead blocks this one. Resolves to false if one does and this acquisition may not wait.
   * `watch` is the queue's watch from before the entry was written.
   */
  async #waitUntilUnblocked(
    { key, revision }: WrittenEntry,
    watch: symbol | null,
    interrupt: Interrupt,
  ): Promise<boolean> {
    const queue = this.#queue
    const { name, mode, permits, mayWait } = this.#request
    const own = { key, revision, mode, permits }
    queue.known.onWritten(own)
    if (!mayWait && permits !== undefined) return !(await this.#isFull(permits, interrupt, revision))
    if (!mayWait || watch === null || watch !== queue.watch) {
      await this.#send(() => queue.read(), interrupt)
      if (!queue.known.has(own)) throw entryDeleted
      if (!queue.known.isBlocked(own)) return true
      if (!mayWait) return false
    }
    interrupt.throwIfAborted()
    // A promise carries the caller's async context to the event.
    let onPlaced: (ahead: number) => void = ignore
    new Promise<number>((resolve) => {
      onPlaced = resolve
    }).then((position) => this.#context.emit('waiting', { name, position }), ignore)
    try {
      if (await interrupt.race(queue.untilTurn(own, onPlaced))) return true
      throw entryDeleted
    } finally {
      queue.leave(key)
    }
  }

  /**
   * Whether a new entry would have to wait. A caller that may not wait asks first, because the entries of failed
   * attempts would make other attempts fail.
   */
  async #isTaken(interrupt: Interrupt): Promise<boolean> {
    const { mode, permits } = this.#request
    const leaving = this.#context.leaving.get(this.#rivalsPrefix)
    if (leaving !== undefined) await this.#send(() => leaving, interrupt)
    if (permits !== undefined) return this.#isFull(permits, interrupt)
    return blockerOf(mode, await this.#send(() => this.#queue.read(), interrupt)) !== undefined
  }

  /**
   * Whether the holders, and the waiters before `revision`, need all permits. The pages of a scan show different moments,
   * so only the callers that two scans show are known to have been there together. Before the entry is written, a
   * doubt counts as a free permit. Afterwards doubts end, because later callers leave a permit for that entry.
   */
  async #isFull(permits: number, interrupt: Interrupt, revision = Number.POSITIVE_INFINITY): Promise<boolean> {
    for (let earlier = new Set<string>(), reads = 0; reads < 2 || Number.isFinite(revision); reads++) {
      const entries = await this.#send(() => this.#queue.read(), interrupt)
      const ids = new Set(entries.filter((entry) => entry.isPermit || entry.revision < revision).map(({ id }) => id))
      if (ids.size < permits) break
      if (ids.intersection(earlier).size >= permits) return true
      earlier = ids
    }
    return false
  }
}
