/**
 * Decides which errors are transient, and retries a task after them.
 *
 * Invariant: a call whose outcome is unknown is repeated only when the caller declares it idempotent.
 */
import { OutcomeUnknownError, QuorateError } from './errors.js'
import type { Runtime } from './runtime.js'
import { pause } from './waiting.js'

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
