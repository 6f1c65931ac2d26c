/**
 * WaitingCallers: who waits for a group's replica: for a write, for a read, or for a change of members.
 *
 * Invariants:
 * 1. Every one gets exactly one answer: the result, or why there is none. A proposal that was taken into the log and
 *    then lost sight of (leadership lost) is answered `lost`: it may still commit, so the client repeats it under the
 *    same request ids.
 * 2. A read is answered when the state has reached the index that the core confirmed for it.
 */
import { IdMap } from '../base/id-map.js'
import type { Consensus, Output, RejectReason } from '../raft/types.js'
import type { CommandResult } from './kv/codec/command.js'
import type { Refusal } from './kv/codec/kv-protocol.js'
import type { ReadReply, WriteReply } from './service/served-replica.js'

/** What became of a change of members or a transfer: null when it is done. */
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

export class WaitingCallers {
  readonly #core: Consensus
  #nextId = 1
  /** Those whom the core has not answered yet, by id: proposals, reads, and changes of members and transfers. */
  readonly #proposals = new IdMap<WriteReply>()
  readonly #reads = new IdMap<ReadReply>()
  readonly #changes = new IdMap<(outcome: ChangeOutcome) => void>()
  /** Proposals in the log, in index order; those before `#logWritesAt` are answered. */
  #logWrites: WaitingWrite[] = []
  #logWritesAt = 0
  /** Confirmed reads whose index is not yet applied, in index order. */
  #confirmedReads: WaitingRead[] = []
  /**
   * Proposals that came while leadership is handed over: answered when it is known who leads, so that their clients
   * need not search.
   */
  #heldBack: WriteReply[] = []

  constructor(core: Consensus) {
    this.#core = core
  }

  /** Returns the id under which the core is to be asked; so do the next two. */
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

  /** Takes the core's answers out of what it put out. */
  settle(output: Output, appliedIndex: number): void {
    for (const { id, index, term } of output.accepted) {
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
    if (this.#heldBack.length > 0 && leader !== null && !isTransferring)
      this.#releaseHeldBack(role === 'leader' ? 'overloaded' : 'not-leader')
    if (role !== 'leader') this.loseWrites()
  }

  /** A read that was confirmed at once may have overtaken one that others had to confirm. */
  #addConfirmedRead(read: WaitingRead): void {
    const reads = this.#confirmedReads
    let at = reads.length
    while (at > 0 && reads[at - 1]!.index > read.index) at--
    reads.splice(at, 0, read)
  }

  #reject(id: number, reason: RejectReason): void {
    const change = this.#changes.take(id)
    if (change !== undefined) return change(reason)
    // A leader that is busy with itself is asked again a little later.
    const refusal = reason === 'not-leader' || reason === 'lost' ? reason : 'overloaded'
    const write = this.#proposals.take(id)
    if (write === undefined) this.#reads.take(id)!(refusal)
    else if (reason === 'transferring') this.#heldBack.push(write)
    else write(null, refusal)
  }

  /** None of them was proposed. */
  #releaseHeldBack(refusal: Refusal): void {
    const held = this.#heldBack
    this.#heldBack = []
    for (const reply of held) reply(null, refusal)
  }

  /** The entry at an index was applied. */
  answerWrite(index: number, term: number, results: readonly CommandResult[]): void {
    const waiting = this.#logWrites[this.#logWritesAt]
    if (waiting === undefined || waiting.index !== index) return
    this.#logWritesAt++
    if (waiting.term === term) waiting.reply(results, null)
    else waiting.reply(null, 'lost')
    this.#forgetAnswered()
  }

  /** The state has reached an index. */
  answerReads(appliedIndex: number): void {
    let ready = 0
    while (ready < this.#confirmedReads.length && this.#confirmedReads[ready]!.index <= appliedIndex) ready++
    for (const { index, reply } of this.#confirmedReads.splice(0, ready)) reply(null, index)
  }

  /** Whether proposals in the log up to this index take effect is not to be learned here any more. */
  loseWrites(lastIndex = Number.POSITIVE_INFINITY): void {
    while (this.#logWritesAt < this.#logWrites.length && this.#logWrites[this.#logWritesAt]!.index <= lastIndex)
      this.#logWrites[this.#logWritesAt++]!.reply(null, 'lost')
    this.#forgetAnswered()
  }

  #forgetAnswered(): void {
    if (this.#logWritesAt === 0 || this.#logWritesAt < this.#logWrites.length) return
    this.#logWrites = []
    this.#logWritesAt = 0
  }

  /** Answers everybody. */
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
