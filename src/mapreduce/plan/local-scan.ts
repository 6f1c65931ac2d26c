/**
 * A scan that reads from this node's own replicas where it has them. Map tasks that read the store run on all nodes,
 * and this spares the leaders from sending all data to every node.
 *
 * Invariants:
 * 1. The scan sees every write that was acknowledged before it began. The leaders report the index that this requires,
 *    and a replica is not used if it is behind that index or if its group reported none.
 * 2. Every key that exists throughout the scan is returned once and in order, even if shards move or replicas fall
 *    behind in the meantime.
 */

import { isTransient } from '../../base/retry.js'
import { systemRuntime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'
import type { KeyValue, ReadPosition, ScanOptions } from '../../kv/kv.js'
import type { Scanner } from './placement.js'

/** A replica that is behind usually catches up with the next heartbeat, so it is retried briefly. */
const maxTries = 20
const retryDelayMs = 25
/** A replica that returns no page within this time may be partitioned from its group. */
const pageTimeoutMs = 2000

export async function* scanLocalReplicas(
  kv: Scanner,
  range: Pick<ScanOptions, 'gte' | 'lt'>,
  signal: AbortSignal,
): AsyncGenerator<KeyValue, void, void> {
  /** The required index for each group. An unreplicated store reports none. */
  const requiredIndex = new Map<number, number>()
  const recordIndex = ({ group, index }: ReadPosition): void => {
    requiredIndex.set(group, index)
  }
  for await (const _ of kv.scan({ ...range, keysOnly: true, limit: 1, signal, onPosition: recordIndex }));
  let last: Uint8Array | undefined
  for (let triesLeft = requiredIndex.size === 0 ? 0 : maxTries; triesLeft > 0; triesLeft--) {
    let isBehind = false
    const onPosition = ({ group, index }: ReadPosition): void => {
      isBehind ||= index < (requiredIndex.get(group) ?? Number.POSITIVE_INFINITY)
    }
    const staleRead = { consistency: 'stale', timeoutMs: pageTimeoutMs, onPosition } as const
    try {
      for await (const entry of kv.scan({ ...range, gt: last, signal, ...staleRead })) {
        if (isBehind) break
        yield entry
        last = entry.key
      }
      if (!isBehind) return
    } catch (error) {
      signal.throwIfAborted()
      if (!isTransient(error, { idempotent: true })) throw error
      break
    }
    await pause(systemRuntime, retryDelayMs, signal)
  }
  yield* kv.scan({ ...range, gt: last, signal })
}
