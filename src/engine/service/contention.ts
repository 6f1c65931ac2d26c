/**
 * Contention is a leader's side of waiting. The state machine never waits, so calls that meet a lock are parked here,
 * and transactions that have met a conflict queue here with claims.
 *
 * Invariants:
 * 1. Nothing here affects the result of a call. A leader change loses it all, and costs only further attempts.
 * 2. Claims hold back only the steps of transactions. A plain call waits only for locks, which are taken after the
 *    application's function has returned.
 * 3. A plain write or an expiry that waits for a lock claims its keys ahead of all transactions. Otherwise a stream of
 *    overlapping shared locks could block it forever.
 * 4. Every wait and the memory of all claims are limited.
 */
import type { Cancel, Runtime } from '../../base/runtime.js'
import { type Claim, Claims } from '../../kv/calls/claims.js'
import type { CommandInBatch } from '../../kv/codec/command.js'
import { actionOf, partsOf, readStep, StepAction, StepMark } from '../../kv/codec/commit-step.js'
import { type ClaimRequest, type ClaimResponse, ClaimStatus, claimPollMs } from '../../kv/codec/transaction-protocol.js'
import type { Access, Ticket } from '../../kv/footprint.js'
import type { Lock } from '../machine/transactions/key-locks.js'
import { readOrReport } from './corrupt-replica.js'
import type { ServedReplica } from './served-replica.js'

/** How long a request waits for a lock before its client has to send it again. It is well below an attempt's timeout. */
const maxLockWaitMs = 250
/** How long the claim of a plain write outlasts an attempt that met a lock, to cover the retry's way back. */
const retryGraceMs = 100
const maxClaimBytes = 32 * 1024 * 1024
const claimOverheadBytes = 512
const plainTicket: Ticket = { number: 0, owner: '' }

interface GroupClaims {
  readonly claims: Claims
  readonly byOwner: Map<string, { readonly claim: Claim; readonly attempt: number }>
  highestTicket: number
}

/** Ends the claim of a plain call. `isFinished` is false if the call met a lock again, and will be repeated. */
export type EndClaim = (isFinished: boolean) => void

export class Contention {
  readonly #runtime: Runtime
  readonly #groups = new WeakMap<ServedReplica, GroupClaims>()
  #claimBytes = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  #of(replica: ServedReplica): GroupClaims {
    let group = this.#groups.get(replica)
    if (group === undefined) {
      group = { claims: new Claims(this.#runtime), byOwner: new Map(), highestTicket: 0 }
      this.#groups.set(replica, group)
    }
    return group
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
      cancelTimer ??= this.#runtime.schedule(maxLockWaitMs, () => end(false))
    }
    check()
  }

  /** Like `awaitUnlocked`, for writes of a plain call or an expiry. `proceed` must end their claim. */
  awaitWritable(
    replica: ServedReplica,
    accesses: readonly Access[],
    find: () => Lock | undefined,
    proceed: (end: EndClaim) => void,
  ): void {
    const reads = accesses.flatMap((access) => access.reads)
    const writes = accesses.flatMap((access) => access.writes)
    const claim = this.#of(replica).claims.add(plainTicket, { reads, writes, ranges: [] })
    this.awaitUnlocked(replica, find, () =>
      proceed((isFinished) => (isFinished ? claim.release() : claim.expireAfter(retryGraceMs))),
    )
  }

  /** Sets the mark of a commit step in place, right before it is proposed. `hasEverOwned` tests a shard. */
  mark(replica: ServedReplica, command: CommandInBatch, hasEverOwned: (shard: number) => boolean): void {
    const encoded = command.value!
    encoded[0] = StepMark.none
    const claims = this.#groups.get(replica)?.claims
    if (actionOf(encoded) !== StepAction.commit && !claims?.size) return
    const step = readStep(encoded)
    if (step.action !== StepAction.commit && step.action !== StepAction.prepare) return
    const parts = partsOf(step, command.shard)
    if (!parts.every(({ shard }) => hasEverOwned(shard))) encoded[0] = StepMark.foreign
    else if (parts.some(({ footprint }) => claims?.findEarlier(footprint, step.ticket))) encoded[0] = StepMark.claimed
  }

  /** Adds, prolongs or releases a claim. It responds when the claim is granted and its keys are unlocked. */
  claim(
    replica: ServedReplica,
    request: ClaimRequest,
    bytes: number,
    respond: (response: ClaimResponse) => void,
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
      group.byOwner.get(ticket.owner)?.claim.release()
      return finish(ClaimStatus.granted)
    }
    const claim = this.#store(group, request, bytes + claimOverheadBytes)
    if (claim === null) return finish(ClaimStatus.refused)
    // The claim of a client that has died expires when its next request fails to arrive.
    claim.expireAfter(2 * claimPollMs)
    const cancelPoll = this.#runtime.schedule(claimPollMs, () => finish(ClaimStatus.waiting))
    claim.whenGranted(() =>
      this.awaitUnlocked(
        replica,
        () => replica.machine.locks.find(shards, request),
        (isUnlocked) => {
          if (hasResponded || !isUnlocked) return
          cancelPoll()
          claim.expireAfter(holdMs)
          finish(ClaimStatus.granted)
        },
      ),
    )
  }

  /** Returns the claim of a request, which may exist already. Returns null if there is no capacity for it. */
  #store({ claims, byOwner }: GroupClaims, request: ClaimRequest, bytes: number): Claim | null {
    const { ticket, attempt } = request
    const before = byOwner.get(ticket.owner)
    if (before !== undefined && before.attempt >= attempt) return before.claim
    if (this.#claimBytes + bytes > maxClaimBytes) return null
    this.#claimBytes += bytes
    const claim = claims.add(ticket, request, () => {
      this.#claimBytes -= bytes
      if (byOwner.get(ticket.owner)?.claim === claim) byOwner.delete(ticket.owner)
    })
    byOwner.set(ticket.owner, { claim, attempt })
    // The old claim ends only now, so that the claims behind it find the new one.
    before?.claim.release()
    return claim
  }
}

export function firstLock<Part>(parts: readonly Part[], find: (part: Part) => Lock | undefined): Lock | undefined {
  for (const part of parts) {
    const lock = find(part)
    if (lock !== undefined) return lock
  }
  return undefined
}
