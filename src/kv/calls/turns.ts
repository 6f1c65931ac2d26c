/**
 * Turns queues the `update` and `updateMany` calls of one client that contend for a key. Without a queue, all callers
 * that lose a compare-and-set retry at once, and n calls take n²/2 attempts. An `update` that has waited here goes on
 * in a shared commit, if it can.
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
import { type Reservation, Reservations } from './reservations.js'

const maxTurnMs = 1000

export class Turns {
  readonly #reservations: Reservations
  #tickets = 0

  constructor(runtime: Pick<Runtime, 'schedule'>) {
    this.#reservations = new Reservations(runtime)
  }

  /** Whether calls are queued for one of these keys. */
  isContended(keys: readonly KeyLike[]): boolean {
    return this.#reservations.size > 0 && this.#reservations.findEarlier(writesOf(keys), null) !== undefined
  }

  /** Joins the queue. The caller must call `end`. */
  join(keys: readonly KeyLike[]): Turn {
    const ticket = { number: ++this.#tickets, owner: '' }
    const access = writesOf(keys)
    let reservation: Reservation | undefined
    const wait = () => {
      const current =
        reservation === undefined || reservation.hasEnded ? this.#reservations.add(ticket, access) : reservation
      reservation = current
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
    return { wait, end: () => reservation?.release() }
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
