/**
 * PendingRequests tracks the writes, reads and membership changes that are waiting for a replica.
 *
 * Invariants:
 * 1. Every request gets exactly one reply: its result, or the reason why there is none. If leadership is lost after a
 *    proposal entered the log, the reply is `lost`. The entry may still commit, so the client retries it with the same
 *    request ids.
 * 2. A read gets its reply once the state has been applied up to the index that the core confirmed for it.
 */
import { IdMap } from '../base/id-map.js'
import type { CommandResult } from '../protocol/entries/command.js'
import type { Refusal } from '../protocol/messages/kv-protocol.js'
import { invariant } from '../raft/invariant.js'
import type { Consensus, Output, RejectReason } from '../raft/types.js'
import type { ReadReply, WriteReply } from './served-replica.js'

/**
 * The outcome of a membership change or leadership transfer: null on success, and otherwise the reason for the failure.
 */
export type ChangeOutcome = RejectReason | 'stopped' | null

interface WaitingWrite {
  readonly index: number
  readonly term: number
  readonly reply: WriteReply
}

interface WaitingRead {
  readonly index: number
  readonly reply: ReadReply
}

export class PendingRequests {
  readonly #core: Consensus
  #nextId = 1
  /**
   * The requests that the core has not responded to yet, by id: proposals, reads, and membership changes and transfers.
   */
  readonly #proposals = new IdMap<WriteReply>()
  readonly #reads = new IdMap<ReadReply>()
  readonly #changes = new IdMap<(outcome: ChangeOutcome) => void>()
  /** The proposals that are in the log, in index order. Those before `#logWritesAt` already have their reply. */
  #logWrites: WaitingWrite[] = []
  #logWritesAt = 0
  /** Confirmed reads whose index has not been applied yet, in index order. */
  #confirmedReads: WaitingRead[] = []
  /**
   * Proposals that arrived during a leadership transfer. Their replies wait until the leader is known, so that their
   * clients need not search for it, or until this replica starts a campaign of its own.
   */
  #heldBack: WriteReply[] = []

  constructor(core: Consensus) {
    this.#core = core
  }

  /** Registers a write and returns the id to pass to the core. `addRead` and `addChange` work in the same way. */
  addWrite(reply: WriteReply): number {
    const id = this.#nextId++
    this.#proposals.set(id, reply)
    return id
  }

  addRead(reply: ReadReply): number {
    const id = this.#nextId++
    this.#reads.set(id, reply)
    return id
  }

  addChange(reply: (outcome: ChangeOutcome) => void): number {
    const id = this.#nextId++
    this.#changes.set(id, reply)
    return id
  }

  /** Processes the responses in the core's output. */
  settle(output: Output, appliedIndex: number): void {
    for (const { id, index, term } of output.accepted) {
      invariant(index > (this.#logWrites.at(-1)?.index ?? 0), 'Proposals must enter the log in index order')
      this.#logWrites.push({ index, term, reply: this.#proposals.take(id)! })
    }
    for (const { id, index } of output.reads) {
      const reply = this.#reads.take(id)!
      if (index <= appliedIndex) reply(null, index)
      else this.#addConfirmedRead({ index, reply })
    }
    for (const { id } of output.configured) this.#changes.take(id)!(null)
    for (const { id } of output.transferred) this.#changes.take(id)!(null)
    for (const { id, reason } of output.rejected) this.#reject(id, reason)
    const { role, leader, isTransferring } = this.#core
    if (this.#heldBack.length > 0 && (leader !== null || role === 'pre-candidate') && !isTransferring)
      this.#releaseHeldBack(role === 'leader' ? 'overloaded' : 'not-leader')
    if (role !== 'leader') this.loseWrites()
  }

  /**
   * Inserts a read in index order. A read that was confirmed immediately may have overtaken one that needed a heartbeat
   * round.
   */
  #addConfirmedRead(read: WaitingRead): void {
    const reads = this.#confirmedReads
    let at = reads.length
    while (at > 0 && reads[at - 1]!.index > read.index) at--
    reads.splice(at, 0, read)
  }

  #reject(id: number, reason: RejectReason): void {
    const change = this.#changes.take(id)
    if (change !== undefined) return change(reason)
    // Any other reason means that the leader is temporarily busy, so the client should retry shortly.
    const refusal = reason === 'not-leader' || reason === 'lost' ? reason : 'overloaded'
    const write = this.#proposals.take(id)
    if (write === undefined) this.#reads.take(id)!(refusal)
    else if (reason === 'transferring') this.#heldBack.push(write)
    else write(null, refusal)
  }

  /** Refuses the held-back proposals. None of them has entered the log. */
  #releaseHeldBack(refusal: Refusal): void {
    const held = this.#heldBack
    this.#heldBack = []
    for (const reply of held) reply(null, refusal)
  }

  /** Replies to the proposal at `index`, if there is one, after that entry has been applied. */
  resolveWrite(index: number, term: number, results: readonly CommandResult[]): void {
    const waiting = this.#logWrites[this.#logWritesAt]
    if (waiting === undefined || waiting.index > index) return
    // The proposal would never get its reply, and would block those of all later ones.
    invariant(waiting.index === index, 'A proposal must get its reply when its entry is applied')
    this.#logWritesAt++
    if (waiting.term === term) waiting.reply(results, null)
    else waiting.reply(null, 'lost')
    this.#dropResolved()
  }

  /** Replies to the confirmed reads whose index has been applied. */
  resolveReads(appliedIndex: number): void {
    let ready = 0
    while (ready < this.#confirmedReads.length && this.#confirmedReads[ready]!.index <= appliedIndex) ready++
    for (const { index, reply } of this.#confirmedReads.splice(0, ready)) reply(null, index)
  }

  /**
   * Replies `lost` to the proposals up to `lastIndex`, because this replica can no longer learn whether they take
   * effect.
   */
  loseWrites(lastIndex = Number.POSITIVE_INFINITY): void {
    while (this.#logWritesAt < this.#logWrites.length && this.#logWrites[this.#logWritesAt]!.index <= lastIndex)
      this.#logWrites[this.#logWritesAt++]!.reply(null, 'lost')
    this.#dropResolved()
  }

  #dropResolved(): void {
    if (this.#logWritesAt === 0 || this.#logWritesAt < this.#logWrites.length) return
    this.#logWrites = []
    this.#logWritesAt = 0
  }

  /** Fails every pending request. */
  stop(): void {
    this.loseWrites()
    this.#releaseHeldBack('stopped')
    for (const reply of this.#proposals.values()) reply(null, 'stopped')
    for (const reply of this.#reads.values()) reply('stopped')
    for (const reply of this.#changes.values()) reply('stopped')
    for (const { reply } of this.#confirmedReads) reply('stopped')
    this.#proposals.clear()
    this.#reads.clear()
    this.#changes.clear()
    this.#confirmedReads = []
  }
}
