/**
 * HeldLock: a lock while it is held.
 *
 * Invariants:
 * 1. It is held for as long as its session lasts and its place stands.
 * 2. Once lost or released, a handle stays so. Whoever looks at it after its time is over finds it lost, whatever
 *    timers did.
 */
import { InvalidArgumentError } from '../base/errors.js'
import { punctualSignal } from '../base/held-time.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import type {
  DeleteResult,
  Fence,
  KeyLike,
  KV,
  PutOptions,
  ValueLike,
  WriteOptions,
  WriteResult,
} from '../engine/kv/kv.js'
import { hasTag } from '../engine/kv/sharding.js'
import { LockLostError, type LockLostReason, LockNotHeldError } from './errors.js'
import type { Session, SessionHandle, Tell } from './session.js'
import type { LockHandle, ReleaseResult } from './types.js'

export interface Grant {
  readonly name: string
  /** Of the place. */
  readonly key: string
  readonly revision: number
}

/** What all handles of a `Locks` object share. */
export interface HandleContext {
  readonly kv: KV
  /** What all keys of locks begin with. */
  readonly prefix: string
  readonly tell: Tell
}

export class HeldLock implements LockHandle, SessionHandle {
  readonly name: string
  readonly token: bigint
  readonly key: string
  readonly #session: Session
  readonly #context: HandleContext
  /** Null until somebody wants its signal: that costs as much as all else here. */
  #lost: AbortController | null = null
  #lostBy: LockLostError | null = null
  #released: Promise<ReleaseResult> | null = null

  constructor(context: HandleContext, session: Session, { name, key, revision }: Grant) {
    this.name = name
    this.token = BigInt(revision)
    this.key = key
    this.#session = session
    this.#context = context
    session.handles.add(this)
  }

  /** Whether the session is over now. Being asked, it tells its handles. */
  get #isOver(): boolean {
    return this.#released === null && this.#session.isOver
  }

  get signal(): AbortSignal {
    if (this.#lost === null) {
      this.#lost = new AbortController()
      punctualSignal(this.#lost, () => this.#isOver)
      if (this.#lostBy !== null) this.#lost.abort(this.#lostBy)
    }
    return this.#lost.signal
  }

  get held(): boolean {
    return !this.#isOver && this.#released === null && this.#lostBy === null
  }

  get suspended(): boolean {
    return this.held && this.#session.isSuspended
  }

  assertHeld(): void {
    if (this.held) return
    throw this.#lostBy ?? new LockNotHeldError(this.name)
  }

  guard(): Fence {
    if (hasTag(this.#context.prefix + this.name)) return { key: this.key, revision: Number(this.token) }
    throw new InvalidArgumentError(
      `lock "${this.name}" has no guard: give it a name with a {tag} that the guarded keys have too, like "{order 7}"`,
    )
  }

  async put(key: KeyLike, value: ValueLike, options: Omit<PutOptions, 'fence'> = noOptions): Promise<WriteResult> {
    return this.#context.kv.put(key, value, { ...checkOptions(optionTable.put, options), fence: this.guard() })
  }

  async delete(key: KeyLike, options: Omit<WriteOptions, 'fence'> = noOptions): Promise<DeleteResult> {
    return this.#context.kv.delete(key, { ...checkOptions(optionTable.write, options), fence: this.guard() })
  }

  /** Counts the lock as lost from now on. */
  lose(why: LockLostReason, cause?: unknown): LockLostError {
    if (this.#lostBy !== null) return this.#lostBy
    this.#lostBy = new LockLostError(this.name, this.token, why, { cause })
    this.#session.handles.delete(this)
    this.#lost?.abort(this.#lostBy)
    this.#context.tell('lost', this.#lostBy)
    return this.#lostBy
  }

  release(): Promise<ReleaseResult> {
    // A loss that nobody has looked for counts as well.
    void this.#isOver
    this.#released ??= this.#release()
    return this.#released
  }

  async #release(): Promise<ReleaseResult> {
    const session = this.#session
    session.handles.delete(this)
    // A lost lock is given back too: its place may still stand in the way of others.
    const dropping = session.drop(this.key)
    if (this.#lostBy !== null) {
      dropping.catch(() => {})
      return { released: false, lost: this.#lostBy }
    }
    try {
      if (!(await dropping)) return { released: false, lost: this.lose('revoked') }
      this.#context.tell('released', this)
      return { released: true }
    } catch (error) {
      return { released: false, lost: this.lose(session.lostWhy, error) }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }
}
