/**
 * A scan that reads from the replicas of its own node, where that has them: maps over the store run on all nodes, and
 * the leaders need not send everything to everybody.
 *
 * Invariants:
 * 1. It shows every write that was acknowledged before it began: the leaders say how far that is, and a replica that is
 *    not as far, or whose group was not asked, is not believed.
 * 2. Every key that is there all the time comes once, in order, also when shards move or replicas fall behind
 *    meanwhile.
 */

import { pause } from '../../base/pacer.js'
import { isTransient } from '../../base/retry.js'
import { systemRuntime } from '../../base/runtime.js'
import type { KeyValue, ReadPosition, ScanOptions } from '../../engine/kv/kv.js'
import type { Scanner } from './placement.js'

/** Replicas hear with the next heartbeat of what was written last. */
const maxTries = 20
const waitMs = 25
/** A replica that gives no page in this time may be cut off. */
const pageTimeoutMs = 2000

export async function* scanNearby(
  kv: Scanner,
  range: Pick<ScanOptions, 'gte' | 'lt'>,
  signal: AbortSignal,
): AsyncGenerator<KeyValue, void, void> {
  /** By group. A store without replicas tells none. */
  const needed = new Map<number, number>()
  const note = ({ group, index }: ReadPosition): void => {
    needed.set(group, index)
  }
  for await (const _ of kv.scan({ ...range, keysOnly: true, limit: 1, signal, onPosition: note }));
  let last: Uint8Array | undefined
  for (let triesLeft = needed.size === 0 ? 0 : maxTries; triesLeft > 0; triesLeft--) {
    let isBehind = false
    const onPosition = ({ group, index }: ReadPosition): void => {
      isBehind ||= index < (needed.get(group) ?? Number.POSITIVE_INFINITY)
    }
    const near = { consistency: 'stale', timeoutMs: pageTimeoutMs, onPosition } as const
    try {
      for await (const entry of kv.scan({ ...range, gt: last, signal, ...near })) {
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
    await pause(systemRuntime, waitMs, signal)
  }
  yield* kv.scan({ ...range, gt: last, signal })
}
