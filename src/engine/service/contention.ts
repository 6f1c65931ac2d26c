/**
 * Contention is a leader's side of waiting. The state machine never waits, so calls that meet a lock are parked here,
 * and transactions that have met a conflict queue here with reservations.
 *
 * Invariants:
 * 1. Nothing here affects the result of a call. A leader change loses it all, and costs only further attempts.
 * 2. Reservations hold back only the steps of transactions. A plain call waits only for locks, which are taken after
 *    the application's function has returned.
 * 3. A plain write or an expiry that waits for a lock reserves its keys ahead of all transactions. Otherwise a stream
 *    of overlapping shared locks could block it forever.
 * 4. Every wait and the memory of all reservations are limited.
 */
import type { Cancel, Runtime } from '../../base/runtime.js'
import type { Access, Ticket } from '../../protocol/keys/footprint.js'
import {
  type ReservationRequest,
  type ReservationResponse,
  ReservationStatus,
  reservationPollMs,
} from '../../protocol/messages/transaction-protocol.js'
import type { Lock } from '../machine/transactions/key-locks.js'
import type { ServedReplica } from '../served-replica.js'
import { readOrReport } from '../served-replica.js'
import { type Reservation, Reservations } from './reservations.js'

/** How long a request waits for a lock before its client has to send it again. It is well below a request's timeout. */
const maxLockWaitMs = 250
/** How long the reservation of a plain write outlasts a request that met a lock, to cover the retry's way back. */
const retryGraceMs = 100
const maxReservationBytes = 32 * 1024 * 1024
const reservationOverheadBytes = 512
const plainTicket: Ticket = { number: 0, owner: '' }

interface GroupReservations {
  readonly reservations: Reservations
  readonly byOwner: Map<string, { readonly reservation: Reservation; readonly version: number }>
  highestTicket: number
}

/** Ends the reservation of a plain call. `isFinished` is false if the call met a lock again, and will be repeated. */
export type EndReservation = (isFinished: boolean) => void

export class Contention {
  readonly #runtime: Runtime
  readonly #groups = new WeakMap<ServedReplica, GroupReservations>()
  #reservationBytes = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  #of(replica: ServedReplica): GroupReservations {
    let group = this.#groups.get(replica)
    if (group === undefined) {
      group = { reservations: new Reservations(this.#runtime), byOwner: new Map(), highestTicket: 0 }
      this.#groups.set(replica, group)
    }
    return group
  }

  /** Calls `onLimit` after `limitMs`, or as soon as the replica loses its leadership. */
  #limitWait(replica: ServedReplica, limitMs: number, onLimit: () => void): Cancel {
    const cancel = () => {
      cancelTimer()
      replica.leaderWaits?.delete(end)
    }
    const end = () => {
      cancel()
      onLimit()
    }
    const cancelTimer = this.#runtime.schedule(limitMs, end)
    if (replica.isLeader) replica.leaderWaits?.add(end)
    return cancel
  }

  /**
   * Calls `done` once: with true as soon as `find` returns no lock, or with false if that takes too long or the state
   * is corrupt. Only in the first case may the callback read the state.
   */
  awaitUnlocked(replica: ServedReplica, find: () => Lock | undefined, done: (isUnlocked: boolean) => void): void {
    let cancelWait: Cancel | undefined
    let cancelTimer: Cancel | undefined
    const end = (isUnlocked: boolean) => {
      cancelWait?.()
      cancelTimer?.()
      done(isUnlocked)
    }
    const check = () => {
      const lock = replica.stopped ? null : readOrReport(replica, find)
      if (!lock) return end(lock === undefined)
      cancelWait = replica.machine.locks.whenUnlocked(lock, check)
      cancelTimer ??= this.#limitWait(replica, maxLockWaitMs, () => end(false))
    }
    check()
  }

  /** Like `awaitUnlocked`, for writes of a plain call or an expiry. `proceed` must end their reservation. */
  awaitWritable(
    replica: ServedReplica,
    accesses: readonly Access[],
    find: () => Lock | undefined,
    proceed: (end: EndReservation) => void,
  ): void {
    const reads = accesses.flatMap((access) => access.reads)
    const writes = accesses.flatMap((access) => access.writes)
    const reservation = this.#of(replica).reservations.add(plainTicket, { reads, writes, ranges: [] })
    this.awaitUnlocked(replica, find, () =>
      proceed((isFinished) => (isFinished ? reservation.release() : reservation.expireAfter(retryGraceMs))),
    )
  }

  /** Returns a key of `access` that a call with an earlier ticket has reserved. */
  findReserved(replica: ServedReplica, access: Access, ticket: Ticket | null): string | undefined {
    return this.#groups.get(replica)?.reservations.findEarlier(access, ticket)?.name
  }

  /**
   * Adds, prolongs or releases a reservation. It responds when the reservation is granted and its keys are unlocked.
   */
  reserve(
    replica: ServedReplica,
    request: ReservationRequest,
    bytes: number,
    respond: (response: ReservationResponse) => void,
  ): void {
    const group = this.#of(replica)
    const { shards, ticket, holdMs } = request
    group.highestTicket = Math.max(group.highestTicket, ticket.number)
    let hasResponded = false
    const finish = (status: number) => {
      if (!hasResponded) respond({ status, highestTicket: group.highestTicket })
      hasResponded = true
    }
    if (shards.length === 0) {
      group.byOwner.get(ticket.owner)?.reservation.release()
      return finish(ReservationStatus.granted)
    }
    const reservation = this.#store(group, request, bytes + reservationOverheadBytes)
    if (reservation === null) return finish(ReservationStatus.refused)
    // The reservation of a client that has died expires when its next request fails to arrive.
    reservation.expireAfter(2 * reservationPollMs)
    const cancelPoll = this.#limitWait(replica, reservationPollMs, () => finish(ReservationStatus.waiting))
    reservation.whenGranted(() =>
      this.awaitUnlocked(
        replica,
        () => replica.machine.locks.find(shards, request),
        (isUnlocked) => {
          if (hasResponded || !isUnlocked) return
          cancelPoll()
          reservation.expireAfter(holdMs)
          finish(ReservationStatus.granted)
        },
      ),
    )
  }

  /** Returns the reservation of a request, which may exist already. Returns null if there is no capacity for it. */
  #store({ reservations, byOwner }: GroupReservations, request: ReservationRequest, bytes: number): Reservation | null {
    const { ticket, version } = request
    const before = byOwner.get(ticket.owner)
    if (before !== undefined && before.version >= version) return before.reservation
    if (this.#reservationBytes + bytes > maxReservationBytes) return null
    this.#reservationBytes += bytes
    const reservation = reservations.add(ticket, request, () => {
      this.#reservationBytes -= bytes
      if (byOwner.get(ticket.owner)?.reservation === reservation) byOwner.delete(ticket.owner)
    })
    byOwner.set(ticket.owner, { reservation, version })
    // The old reservation ends only now, so that the reservations behind it find the new one.
    before?.reservation.release()
    return reservation
  }
}

export function firstLock<Part>(parts: readonly Part[], find: (part: Part) => Lock | undefined): Lock | undefined {
  for (const part of parts) {
    const lock = find(part)
    if (lock !== undefined) return lock
  }
  return undefined
}
