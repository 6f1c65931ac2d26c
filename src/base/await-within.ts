/** Limits the wait for a promise that knows no deadline itself, such as that of an application's function. */
import { UnavailableError } from './errors.js'
import type { Cancel, Runtime } from './runtime.js'
import { type Wait, whenAborted } from './signals.js'

/**
 * Waits for a promise until the call times out or is aborted, or the store closes. `what` completes the sentence "The
 * deadline passed before".
 */
export type AwaitWithin = <Result>(promise: PromiseLike<Result>, next: () => Wait, what: string) => Promise<Result>

/** Creates a store's `AwaitWithin`. The promise always gets a rejection handler, because it may fail after the wait. */
export function createAwaitWithin(runtime: Runtime, requestTimeoutMs: number, closed: AbortSignal): AwaitWithin {
  return (pending, next, what) =>
    new Promise((resolve, reject) => {
      let cancelTimer: Cancel | undefined
      let leaveSignal: Cancel | undefined
      let leaveClosed: Cancel | undefined
      const end = <Value>(settle: (value: Value) => void, value: Value) => {
        leaveSignal?.()
        leaveClosed?.()
        cancelTimer?.()
        settle(value)
      }
      pending.then(
        (value) => end(resolve, value),
        (error) => end(reject, error),
      )
      const { timeoutMs = requestTimeoutMs, signal } = next()
      if (signal?.aborted) return reject(signal.reason)
      if (closed.aborted) return reject(closed.reason)
      leaveSignal = signal && whenAborted(signal, () => end(reject, signal.reason))
      leaveClosed = whenAborted(closed, () => end(reject, closed.reason))
      const onTimeout = () => end(reject, new UnavailableError(`The deadline passed before ${what}`, 'TIMEOUT'))
      if (Number.isFinite(timeoutMs)) cancelTimer = runtime.schedule(timeoutMs, onTimeout)
    })
}
