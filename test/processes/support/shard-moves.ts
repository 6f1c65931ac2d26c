/** Moves random shards to random groups, one after another, while faults are injected. */
import { InvalidArgumentError, type Node, UnavailableError } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { until } from '../../support/conditions.js'
import type { Load } from './load.js'

/** A move can time out because it competes with rebalancing, or because its group has no leader for a long time. */
const timeoutMs = 5000
const shards = 64

export class ShardMoves {
  readonly #operator: Node
  readonly #random: SeededRandom
  /** The last move, if it failed. */
  #unfinished: { shard: number; group: number; error: Error } | null = null
  done = 0
  failed = 0

  constructor(operator: Node, random: SeededRandom) {
    this.#operator = operator
    this.#random = random
  }

  /** Moves shards until `work` settles. */
  async during(work: Promise<unknown>, load: Load): Promise<void> {
    let isDone = false
    const noteEnd = () => {
      isDone = true
    }
    work.then(noteEnd, noteEnd)
    while (!isDone) {
      const { group } = this.#random.pick(this.#operator.cluster.groups())
      await this.#move(this.#random.integer(0, shards - 1), group)
      await load.rest(1, work)
    }
  }

  /** Requires the last move to complete if the fault outlasted its timeout. Its target group must still exist. */
  async finishLast(): Promise<void> {
    if (this.#unfinished === null) return
    const { shard, group } = this.#unfinished
    await until(
      () => this.#move(shard, group),
      () => `the move that the fault interrupted: ${this.#unfinished?.error.message}`,
    )
  }

  /** Resolves to whether the shard has reached the group. */
  async #move(shard: number, group: number): Promise<boolean> {
    try {
      await this.#operator.cluster.moveShard(shard, group, { timeoutMs })
      this.#unfinished = null
      this.done++
      return true
    } catch (error) {
      // The target group may have been removed in the meantime.
      if (!(error instanceof UnavailableError || error instanceof InvalidArgumentError)) throw error
      this.#unfinished = { shard, group, error }
      this.failed++
      return false
    }
  }
}
