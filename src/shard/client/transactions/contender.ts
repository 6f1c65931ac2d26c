/**
 * Contender queues one transaction after a conflict: it reserves the keys and ranges of the last attempt at their
 * leaders, and waits until it is first in line at all of them (engine/service/contention.ts).
 *
 * Invariants:
 * 1. A call keeps its ticket, so it moves up with every call that finishes, and cannot starve.
 * 2. A call holds no lock while it waits.
 */

import { toLatin1 } from '../../../base/bytes.js'
import { RefusedError } from '../../../base/errors.js'
import { backoff, jitter } from '../../../base/retry.js'
import type { Runtime } from '../../../base/runtime.js'
import { pause } from '../../../base/waiting.js'
import type { Remaining } from '../../../kv/transactions/backend.js'
import { transactionIdBytes } from '../../../protocol/entries/commit-step.js'
import type { Access, TextRange, Ticket } from '../../../protocol/keys/footprint.js'
import {
  maxReservationMs,
  minReservationMs,
  ReservationStatus,
} from '../../../protocol/messages/transaction-protocol.js'
import { ShardsMovedError } from '../operations.js'
import type { TransactionRequests } from './requests.js'

/** The longest pause of a call that cannot reserve. */
const firstBackoffMs = 2
const maxBackoffMs = 100

export interface ContenderOptions {
  readonly runtime: Runtime
  readonly requests: TransactionRequests
  /** The highest ticket number that this client has used or heard of. All its calls share it. */
  readonly tickets: { highest: number }
}

interface GroupAccess extends Access {
  readonly shards: Set<number>
  readonly reads: { readonly name: string }[]
  readonly writes: Access['writes'][number][]
  readonly ranges: TextRange[]
}

/** How long a call stays first in line, if its last attempt took `attemptMs`. */
export function holdMsFor(attemptMs: number): number {
  return Math.min(Math.max(Math.ceil(2 * attemptMs), minReservationMs), maxReservationMs)
}

export class Contender {
  readonly ticket: Ticket
  readonly #options: ContenderOptions
  /** The groups that may hold a reservation of this call. */
  readonly #groups = new Set<number>()
  /** Increases whenever the reservations may differ from the previous ones. */
  #version = 0
  #backoffs = 0

  constructor(options: ContenderOptions) {
    const { runtime, tickets } = options
    this.#options = options
    tickets.highest = Math.min(tickets.highest + 1, Number.MAX_SAFE_INTEGER)
    this.ticket = { number: tickets.highest, owner: toLatin1(runtime.randomBytes(transactionIdBytes)) }
  }

  async awaitTurn(access: Access, attemptMs: number, remaining: Remaining): Promise<void> {
    const { runtime } = this.#options
    const holdMs = holdMsFor(attemptMs)
    this.#version++
    let status: number = ReservationStatus.waiting
    // Every round asks all groups, so that the reservations that are granted already do not expire.
    while (status === ReservationStatus.waiting) status = await this.#reserveAll(access, holdMs, remaining)
    if (status === ReservationStatus.granted) return
    const backoffMs = backoff(this.#backoffs++, firstBackoffMs, maxBackoffMs)
    await pause(runtime, jitter(runtime, backoffMs, 0, 1), remaining().signal)
  }

  /** Resolves to the worst status of all groups. */
  async #reserveAll(access: Access, holdMs: number, remaining: Remaining): Promise<number> {
    const { requests, tickets } = this.#options
    const options = remaining()
    const head = { ticket: this.ticket, version: this.#version, holdMs }
    try {
      const responses = await Promise.all(
        [...this.#byGroup(access)].map(([group, { shards, reads, writes, ranges }]) => {
          this.#groups.add(group)
          return requests.reserve(group, { ...head, shards: [...shards], reads, writes, ranges }, options)
        }),
      )
      tickets.highest = Math.max(tickets.highest, ...responses.map(({ highestTicket }) => highestTicket))
      return Math.max(ReservationStatus.granted, ...responses.map(({ status }) => status))
    } catch (error) {
      if (error instanceof RefusedError && error.code === 'NOT_ALLOWED') return ReservationStatus.refused
      if (!(error instanceof ShardsMovedError)) throw error
      this.#version++
      return ReservationStatus.waiting
    }
  }

  #byGroup({ reads, writes, ranges }: Access): Map<number, GroupAccess> {
    const { requests } = this.#options
    const groups = new Map<number, GroupAccess>()
    const accessTo = (shard: number) => {
      const create = (): GroupAccess => ({ shards: new Set(), reads: [], writes: [], ranges: [] })
      const access = groups.getOrInsertComputed(requests.router.groupOf(shard), create)
      access.shards.add(shard)
      return access
    }
    for (const read of reads) accessTo(requests.shardOf(read.name)).reads.push(read)
    for (const write of writes) accessTo(requests.shardOf(write.name)).writes.push(write)
    for (const range of ranges)
      for (const access of new Set(requests.shardsOf(range).map(accessTo))) access.ranges.push(range)
    return groups
  }

  /** Releases the reservations. One that this does not reach expires by itself. */
  release(): void {
    const request = { ticket: this.ticket, version: 0, holdMs: 0, shards: [], reads: [], writes: [], ranges: [] }
    for (const group of this.#groups)
      this.#options.requests.reserve(group, request, { timeoutMs: minReservationMs }).catch(() => {})
  }
}
