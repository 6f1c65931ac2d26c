/**
 * Cuts: a group's part in one moment of all groups (src/backup/barrier.ts says how it is taken).
 *
 * Invariants:
 * 1. While a cut is open, nobody is told anything that the state holds from after it: answers are held, and given when
 *    it ends, on whichever replica.
 * 2. One cut at a time. It is part of the state, so a new leader that finds it open goes on holding answers.
 * 3. `end` succeeds only on a cut that was open until then: so whoever ended it knows that no answer went out before.
 */
import { toLatin1 } from '../../base/bytes.js'
import { CutAction, type CutEntry } from '../kv/codec/barrier-entry.js'
import { type CommandResult, CommandStatus } from '../kv/codec/command.js'
import type { StateStore } from '../storage/state/state-store.js'
import { CutPhase, CutRecord } from './records/barrier-record.js'
import { cutKey } from './records/records.js'

/** Gives an answer that was held; `isLost`: the replica has stopped, and somebody else must be asked. */
export type HeldAnswer = (isLost: boolean) => void

export class Cuts {
  readonly #store: StateStore
  /** Undefined while only the store knows. */
  #last: CutRecord | null | undefined
  #held: HeldAnswer[] = []
  #isStopped = false

  constructor(store: StateStore) {
    this.#store = store
  }

  /** The last cut, open or not. */
  get last(): CutRecord | null {
    if (this.#last === undefined) this.#last = (this.#store.get(cutKey) as CutRecord | undefined) ?? null
    return this.#last
  }

  get isOpen(): boolean {
    return this.last?.phase === CutPhase.open
  }

  /** Holds an answer until the cut that is open ends. */
  hold(answer: HeldAnswer): void {
    if (this.#isStopped) answer(true)
    else this.#held.push(answer)
  }

  /** `index`: that of the entry. The result has the index of the one that began the cut in place of a revision. */
  apply({ action, id }: CutEntry, index: number, timeMs: number): CommandResult {
    const name = toLatin1(id)
    const { last } = this
    const isIt = last?.id === name
    if (action === CutAction.begin && !isIt && !this.isOpen) {
      this.#keep(new CutRecord(name, index, timeMs, CutPhase.open))
      return { status: CommandStatus.ok, version: 0, revision: index }
    }
    const isDone = isIt && (this.isOpen || (action === CutAction.end && last.phase === CutPhase.ended))
    if (isDone && this.isOpen && action !== CutAction.begin) {
      const phase = action === CutAction.end ? CutPhase.ended : CutPhase.abandoned
      this.#keep(new CutRecord(name, last.index, last.sinceMs, phase))
      this.#release(false)
    }
    const status = isDone ? CommandStatus.ok : CommandStatus.conditionFailed
    return { status, version: 0, revision: last?.index ?? 0 }
  }

  #keep(record: CutRecord): void {
    this.#last = record
    this.#store.set(cutKey, record)
  }

  #release(isLost: boolean): void {
    for (const answer of this.#held.splice(0)) answer(isLost)
  }

  /** The store holds another state now. */
  forget(): void {
    this.#last = undefined
    if (!this.isOpen) this.#release(false)
  }

  /** The replica has stopped: it will not learn how the cut ends. */
  stop(): void {
    this.#isStopped = true
    this.#release(true)
  }
}
