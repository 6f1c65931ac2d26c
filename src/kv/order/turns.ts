/**
 * Turns queues the calls of one client that contend for a key and commit alone: compare-and-sets (update-order.ts),
 * changes of a queue job, and transactions that fit in no shared commit. Without a queue, all callers that lose an
 * attempt retry at once, and n calls take n²/2 attempts. A commit queue cannot order them, because it needs a
 * transaction without ranges in one group.
 *
 * Invariants:
 * 1. Conflicting calls get their turns in the order in which they joined. No commit relies on that to be atomic.
 * 2. A call limits its turn before it runs the application's function, so a function that hangs, or that itself
 *    updates the key, delays the others only once.
 */
import { toBytes, toLatin1 } from '../../base/bytes.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { type Access, accessOf, contains } from '../../protocol/keys/footprint.js'
import type { KeyLike } from '../kv.js'
import { type KeyAccess, KeyOrder } from './key-order.js'

export interface Turn {
  /** Null once the turn has begun. Until then, a promise that resolves when it begins. */
  waiting: Promise<void> | null
  hasEnded: boolean
  /** Ends the turn after a time, unless this is called again before. */
  endAfter(delayMs: number): void
  end(): void
}

export class Turns {
  readonly #runtime: Pick<Runtime, 'schedule'>
  readonly #order = new KeyOrder()

  constructor(runtime: Pick<Runtime, 'schedule'>) {
    this.#runtime = runtime
  }

  /** Whether calls are queued for one of these keys. */
  isContended(keys: readonly KeyLike[]): boolean {
    return !this.#order.isEmpty && keys.some((key) => this.#order.has(nameOf(key)))
  }

  /** Joins the queue. The caller must call `end`. */
  join(access: Access): Turn {
    let begin: () => void
    let cancelTimer: Cancel | undefined
    const turn: Turn = {
      waiting: new Promise((resolve) => {
        begin = resolve
      }),
      hasEnded: false,
      endAfter: (delayMs) => {
        cancelTimer?.()
        if (!turn.hasEnded) cancelTimer = this.#runtime.schedule(delayMs, turn.end)
      },
      end: () => {
        turn.hasEnded = true
        cancelTimer?.()
        leave()
      },
    }
    const leave = this.#order.enter(withBoundsAsKeys(access), () => {
      turn.waiting = null
      begin()
    })
    return turn
  }
}

const nameOf = (key: KeyLike) => toLatin1(toBytes(key))

/** Returns the access of a call that writes these keys. */
export const writesOf = (keys: readonly KeyLike[]): Access => accessOf([], keys.map(nameOf))

/**
 * If two ranges have a bound in common, one encloses the other, so calls that each write into their own range conflict.
 * Such bounds count as written keys, under names that are not Latin-1. Other conflicts of ranges are left to the leader.
 */
function withBoundsAsKeys({ reads, writes, ranges }: Access): KeyAccess {
  const bounds = ranges
    .filter((range) => writes.some(({ name }) => contains(range, name)))
    .flatMap(({ gte, lt }) => [{ name: `≥${gte}` }, { name: `≤${lt ?? ''}` }])
  return { reads, writes: [...writes, ...bounds] }
}
