/** Moves random shards to random groups, one after another, while faults are injected. */
import { InvalidArgumentError, type Node, UnavailableError } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

/** A move can time out because it competes with rebalancing, or because its group has no leader for a long time. */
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

  /** Moves shards until `work` settles. */
  async during(work: Promise<unknown>): Promise<void> {
    let isDone = false
    const noteEnd = () => {
      isDone = true
    }
    work.then(noteEnd, noteEnd)
    const { cluster } = this.#operator
    while (!isDone) {
      const { group } = this.#random.pick(cluster.groups())
      try {
        await cluster.moveShard(this.#random.integer(0, shards - 1), group, { timeoutMs })
        this.done++
      } catch (error) {
        // The target group may have been removed in the meantime.
        if (!(error instanceof UnavailableError || error instanceof InvalidArgumentError)) throw error
        this.failed++
      }
    }
  }
}
