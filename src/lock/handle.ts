/**
 * HeldLock is the handle of a granted lock.
 *
 * Invariants:
 * 1. The lock is held for as long as its session lasts and its queue entry exists.
 * 2. A handle that is lost or released stays that way. A handle that is read after its lease has expired reports the
 *    loss, even if no timer has fired yet.
 */

import { detached } from '../base/detached.js'
import { selfCheckingSignal } from '../base/held-time.js'
import { checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import type { Runtime } from '../base/runtime.js'
import { waitFor } from '../base/signals.js'
import type {
  DeleteResult,
  Fence,
  KeyLike,
  KV,
  PutOptions,
  ValueLike,
  WaitOptions,
  WriteOptions,
  WriteResult,
} from '../kv/kv.js'
import { LockLostError, type LockLostReason, LockNotHeldError } from './errors.js'
import { lockShapes } from './option-shapes.js'
import type { EmitEvent, Session, SessionHandle } from './session.js'
import type { LockHandle, ReleaseResult } from './types.js'

export interface Grant {
  readonly name: string
  /** The key of the queue entry. */
  readonly key: string
  readonly revision: number
}

/** The state that all handles of one `Locks` object share. */
export interface HandleContext {
  readonly kv: KV
  readonly runtime: Runtime
  /** The prefix of all lock keys. */
  readonly prefix: string
  readonly emit: EmitEvent
}

export class HeldLock implements LockHandle, SessionHandle {
  readonly name: string
  readonly token: bigint
  readonly key: string
  readonly #session: Session
  readonly #context: HandleContext
  /** Created on the first use of `signal`, because a controller costs as much as the rest of the handle. */
  #lost: AbortController | null = null
  #lostError: LockLostError | null = null
  #released: Promise<ReleaseResult> | null = null

  constructor(context: HandleContext, session: Session, { name, key, revision }: Grant) {
    this.name = name
    this.token = BigInt(revision)
    this.key = key
    this.#session = session
    this.#context = context
    session.handles.add(this)
  }

  static sessionOf(handle: HeldLock): Session {
    return handle.#session
  }

  /** Whether the session has ended. Reading this makes an expired session notify its handles. */
  get #hasSessionEnded(): boolean {
    return this.#released === null && this.#session.hasEnded
  }

  get signal(): AbortSignal {
    if (this.#lost === null) {
      this.#lost = new AbortController()
      selfCheckingSignal(this.#lost, () => this.#hasSessionEnded)
      if (this.#lostError !== null) this.#lost.abort(this.#lostError)
    }
    return this.#lost.signal
  }

  get held(): boolean {
    return !this.#hasSessionEnded && this.#released === null && this.#lostError === null
  }

  get suspended(): boolean {
    return this.held && this.#session.isSuspended
  }

  assertHeld(): void {
    if (this.held) return
    throw this.#lostError ?? new LockNotHeldError(this.name)
  }

  guard(): Fence {
    return { key: this.key, revision: Number(this.token) }
  }

  async put(key: KeyLike, value: ValueLike, options?: Omit<PutOptions, 'fence'>): Promise<WriteResult> {
    return this.#context.kv.put(key, value, {
      ...checkOptions(lockShapes.guardedPut, options),
      fence: this.guard(),
    })
  }

  async delete(key: KeyLike, options?: Omit<WriteOptions, 'fence'>): Promise<DeleteResult> {
    return this.#context.kv.delete(key, {
      ...checkOptions(lockShapes.guardedDelete, options),
      fence: this.guard(),
    })
  }

  /** Marks the lock as lost. */
  markLost(why: LockLostReason, cause?: unknown): LockLostError {
    if (this.#lostError !== null) return this.#lostError
    this.#lostError = new LockLostError(this.name, this.token, why, { cause })
    this.#session.handles.delete(this)
    // Any caller may be the first to notice that the shared lease has expired.
    detached(() => {
      this.#lost?.abort(this.#lostError)
      this.#context.emit('lost', this.#lostError!)
    })
    return this.#lostError
  }

  release(options?: WaitOptions): Promise<ReleaseResult> {
    return waitFor(() => this.#releaseOnce(), options, this.#context.runtime, `Lock "${this.name}" was not released`)
  }

  #releaseOnce(): Promise<ReleaseResult> {
    // Check the clocks first, so that a loss that nobody has noticed yet is reported too.
    void this.#hasSessionEnded
    this.#released ??= this.#release()
    return this.#released
  }

  async #release(): Promise<ReleaseResult> {
    const session = this.#session
    session.handles.delete(this)
    session.setRunning(this.key, false)
    // The entry of a lost lock is removed too, because it may still block other waiters.
    const removal = session.removeEntry(this.key)
    if (this.#lostError !== null) {
      removal.catch(() => {})
      return { released: false, lost: this.#lostError }
    }
    try {
      if (!(await removal)) return { released: false, lost: this.markLost('revoked') }
      this.#context.emit('released', this)
      return { released: true }
    } catch (error) {
      return { released: false, lost: this.markLost(session.lostReason, error) }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }
}

publicMethods(HeldLock.prototype, { subject: 'lock' })
