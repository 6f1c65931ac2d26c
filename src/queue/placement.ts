/**
 * Placement keeps new jobs out of partitions that do not respond. It applies to jobs that may be in any shard.
 *
 * Invariant: a write is never repeated in another partition, because the first one may still take effect.
 */
import { inBackground } from '../base/background.js'
import type { Runtime } from '../base/runtime.js'
import { type Partition, partitionOf } from '../kv/partitions.js'
import type { QueueRecords } from './records.js'

const maxStallMs = 1000
const maxDraws = 30

export class Placement {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  /** The partitions in which a write has stalled, and whether a probe is in flight there. */
  readonly #stalled = new Map<number, boolean>()

  constructor(records: QueueRecords, runtime: Runtime) {
    this.#records = records
    this.#runtime = runtime
  }

  /** Generates ids until one is in a partition that responds, or it is likely that none does. */
  choose(newId: () => string): string {
    for (let draw = 1; ; draw++) {
      const id = newId()
      if (this.#stalled.size === 0 || draw === maxDraws) return id
      const partition = partitionOf(this.#records.kv, id)
      const isProbing = this.#stalled.get(partition.id)
      if (isProbing === undefined) return id
      if (!isProbing) inBackground(this.#probe(partition))
    }
  }

  /** Waits for the write of a job, and avoids its partition from the moment that the write is overdue. */
  observe<Result>(storedId: string, write: Promise<Result>): Promise<Result> {
    const cancel = this.#runtime.schedule(maxStallMs, () => {
      const { id } = partitionOf(this.#records.kv, storedId)
      if (!this.#stalled.has(id)) this.#stalled.set(id, false)
    })
    return write.finally(cancel)
  }

  async #probe(partition: Partition): Promise<void> {
    this.#stalled.set(partition.id, true)
    try {
      await partition.count({ prefix: this.#records.cancelledPrefix, limit: 1 })
      this.#stalled.delete(partition.id)
    } catch {
      this.#stalled.set(partition.id, false)
    }
  }
}
