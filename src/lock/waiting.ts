/** The ways in which the lock layer waits: for an unavailable store to recover, and for keys to change. */

import type { RetryOptions } from '../base/retry.js'
import { backoff, jitter } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { ownWatch } from '../base/store-work.js'
import { pause } from '../base/waiting.js'
import type { KV, Watch, WatchChange, WatchOptions } from '../kv/kv.js'

const firstRetryDelayMs = 50
const maxRetryDelayMs = 1000
/** The average polling interval while the watch fails. */
const pollMs = 400

export function ignore(): void {}

/**
 * The lock layer's retry policy: retry with exponential backoff and jitter for as long as the store is unavailable or
 * overloaded, until the signal aborts. A call whose outcome is unknown is not repeated.
 */
export function retryPolicy(runtime: Runtime, signal: AbortSignal): RetryOptions {
  return { runtime, signal, idempotent: false, delayMs: (retries) => retryDelayMs(runtime, retries) }
}

export function retryDelayMs(runtime: Runtime, retries: number): number {
  return jitter(runtime, backoff(retries, firstRetryDelayMs, maxRetryDelayMs), 0.5, 1)
}

/**
 * Yields whenever a key or a range may have changed: an event, or a string if the caller has to read to find out.
 * After `watching`, every change has an event. If the watch fails, `polling` is yielded at
 * once and then periodically.
 */
export async function* watchChanges(
  kv: KV,
  runtime: Runtime,
  range: Pick<WatchOptions, 'key' | 'prefix'>,
  signal: AbortSignal,
): AsyncGenerator<WatchChange | 'watching' | 'polling', never, void> {
  for (;;) {
    signal.throwIfAborted()
    let watch: Watch | undefined
    try {
      watch = ownWatch(kv.watch({ ...range, signal }))
      await watch.ready
      yield 'watching'
      for await (const event of watch) if (event.type !== 'bookmark') yield event
    } catch {
      // Fall back to one poll, and then try to watch again.
    } finally {
      watch?.close().catch(ignore)
    }
    signal.throwIfAborted()
    yield 'polling'
    await pause(runtime, jitter(runtime, pollMs, 0.5, 1.5), signal)
  }
}

/** `send` repeats a read until the store responds. */
export async function untilDeleted(
  kv: KV,
  runtime: Runtime,
  key: string,
  signal: AbortSignal,
  send: (read: () => Promise<unknown>) => Promise<unknown>,
): Promise<void> {
  for await (const change of watchChanges(kv, runtime, { key }, signal)) {
    if (typeof change !== 'string' && change.type === 'delete') return
    if ((await send(() => kv.get(key, { signal }))) === undefined) return
  }
}
