/**
 * Turns queues the `update` and `updateMany` calls of one client that contend for a key. Without a queue, all callers
 * that lose a compare-and-set retry at once, and n calls take n²/2 attempts.
 *
 * Invariants:
 * 1. A call joins the queue when it has lost an attempt, or when others are already queued for one of its keys. Calls
 *    without contention pay only for one test.
 * 2. A turn is limited in time, so a function that hangs, or that itself updates the key, delays the others only once.
 */
import { toBytes, toLatin1 } from '../../base/bytes.js'
import type { Runtime } from '../../base/runtime.js'
import { type Access, accessOf } from '../footprint.js'
import type { KeyLike } from '../kv.js'
import { type Claim, Claims } from './claims.js'

const maxTurnMs = 1000

export class Turns {
  readonly #claims: Claims
  #tickets = 0

  constructor(runtime: Pick<Runtime, 'schedule'>) {
    this.#claims = new Claims(runtime)
  }

  /** Whether calls are queued for one of these keys. */
  isContended(keys: readonly KeyLike[]): boolean {
    return this.#claims.size > 0 && this.#claims.findEarlier(writesOf(keys), null) !== undefined
  }

  /** Joins the queue. The caller must call `end`. */
  join(keys: readonly KeyLike[]): Turn {
    const ticket = { number: ++this.#tickets, owner: '' }
    const access = writesOf(keys)
    let claim: Claim | undefined
    const wait = () => {
      const current = claim === undefined || claim.hasEnded ? this.#claims.add(ticket, access) : claim
      claim = current
      let isGranted = false
      const granted = new Promise<void>((resolve) =>
        current.whenGranted(() => {
          isGranted = true
          current.expireAfter(maxTurnMs)
          resolve()
        }),
      )
      return isGranted ? null : granted
    }
    return { wait, end: () => claim?.release() }
  }
}

export interface Turn {
  /** Returns null if it is this call's turn, and otherwise a promise that resolves when it is. */
  wait(): Promise<void> | null
  end(): void
}

function writesOf(keys: readonly KeyLike[]): Access {
  return accessOf(
    [],
    keys.map((key) => toLatin1(toBytes(key))),
  )
}
