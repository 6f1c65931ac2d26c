/**
 * Helpers for abort signals that many operations share. Node.js warns about a leak when a signal gets more than ten
 * listeners, so these helpers register a single listener per signal on behalf of all waiters.
 */

import { setMaxListeners } from 'node:events'
import { UnavailableError } from './errors.js'
import { IdMap } from './id-map.js'
import { waitShape } from './options/option-kinds.js'
import { checkOptions, checkTimeout } from './options/options.js'
import type { Runtime } from './runtime.js'

const watchers = new WeakMap<AbortSignal, { readonly waiting: IdMap<() => void>; readonly listener: () => void }>()

let nextId = 0

/**
 * Calls `onAbort` when the signal aborts, and returns a function that unsubscribes. The signal must not be aborted yet.
 */
export function whenAborted(signal: AbortSignal, onAbort: () => void): () => void {
  let watcher = watchers.get(signal)
  if (watcher === undefined) {
    const waiting = new IdMap<() => void>()
    const listener = () => {
      for (const notify of waiting.inOrder()) notify()
    }
    watcher = { waiting, listener }
    watchers.set(signal, watcher)
    signal.addEventListener('abort', listener, { once: true })
  }
  const { waiting, listener } = watcher
  const id = nextId++
  waiting.set(id, onAbort)
  return () => {
    // The last waiter removes the listener, because a signal with a listener is kept alive by the signals that it
    // follows.
    if (waiting.take(id) === undefined || waiting.size > 0) return
    watchers.delete(signal)
    signal.removeEventListener('abort', listener)
  }
}

/** Creates a controller whose signal accepts any number of listeners without a leak warning. */
export function sharedController(): AbortController {
  const controller = new AbortController()
  setMaxListeners(0, controller.signal)
  return controller
}

export interface Timeout {
  readonly runtime: Runtime
  /** The timeout in milliseconds. There is none if this is undefined or infinite. */
  readonly timeoutMs: number | undefined
  /** Creates the abort reason when the time is up. */
  readonly reason: () => unknown
}

/** Disposing of it releases it. */
export interface LinkedSignal extends Disposable {
  readonly signal: AbortSignal
  /** Aborts `signal` directly. */
  abort(reason?: unknown): void
  /** Cancels the timer and stops following the parents, without aborting. Call it when the operation has ended. */
  release(): void
}

/**
 * Creates a signal that aborts with the reason of the first parent that aborts, or when the timeout expires. Unlike
 * `AbortSignal.any`, it leaves nothing behind on a long-lived parent once it is released.
 */
export function linkSignals(parents: readonly (AbortSignal | undefined)[], timeout?: Timeout): LinkedSignal {
  const controller = sharedController()
  const cleanups: (() => void)[] = []
  const release = () => {
    for (const cleanup of cleanups.splice(0)) cleanup()
  }
  const abort = (reason?: unknown) => {
    release()
    controller.abort(reason)
  }
  const linked = { signal: controller.signal, abort, release, [Symbol.dispose]: release }
  for (const parent of parents) {
    if (parent === undefined) continue
    if (parent.aborted) {
      abort(parent.reason)
      return linked
    }
    cleanups.push(whenAborted(parent, () => abort(parent.reason)))
  }
  if (timeout?.timeoutMs !== undefined && Number.isFinite(timeout.timeoutMs))
    cleanups.push(timeout.runtime.schedule(timeout.timeoutMs, () => abort(timeout.reason())))
  return linked
}

/** Stops waiting for work that cannot be aborted and leaves nothing behind, such as connecting to a cluster. */
export function unlessAborted<Result>(work: Promise<Result>, signal: AbortSignal): Promise<Result> {
  return new Promise((resolve, reject) => {
    const stopListening = signal.aborted ? reject(signal.reason) : whenAborted(signal, () => reject(signal.reason))
    work.finally(() => stopListening?.()).then(resolve, reject)
  })
}

/** The options of a call that waits. */
export interface Wait {
  readonly signal?: AbortSignal | undefined
  readonly timeoutMs?: number | undefined
}

/** Returns the signal that ends a call. `failure` is completed by "within … ms". Throws InvalidArgumentError. */
export function signalOf({ signal, timeoutMs }: Wait, runtime: Runtime, failure: string): LinkedSignal {
  checkTimeout('timeoutMs', timeoutMs ?? 0)
  const reason = () => new UnavailableError(`${failure} within ${timeoutMs} ms`, 'TIMEOUT')
  return linkSignals([signal], { runtime, timeoutMs, reason })
}

/** Validates a caller's `signal` and `timeoutMs`, and applies them to the wait for work that goes on regardless. */
export function waitFor<Result>(
  start: () => Promise<Result>,
  options: Wait | undefined,
  runtime: Runtime,
  failure: string,
): Promise<Result> {
  if (options === undefined) return start()
  const wait = async () => {
    const { signal, release } = signalOf(checkOptions(waitShape, options), runtime, failure)
    return unlessAborted(start(), signal).finally(release)
  }
  return wait()
}
