/** The ways in which the lock layer waits: for an unavailable store to recover, and for keys to change. */

import type { RetryOptions } from '../base/retry.js'
import { backoff, jitter } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { KV, Watch, WatchOptions } from '../kv/kv.js'

const firstRetryDelayMs = 50
const maxRetryDelayMs = 1000
/** The average polling interval when no watch is available. */
const pollMs = 400

export function ignore(): void {}

/**
 * The lock layer's retry policy: retry with exponential backoff and jitter for as long as the store is unavailable or
 * overloaded, until the signal aborts. A call whose outcome is unknown is not repeated.
 */
export function retryPolicy(runtime: Runtime, signal: AbortSignal): RetryOptions {
  const delayMs = (retries: number) => jitter(runtime, backoff(retries, firstRetryDelayMs, maxRetryDelayMs), 0.5, 1)
  return { runtime, signal, idempotent: false, delayMs }
}

/**
 * Yields whenever a key or a range may have changed: the type of the watch event, or `check` if the caller has to read
 * to find out. The first value is `check`, and no change after it is missed. If the store has no watches, or the watch
 * fails, `check` is yielded periodically.
 */
export async function* watchChanges(
  kv: KV,
  runtime: Runtime,
  range: Pick<WatchOptions, 'key' | 'prefix'>,
  signal: AbortSignal,
): AsyncGenerator<'put' | 'delete' | 'check', never, void> {
  for (;;) {
    signal.throwIfAborted()
    const watch = openWatch(kv, { ...range, signal })
    try {
      if (watch !== null) {
        await watch.ready
        yield 'check'
        for await (const { type } of watch) if (type !== 'bookmark') yield type
      }
    } catch {
      // Fall back to one poll, and then try to watch again.
    } finally {
      watch?.close().catch(ignore)
    }
    await pause(runtime, jitter(runtime, pollMs, 0.5, 1.5), signal)
    yield 'check'
  }
}

function openWatch(kv: KV, options: WatchOptions): Watch | null {
  try {
    return typeof kv.watch === 'function' ? kv.watch(options) : null
  } catch {
    return null
  }
}
