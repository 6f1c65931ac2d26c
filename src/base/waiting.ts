/**
 * The ways to wait once: for a promise, a delay, the next tick or a wake-up. Loops are in retry.ts and control-loop.ts.
 *
 * Invariant: a wait that has ended leaves no timer or listener behind. Its timer does not keep the process alive.
 */
import type { Runtime } from './runtime.js'

export const overdue = Symbol('overdue')

/** Settles as `work` does, or resolves to `overdue` after `limitMs`. A later rejection of `work` is handled. */
export function waitAtMost<Result>(
  runtime: Runtime,
  limitMs: number,
  work: Promise<Result>,
): Promise<Result | typeof overdue> {
  return new Promise((resolve, reject) => {
    const cancel = runtime.schedule(limitMs, () => resolve(overdue))
    work.finally(cancel).then(resolve, reject)
  })
}

/** Resolves after `delayMs`, or rejects with the signal's reason if the signal aborts first. */
export function pause(runtime: Runtime, delayMs: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) return reject(signal.reason)
    const onAbort = () => {
      cancel()
      reject(signal!.reason)
    }
    const cancel = runtime.schedule(delayMs, () => {
      signal?.removeEventListener('abort', onAbort)
      resolve()
    })
    signal?.addEventListener('abort', onAbort, { once: true })
  })
}

/** Resolves after the current event loop tick, so that long work lets I/O and timers run. */
export function yieldTick(runtime: Pick<Runtime, 'defer'>): Promise<void> {
  return new Promise((resolve) => runtime.defer(resolve))
}

/** Callers that wait for an event. A wake-up is not remembered, so each must check its condition before it waits. */
export class Waiters {
  readonly #waiting = new Set<() => void>()

  /** Resolves at the next `wakeAll`, or after `limitMs`. */
  wait(runtime: Runtime, limitMs: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = () => {
        cancel()
        this.#waiting.delete(wake)
        resolve()
      }
      const cancel = runtime.schedule(limitMs, wake)
      this.#waiting.add(wake)
    })
  }

  wakeAll(): void {
    for (const wake of this.#waiting) wake()
  }
}
