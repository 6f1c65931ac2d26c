/**
 * StallClock measures for how long the writes to a data directory have been outstanding without any completing.
 * watched-storage.ts reports the writes to it.
 *
 * Invariants:
 * 1. Each kind of write is judged separately, so one that progresses does not hide one that hangs.
 * 2. Time is counted in samples. A pause of the process delays one sample, and so adds at most `sampleMs`.
 * 3. The timer stops at the first sample that finds no write outstanding.
 */
import type { Runtime } from '../../base/runtime.js'

const sampleMs = 250

/** `log` is the Raft log, `state` the database of the applied state, and `metadata` the log database. */
export type WriteKind = 'log' | 'state' | 'metadata'

class Writes {
  outstanding = 0
  completed = 0
  /** The samples that have found a write outstanding since one last completed. */
  samples = 0
  readonly onSettled = (): void => {
    this.outstanding--
    this.completed++
    this.samples = 0
  }
}

export class StallClock {
  readonly #runtime: Runtime
  readonly #writes: Record<WriteKind, Writes> = { log: new Writes(), state: new Writes(), metadata: new Writes() }
  #isSampling = false
  #isClosed = false

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** The longest current stall of any kind, or 0. It is rounded down, by less than two samples. */
  get stalledForMs(): number {
    const { log, state, metadata } = this.#writes
    return Math.max(0, Math.max(log.samples, state.samples, metadata.samples) - 1) * sampleMs
  }

  /** The number of writes that have settled. */
  get completed(): number {
    const { log, state, metadata } = this.#writes
    return log.completed + state.completed + metadata.completed
  }

  /** Stops the timer for good. Writes are still counted. */
  close(): void {
    this.#isClosed = true
  }

  /** Counts a write as outstanding until it settles, and returns it. */
  track<Result>(kind: WriteKind, write: Promise<Result>): Promise<Result> {
    const writes = this.#writes[kind]
    writes.outstanding++
    // A custom database may return something other than a native promise.
    Promise.resolve(write).then(writes.onSettled, writes.onSettled)
    if (!this.#isSampling) this.#scheduleSample()
    return write
  }

  #scheduleSample(): void {
    if (this.#isClosed) return
    this.#isSampling = true
    this.#runtime.schedule(sampleMs, () => {
      this.#isSampling = false
      const waiting = Object.values(this.#writes).filter(({ outstanding }) => outstanding > 0)
      for (const writes of waiting) writes.samples++
      if (waiting.length > 0) this.#scheduleSample()
    })
  }
}
