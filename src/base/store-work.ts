/**
 * StoreWork lists the application's work that runs on one store: the functions of locks, queue workers and undos.
 * Those layers know only the store's `kv`, so this is how a shutdown finds them.
 *
 * Invariant: an entry stays until its outcome is stored, that is, until its lock is released or its jobs are settled.
 */
import { sharedAcrossReloads } from './package-files.js'
import { sharedController } from './signals.js'
import { Waiters } from './waiting.js'

/** A call of `lock.run` or `withLock` that has got its lock. */
export interface LockFunction {
  /** The key of the lock's queue entry. */
  readonly key: string
  /** How long the entry lasts without a renewal. */
  readonly expiryMs: number
  /** False while the lock is being released. */
  isRunning: boolean
}

export interface StoppableWorker {
  close(options: { readonly signal: AbortSignal }): Promise<void>
}

export class StoreWork {
  readonly functions = new Set<LockFunction>()
  readonly workers = new Set<StoppableWorker>()
  /** The number of running calls of `undoOutput`, which no other node would finish. */
  undos = 0
  /** Woken when a function has ended, and when its lock is released. */
  readonly changes = new Waiters()
  /** Aborts when no more locks are granted. */
  readonly granting = sharedController()
  /** Aborts when loops over changes should end. */
  readonly watching = sharedController()
  isShuttingDown = false
  /** The store's default timeout, for the waits of the layers above it. */
  requestTimeoutMs = 10_000
}

const works = sharedAcrossReloads('works', new WeakMap<object, StoreWork>())

export function workOf(kv: object): StoreWork {
  if (!works.has(kv)) works.set(kv, new StoreWork())
  return works.get(kv)!
}
