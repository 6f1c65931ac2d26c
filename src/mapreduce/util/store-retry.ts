/** The policy by which a job retries idempotent store operations while the store is unavailable. */
import type { RetryOptions } from '../../base/retry.js'

/** How long the store may be unavailable before a job gives up. */
export const storeTimeoutMs = 60_000

/** Options for `retry`, to which the caller adds its runtime and signal. */
export const storeRetry = {
  idempotent: true,
  delayMs: 200,
  timeoutMs: storeTimeoutMs,
} as const satisfies Partial<RetryOptions>
