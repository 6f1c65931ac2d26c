/**
 * Decides which errors are transient, retries a task after them, polls a condition, and computes the delays of both.
 *
 * Invariant: a call whose outcome is unknown is repeated only when the caller declares it idempotent.
 */
import { OutcomeUnknownError, QuorateError } from './errors.js'
import type { Runtime } from './runtime.js'
import { overdue, pause, waitAtMost } from './waiting.js'

export interface Idempotence {
  /** Whether the call may safely take effect twice. Only then is an `OutcomeUnknownError` transient. */
  readonly idempotent: boolean
}

/** Whether repeating the call that threw this error is safe and may succeed. */
export function isTransient(error: unknown, { idempotent }: Idempotence): boolean {
  return error instanceof QuorateError && (error.retryable || (idempotent && error instanceof OutcomeUnknownError))
}

export interface RetryOptions extends Idempotence {
  readonly runtime: Runtime
  /** The delay before the next attempt. A function gets the number of earlier retries, starting at 0. */
  readonly delayMs: number | ((retries: number) => number)
  /** No retry is scheduled after this time; the last error is thrown instead. Default: no limit. */
  readonly timeoutMs?: number | undefined
  /** Stops the retries, and `retry` rejects with its reason. It does not interrupt a running attempt. */
  readonly signal?: AbortSignal | undefined
  /** Called with each transient error. */
  readonly onTransient?: ((error: QuorateError) => void) | undefined
}

/** Runs a task until it succeeds, throws an error that is not transient, times out or is aborted. */
export async function retry<Result>(options: RetryOptions, task: () => Promise<Result>): Promise<Result> {
  const { runtime, delayMs, timeoutMs = Number.POSITIVE_INFINITY, signal, onTransient } = options
  const deadlineMs = runtime.nowMs() + timeoutMs
  for (let retries = 0; ; retries++) {
    signal?.throwIfAborted()
    try {
      return await task()
    } catch (error) {
      if (!isTransient(error, options)) throw error
      onTransient?.(error as QuorateError)
      signal?.throwIfAborted()
      if (runtime.nowMs() >= deadlineMs) throw error
      await pause(runtime, typeof delayMs === 'number' ? delayMs : delayMs(retries), signal)
    }
  }
}

/**
 * Tries targets in order, and resolves to the first result that is not undefined, if any. The next attempt starts when
 * all earlier ones have ended, or after `delayMs`, so a silent target does not cost its whole timeout.
 */
export async function hedge<Target, Result>(
  runtime: Runtime,
  delayMs: number,
  targets: readonly Target[],
  attempt: (target: Target) => Promise<Result | undefined>,
): Promise<Result | undefined> {
  const started: Promise<Result | undefined>[] = []
  const first = () =>
    new Promise<Result | undefined>((resolve, reject) => {
      for (const each of started) each.then((result) => result !== undefined && resolve(result), reject)
      Promise.all(started).then(() => resolve(undefined), reject)
    })
  for (const target of targets) {
    started.push(attempt(target))
    const result = await waitAtMost(runtime, delayMs, first())
    if (result !== undefined && result !== overdue) return result
  }
  return first()
}

export interface PollOptions extends Pick<RetryOptions, 'runtime' | 'delayMs'> {
  /** The first check that fails after this time is the last. Default: no limit. */
  readonly timeoutMs?: number
  /** Interrupts the delay between two checks, and `pollUntil` rejects with its reason. */
  readonly signal?: AbortSignal | undefined
}

/** Checks a condition at once and after each delay. Resolves to true when it holds, and to false at the timeout. */
export async function pollUntil(options: PollOptions, isDone: () => boolean | Promise<boolean>): Promise<boolean> {
  const { runtime, delayMs, timeoutMs = Number.POSITIVE_INFINITY, signal } = options
  const deadlineMs = runtime.nowMs() + timeoutMs
  for (let retries = 0; !(await isDone()); retries++) {
    if (runtime.nowMs() >= deadlineMs) return false
    await pause(runtime, typeof delayMs === 'number' ? delayMs : delayMs(retries), signal)
  }
  return true
}

/** Returns a delay that starts at `firstMs`, and grows by `factor` with each earlier retry, up to `maxMs`. */
export function backoff(retries: number, firstMs: number, maxMs: number, factor = 2): number {
  return Math.min(firstMs * factor ** retries, maxMs)
}

/** Returns a delay between polls that prolongs a wait by about a quarter at most, within the given limits. */
export function proportionalDelay(waitedMs: number, minMs: number, maxMs: number): number {
  return Math.min(Math.max(minMs, waitedMs / 4), maxMs)
}

/** Multiplies a delay by a random factor between `from` and `to`, so that callers that began together drift apart. */
export function jitter(source: Pick<Runtime, 'random'>, delayMs: number, from: number, to: number): number {
  return delayMs * (from + (to - from) * source.random())
}
