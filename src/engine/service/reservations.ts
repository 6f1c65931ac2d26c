/**
 * Reservations order the calls that contend for the same keys, so that they run one after another and none starves. A
 * leader keeps reservations for the transactions of all clients.
 *
 * Invariants:
 * 1. A reservation is granted when no conflicting reservation with an earlier ticket is left. Tickets are totally
 *    ordered, so reservations never wait for each other in a cycle.
 * 2. Reservations affect only the order of attempts, never their results, so they may expire or be lost at any time.
 */
import type { Cancel, Runtime } from '../../base/runtime.js'
import { type Access, AccessTable, type Ticket } from '../../protocol/keys/footprint.js'

function isEarlier(one: Ticket, other: Ticket): boolean {
  return one.number < other.number || (one.number === other.number && one.owner < other.owner)
}

export class Reservations {
  readonly #runtime: Pick<Runtime, 'schedule'>
  readonly #table = new AccessTable<Reservation>()
  #size = 0

  constructor(runtime: Pick<Runtime, 'schedule'>) {
    this.#runtime = runtime
  }

  get size(): number {
    return this.#size
  }

  /** Adds a reservation. `onEnd` is called when it has been released or has expired. */
  add(ticket: Ticket, access: Access, onEnd?: () => void): Reservation {
    const reservation: Reservation = new Reservation(ticket, access, {
      runtime: this.#runtime,
      findEarlier: () => this.findEarlier(access, ticket)?.holder,
      onEnd: () => {
        this.#table.remove(reservation)
        this.#size--
        onEnd?.()
      },
    })
    this.#table.add(reservation)
    this.#size++
    return reservation
  }

  /**
   * Returns a reservation that holds back a call with this ticket. A call without a ticket comes after all
   * reservations.
   */
  findEarlier(access: Access, ticket: Ticket | null): { holder: Reservation; name: string } | undefined {
    if (this.#size === 0) return undefined
    return this.#table.findConflict(access, (other) => ticket === null || isEarlier(other.ticket, ticket))
  }
}

interface ReservationOptions {
  readonly runtime: Pick<Runtime, 'schedule'>
  readonly findEarlier: () => Reservation | undefined
  readonly onEnd: () => void
}

export class Reservation implements Access {
  readonly ticket: Ticket
  readonly reads: Access['reads']
  readonly writes: Access['writes']
  readonly ranges: Access['ranges']
  readonly #options: ReservationOptions
  /** The reservations that wait for this one. Each waits for only one other, so a release wakes few of them. */
  readonly #followers: Reservation[] = []
  #onGranted: (() => void) | null = null
  #isFollowing = false
  #cancelExpiry: Cancel | null = null
  #hasEnded = false

  constructor(ticket: Ticket, { reads, writes, ranges }: Access, options: ReservationOptions) {
    this.ticket = ticket
    this.reads = reads
    this.writes = writes
    this.ranges = ranges
    this.#options = options
  }

  /**
   * Calls `onGranted` when the reservation is granted, possibly at once. It replaces the callback of an earlier call.
   */
  whenGranted(onGranted: () => void): void {
    this.#onGranted = onGranted
    if (!this.#isFollowing) this.#advance()
  }

  #advance(): void {
    if (this.#hasEnded) return
    const earlier = this.#options.findEarlier()
    this.#isFollowing = earlier !== undefined
    if (earlier !== undefined) earlier.#followers.push(this)
    else this.#onGranted?.()
  }

  /** Releases the reservation after a time, unless this is called again before. */
  expireAfter(delayMs: number): void {
    if (this.#hasEnded) return
    this.#cancelExpiry?.()
    this.#cancelExpiry = this.#options.runtime.schedule(delayMs, () => this.release())
  }

  /** Idempotent. */
  release(): void {
    if (this.#hasEnded) return
    this.#hasEnded = true
    this.#cancelExpiry?.()
    this.#options.onEnd()
    for (const follower of this.#followers.splice(0)) follower.#advance()
  }
}
