/**
 * Shards that move all the time while faults are done to the nodes: one after the other, wherever chance wants them.
 */
import { InvalidArgumentError, type Node, UnavailableError } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

/** Others may want the shard elsewhere, or its group may have no leader for long. */
const timeoutMs = 5000
const shards = 64

export class ShardMoves {
  readonly #operator: Node
  readonly #random: SeededRandom
  done = 0
  failed = 0

  constructor(operator: Node, random: SeededRandom) {
    this.#operator = operator
    this.#random = random
  }

  /** Goes on until the work is over. */
  async during(work: Promise<unknown>): Promise<void> {
    let isOver = false
    const noteEnd = () => {
      isOver = true
    }
    work.then(noteEnd, noteEnd)
    const { cluster } = this.#operator
    while (!isOver) {
      const { group } = this.#random.pick(cluster.groups())
      try {
        await cluster.moveShard(this.#random.integer(0, shards - 1), group, { timeoutMs })
        this.done++
      } catch (error) {
        // A group may have closed since.
        if (!(error instanceof UnavailableError || error instanceof InvalidArgumentError)) throw error
        this.failed++
      }
    }
  }
}
