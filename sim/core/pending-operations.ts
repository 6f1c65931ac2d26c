/**
 * Tracks the client operations that one replica's running core has received and not yet completed.
 *
 * Invariants:
 * 1. Each proposal and each read ends exactly once, either with an outcome or by a crash.
 * 2. A proposal is acknowledged when its entry is applied with the term in which it was accepted. It is lost when a
 *    different entry is applied at its index.
 */
import type { Entry, Output } from '../../src/raft/types.js'

/** The outcome of a proposal that was not acknowledged: rejected by the core, replaced by another entry, or unknown. */
export type FailedOutcome = 'refused' | 'lost' | 'unknown'

export type ReadOutcome = 'confirmed' | 'refused' | 'unknown'

/** Receives the progress of a replica's operations. */
export interface OperationObserver<Replica> {
  reach(state: string): void
  proposalAccepted(replica: Replica, commandId: number, index: number, term: number): void
  /** Called when it is certain that a proposal will not be acknowledged. */
  proposalEnded(replica: Replica, commandId: number, outcome: FailedOutcome): void
  acknowledged(replica: Replica, commandId: number, index: number): void
  readEnded(replica: Replica, readId: number, outcome: ReadOutcome, index: number): void
}

export class PendingOperations<Replica> {
  readonly #replica: Replica
  readonly #observer: OperationObserver<Replica>
  /** The proposals in the log, by index. */
  readonly #inLog = new Map<number, { readonly id: number; readonly term: number }>()
  /** The proposals that the core has neither accepted nor rejected. */
  readonly #proposed = new Set<number>()
  readonly #reads = new Set<number>()
  /** The pending membership changes and leadership transfers. */
  readonly #requests = new Set<number>()

  constructor(replica: Replica, observer: OperationObserver<Replica>) {
    this.#replica = replica
    this.#observer = observer
  }

  get size(): number {
    return this.#inLog.size + this.unanswered
  }

  /** The number of operations to which the core has not responded yet. */
  get unanswered(): number {
    return this.#proposed.size + this.#reads.size + this.#requests.size
  }

  propose(id: number): void {
    this.#proposed.add(id)
  }

  read(id: number): void {
    this.#reads.add(id)
  }

  request(id: number): void {
    this.#requests.add(id)
  }

  forget(id: number): void {
    this.#requests.delete(id)
  }

  /** Processes the outcomes of proposals, reads and operator requests in a drained output. */
  handleOutput(output: Output, termAt: (index: number) => number | undefined): void {
    const observer = this.#observer
    for (const { id, index, term } of output.accepted) {
      if (!this.#proposed.delete(id)) throw new Error(`Proposal ${id} was accepted twice, or never made`)
      observer.proposalAccepted(this.#replica, id, index, term)
      if (termAt(index) === term) this.#inLog.set(index, { id, term })
      else observer.proposalEnded(this.#replica, id, 'unknown')
    }
    for (const { id, reason } of output.rejected) {
      if (reason === 'overloaded') observer.reach('overloaded')
      if (this.#requests.delete(id)) {
        observer.reach(`request-${reason}`)
        continue
      }
      if (this.#proposed.delete(id)) observer.proposalEnded(this.#replica, id, 'refused')
      else if (this.#reads.delete(id)) observer.readEnded(this.#replica, id, 'refused', 0)
      else throw new Error(`Operation ${id} was rejected, but is neither a pending proposal nor a pending read`)
    }
    for (const [outcome, results] of [
      ['configured', output.configured],
      ['transferred', output.transferred],
    ] as const) {
      for (const { id } of results) {
        if (!this.#requests.delete(id)) throw new Error(`Request ${id} was completed twice, or was never made`)
        observer.reach(outcome)
      }
    }
    for (const { id, index } of output.reads) {
      if (!this.#reads.delete(id)) throw new Error(`Read ${id} was completed twice, or was never requested`)
      observer.readEnded(this.#replica, id, 'confirmed', index)
    }
  }

  /** Ends truncated proposals with an unknown outcome, because their entries may survive elsewhere and commit. */
  truncated(firstIndex: number): void {
    for (const [index, { id }] of [...this.#inLog]) {
      if (index < firstIndex) continue
      this.#inLog.delete(index)
      this.#observer.proposalEnded(this.#replica, id, 'unknown')
    }
  }

  /** Ends proposals with an unknown outcome if their entries were dropped when the log was reset. */
  replaced(firstIndex: number, termAt: (index: number) => number | undefined): void {
    for (const [index, { id, term }] of [...this.#inLog]) {
      if (index < firstIndex || termAt(index) === term) continue
      this.#inLog.delete(index)
      this.#observer.proposalEnded(this.#replica, id, 'unknown')
    }
  }

  /**
   * Ends proposals that a snapshot covers with an unknown outcome: the snapshot may or may not include them (hazard
   * D6.51).
   */
  covered(lastIndex: number): void {
    for (const [index, { id }] of [...this.#inLog]) {
      if (index > lastIndex) continue
      this.#inLog.delete(index)
      this.#observer.proposalEnded(this.#replica, id, 'unknown')
    }
  }

  applied(entry: Entry): void {
    const proposal = this.#inLog.get(entry.index)
    if (proposal === undefined) return
    this.#inLog.delete(entry.index)
    if (proposal.term !== entry.term) this.#observer.proposalEnded(this.#replica, proposal.id, 'lost')
    else this.#observer.acknowledged(this.#replica, proposal.id, entry.index)
  }

  /** Ends all operations with an unknown outcome, because the process has died. */
  crashed(): void {
    const proposals = [...this.#inLog.values()].map(({ id }) => id).concat(...this.#proposed)
    const reads = [...this.#reads]
    this.#inLog.clear()
    this.#proposed.clear()
    this.#reads.clear()
    this.#requests.clear()
    for (const id of proposals) this.#observer.proposalEnded(this.#replica, id, 'unknown')
    for (const id of reads) this.#observer.readEnded(this.#replica, id, 'unknown', 0)
  }
}
