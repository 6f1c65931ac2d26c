/** Waiting: for a store that is away, and for a key to go. */

import { pause } from '../base/pacer.js'
import type { RetryOptions } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import type { KV, Watch, WatchOptions } from '../engine/kv/kv.js'

const firstRetryDelayMs = 50
const maxRetryDelayMs = 1000
/** Where no watch can be had. */
const pollMs = 400

export function ignore(): void {}

/** What the promise gives, or the signal's reason if that comes first. The promise is not stopped. */
export function unlessAborted<Value>(promise: Promise<Value>, signal: AbortSignal): Promise<Value> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason)
    if (signal.aborted) abort()
    else signal.addEventListener('abort', abort, { once: true })
    promise.then(resolve, reject).finally(() => signal.removeEventListener('abort', abort))
  })
}

/**
 * The lock layer's retry policy: retry with exponential backoff and jitter for as long as the store is unavailable or
 * overloaded, until the signal aborts. A call whose outcome is unknown is not repeated.
 */
export function retryPolicy(runtime: Runtime, signal: AbortSignal): RetryOptions {
  const delayMs = (retries: number) =>
    Math.min(firstRetryDelayMs * 2 ** retries, maxRetryDelayMs) * (0.5 + 0.5 * runtime.random())
  return { runtime, signal, idempotent: false, delayMs }
}

/**
 * Says when to look at a key or a range again: the type of an event, or `look`: nobody knows. The first word is `look`:
 * from there on nothing is missed. On a store without watches, or whose watch fails, it comes now and then.
 */
export async function* changes(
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
      // It is looked at now and then, and watched anew.
    } finally {
      watch?.close().catch(ignore)
    }
    await pause(runtime, pollMs * (0.5 + runtime.random()), signal)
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
