/**
 * Barriers implements one group's side of the barrier with which a backup captures all groups at one point in time.
 * src/backup/barrier.ts describes the protocol. The leader also holds responses here while a snapshot is being taken
 * (engine/service/pin-service.ts). That hold is not part of the state.
 *
 * Invariants:
 * 1. While a barrier is open, no response reveals state from after it. The leader holds its responses, and sends
 *    them when the barrier ends. If it stops leading first, it refuses the requests.
 * 2. At most one barrier is open. It is part of the state, so a new leader that finds it open keeps holding responses.
 * 3. `end` succeeds only for a barrier that was open until then, which proves to the caller that no response was sent
 *    earlier.
 */
import { toLatin1 } from '../../base/bytes.js'
import { BarrierAction, type BarrierEntry } from '../../protocol/entries/barrier-entry.js'
import { type CommandResult, CommandStatus } from '../../protocol/entries/command.js'
import type { StateStore } from '../storage/state/state-store.js'
import { BarrierPhase, BarrierRecord } from './records/barrier-record.js'
import { barrierKey } from './records/records.js'

/** Sends a held response. If `isLost` is true, the replica no longer leads, and the client must retry elsewhere. */
export type HeldResponse = (isLost: boolean) => void

export class Barriers {
  readonly #store: StateStore
  /** Undefined until it has been read from the store. */
  #last: BarrierRecord | null | undefined
  #held: HeldResponse[] = []
  #isStopped = false
  #isHeldForPin = false

  constructor(store: StateStore) {
    this.#store = store
  }

  /** The most recent barrier, whether open or not. */
  get last(): BarrierRecord | null {
    if (this.#last === undefined) this.#last = (this.#store.get(barrierKey) as BarrierRecord | undefined) ?? null
    return this.#last
  }

  get isOpen(): boolean {
    return this.last?.phase === BarrierPhase.open
  }

  /** Whether responses that reveal state must be passed to `hold`. */
  get isHolding(): boolean {
    return this.#isHeldForPin || this.isOpen
  }

  holdForPin(isHeld: boolean): void {
    this.#isHeldForPin = isHeld
    if (!this.isHolding) this.release(false)
  }

  /** Holds a response for as long as `isHolding` is true. */
  hold(respond: HeldResponse): void {
    if (this.#isStopped) respond(true)
    else this.#held.push(respond)
  }

  /**
   * Applies the barrier entry at log index `index`. The result's `revision` is the index at which the barrier began.
   */
  apply({ action, id }: BarrierEntry, index: number, timeMs: number): CommandResult {
    const name = toLatin1(id)
    const { last } = this
    const isSameBarrier = last?.id === name
    if (action === BarrierAction.begin && !isSameBarrier && !this.isOpen) {
      this.#save(new BarrierRecord(name, index, timeMs, BarrierPhase.open))
      return { status: CommandStatus.ok, version: 0, revision: index }
    }
    const isDone = isSameBarrier && (this.isOpen || (action === BarrierAction.end && last.phase === BarrierPhase.ended))
    if (isDone && this.isOpen && action !== BarrierAction.begin) {
      const phase = action === BarrierAction.end ? BarrierPhase.ended : BarrierPhase.abandoned
      this.#save(new BarrierRecord(name, last.index, last.sinceMs, phase))
      if (!this.isHolding) this.release(false)
    }
    const status = isDone ? CommandStatus.ok : CommandStatus.conditionFailed
    return { status, version: 0, revision: last?.index ?? 0 }
  }

  #save(record: BarrierRecord): void {
    this.#last = record
    this.#store.set(barrierKey, record)
  }

  /** Sends all held responses. */
  release(isLost: boolean): void {
    for (const respond of this.#held.splice(0)) respond(isLost)
  }

  /** Drops the cached barrier after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#last = undefined
    if (!this.isHolding) this.release(false)
  }

  /** Fails all held responses, because the replica has stopped and will not learn how the barrier ends. */
  stop(): void {
    this.#isStopped = true
    this.release(true)
  }
}
