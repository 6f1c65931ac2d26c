/**
 * PendingCalls knows which calls of a transaction's function have not ended, so that the commit cannot overtake them.
 *
 * Invariant: `settle` resolves only after a whole tick in which no call was pending or began. The code that awaited
 * those calls has then run too.
 */
import type { Runtime } from '../../base/runtime.js'

export class PendingCalls {
  readonly #writes: Promise<unknown>[] = []
  #begunReads = 0
  #endedReads = 0
  #onReadsEnded: (() => void) | undefined

  beginRead(): void {
    this.#begunReads++
  }

  endRead(): void {
    if (++this.#endedReads === this.#begunReads) this.#onReadsEnded?.()
  }

  /** Adds a call that will write, and that the function need not await. If it fails, `settle` rejects. */
  addWrite(work: Promise<unknown>): void {
    work.catch(() => {})
    this.#writes.push(work)
  }

  /** Waits for all calls, and resolves to whether any read ended only during that wait. */
  async settle(runtime: Pick<Runtime, 'defer'>): Promise<boolean> {
    const awaitedReads = this.#endedReads
    let endedReads: number
    do {
      if (this.#writes.length > 0) await Promise.all(this.#writes.splice(0))
      if (this.#endedReads < this.#begunReads)
        await new Promise<void>((resolve) => {
          this.#onReadsEnded = resolve
        })
      endedReads = this.#endedReads
      await new Promise<void>((resolve) => runtime.defer(resolve))
    } while (this.#writes.length > 0 || this.#begunReads > endedReads)
    return endedReads > awaitedReads
  }
}
