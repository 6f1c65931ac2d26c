/** Waiting: for a store that is away, and for a key to go. */
import { OverloadedError, type QuorateError, UnavailableError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import type { Runtime } from '../base/runtime.js'
import type { KV, Watch, WatchOptions } from '../engine/kv/kv.js'

const firstTroubleMs = 50
const maximumTroubleMs = 1000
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

/** Nothing was done, and the same may be done later. */
function isTrouble(error: unknown): error is QuorateError {
  return error instanceof UnavailableError || error instanceof OverloadedError
}

/** Asks the store again for as long as it is away. Rejects with the signal's reason, and with what will not pass. */
export async function persist<Value>(
  runtime: Runtime,
  signal: AbortSignal,
  ask: () => Promise<Value>,
  onTrouble: (error: QuorateError) => void = ignore,
): Promise<Value> {
  for (let delayMs = firstTroubleMs; ; delayMs = Math.min(2 * delayMs, maximumTroubleMs)) {
    signal.throwIfAborted()
    try {
      return await ask()
    } catch (error) {
      if (!isTrouble(error)) throw error
      onTrouble(error)
      await pause(runtime, delayMs * (0.5 + 0.5 * runtime.random()), signal)
    }
  }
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
): AsyncGenerator<'put' | 'delete' | 'look', never, void> {
  for (;;) {
    signal.throwIfAborted()
    const watch = openWatch(kv, { ...range, signal })
    try {
      if (watch !== null) {
        await watch.ready
        yield 'look'
        for await (const { type } of watch) if (type !== 'bookmark') yield type
      }
    } catch {
      // It is looked at now and then, and watched anew.
    } finally {
      watch?.close().catch(ignore)
    }
    await pause(runtime, pollMs * (0.5 + runtime.random()), signal)
    yield 'look'
  }
}

function openWatch(kv: KV, options: WatchOptions): Watch | null {
  try {
    return typeof kv.watch === 'function' ? kv.watch(options) : null
  } catch {
    return null
  }
}
