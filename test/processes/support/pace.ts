/**
 * Pace holds back one worker of a load. The load is then dense while a test waits for it, and cheap while the test waits
 * for something else, such as the start of a process.
 *
 * Invariant: a pause ends by itself, so the worker also makes calls when nobody waits for it.
 */
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

const hurriedPauseMs = 5

export class Pace {
  readonly #meanPauseMs: number
  readonly #random: SeededRandom
  #hurriedSteps = 0
  #endPause = () => {}

  constructor(meanPauseMs: number, random: SeededRandom) {
    this.#meanPauseMs = meanPauseMs
    this.#random = random
  }

  /** The worker waits for this between two steps. */
  async pause(): Promise<void> {
    const meanMs = this.#hurriedSteps > 0 ? Math.min(hurriedPauseMs, this.#meanPauseMs) : this.#meanPauseMs
    let timer: NodeJS.Timeout | undefined
    await new Promise<void>((resolve) => {
      this.#endPause = resolve
      timer = setTimeout(resolve, this.#random.integer(0, 2 * meanMs))
    })
    clearTimeout(timer)
    this.#hurriedSteps = Math.max(this.#hurriedSteps - 1, 0)
  }

  /** Makes the worker begin its next `steps` steps almost without a pause. */
  hurry(steps: number): void {
    this.#hurriedSteps = Math.max(this.#hurriedSteps, steps)
    this.#endPause()
  }
}
