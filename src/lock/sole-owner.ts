/**
 * Passes the locks of a local store from one owner of its directory to the next. Leases do not run in between, so a
 * dead owner's locks are deleted instead of being left to expire.
 *
 * Invariant: the lock of a function that was still running when its store closed stays taken for its TTL.
 */
import type { KV } from '../kv/kv.js'
import { entryKeySuffix } from '../protocol/keys/lock-entries.js'

const writeTimeoutMs = 2000

/** The value is the time of the wall clock until which the entry must stay. */
const markerOf = (entryKey: string) => `quorate/running-lock/${entryKeySuffix.exec(entryKey)?.[0]}`

/** Call it just before the store closes. */
export async function keepRunningLocks(kv: KV): Promise<void> {
  const nowMs = kv.context.runtime.wallClockMs()
  const running = [...kv.context.work.functions].filter(({ isRunning }) => isRunning)
  // A store that has failed must still close.
  await Promise.allSettled(
    running.map(({ key, expiryMs }) =>
      kv.put(markerOf(key), `${nowMs + expiryMs}`, { ttlMs: expiryMs, timeoutMs: writeTimeoutMs }),
    ),
  )
}

/** Deletes the queue entries of the earlier owners. Call it before any lock is acquired. */
export async function clearEarlierLocks(kv: KV, prefix: string): Promise<void> {
  const clear = async (key: string) => {
    const untilMs = Number(Buffer.from((await kv.get(markerOf(key)))?.value ?? []).toString())
    if (untilMs <= kv.context.runtime.wallClockMs()) await kv.delete(key)
  }
  const keys: string[] = []
  for await (const { key } of kv.scan({ prefix, keysOnly: true })) keys.push(Buffer.from(key).toString())
  await Promise.all(keys.filter((key) => entryKeySuffix.test(key)).map(clear))
}
