/**
 * The write path of a simulated host: the queued persist work, the write in flight, and the messages that wait for it.
 *
 * Invariants:
 * 1. At most one write is in flight, and work items are written in order.
 * 2. Messages are released in order, once every work item that was drained with or before them is durable.
 * 3. Everything that is queued is lost when the process dies.
 */
import type { Message, PersistWork } from '../../src/raft/types.js'
import type { SimulatedLogDisk } from './log-disk.js'

interface Gate {
  readonly sequence: number
  readonly messages: readonly Message[]
}

export class LogWriter {
  readonly #disk: SimulatedLogDisk
  readonly #onWritten: (works: readonly PersistWork[], failed: boolean) => void
  #waiting: PersistWork[] = []
  #inFlight: readonly PersistWork[] = []
  #gates: Gate[] = []
  #lastSequence = 0
  #compactTo = 0
  #compacting = 0
  #alive = true

  /** `onWritten` is called when a write ends. The owner must then call `written`, immediately or later. */
  constructor(disk: SimulatedLogDisk, onWritten: (works: readonly PersistWork[], failed: boolean) => void) {
    this.#disk = disk
    this.#onWritten = onWritten
  }

  /** The sequence number of the last work item that was pushed. */
  get lastSequence(): number {
    return this.#lastSequence
  }

  /** The number of work items that are not yet part of a write. */
  get waiting(): number {
    return this.#waiting.length
  }

  push(work: PersistWork): void {
    if (work.sequence <= this.#lastSequence)
      throw new Error(`Persist work ${work.sequence} is out of order: it follows ${this.#lastSequence}`)
    this.#lastSequence = work.sequence
    this.#waiting.push(work)
  }

  /** Returns whether all work up to and including this sequence number is durable. */
  isDurable(sequence: number): boolean {
    const first = this.#inFlight[0] ?? this.#waiting[0]
    return first === undefined || sequence < first.sequence
  }

  /** Holds messages until the work with this sequence number is durable. */
  hold(sequence: number, messages: readonly Message[]): void {
    this.#gates.push({ sequence, messages })
  }

  /** Makes the next write drop the entries up to an index. */
  compact(index: number): void {
    this.#compactTo = Math.max(this.#compactTo, index)
  }

  /** Starts a write if work is queued and no write is in flight. */
  write(): void {
    if (this.#inFlight.length > 0 || this.#compacting > 0 || (this.#waiting.length === 0 && this.#compactTo === 0))
      return
    const works = this.#waiting
    this.#waiting = []
    this.#inFlight = works
    this.#compacting = this.#compactTo
    this.#compactTo = 0
    const done = (failed: boolean): void => {
      if (this.#alive) this.#onWritten(works, failed)
    }
    this.#disk.write(works, done, this.#compacting)
  }

  /** The index up to which the write that has just ended compacted the log, or 0 if it did not compact. */
  get compacted(): number {
    return this.#compacting
  }

  /** Marks the write in flight as durable, and returns the messages that were waiting for it. */
  written(): readonly Message[] {
    const sequence = this.#inFlight[this.#inFlight.length - 1]?.sequence ?? 0
    this.#inFlight = []
    this.#compacting = 0
    const released: Message[] = []
    while (this.#gates.length > 0 && (this.#gates[0] as Gate).sequence <= sequence)
      released.push(...(this.#gates.shift() as Gate).messages)
    return released
  }

  /** Discards the outcome of the write in flight, because the process has died. */
  abandon(): void {
    this.#alive = false
  }
}
