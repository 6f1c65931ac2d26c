/**
 * Placement chooses the tags of jobs that may be in any shard. Jobs that are added in quick succession form a run with
 * one tag, so that they can be written in batches. Partitions that do not respond get no new jobs.
 *
 * Invariant: a write is never repeated in another partition, because the first one may still take effect.
 */
import { inBackground } from '../base/background.js'
import type { Runtime } from '../base/runtime.js'
import { type Partition, partitionOf } from '../kv/partitions.js'
import { formatTag } from '../protocol/keys/sharding.js'
import type { QueueRecords } from './records.js'

/** Starts the tag of a run. Unlike a tag of the application's, it never has many jobs. */
export const runMark = '~'
const maxStallMs = 1000
const maxDraws = 30
const jobsPerTag = 32
const maxTagAgeMs = 100

export class Placement {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  /** The partitions in which a write has stalled, and whether a probe is in flight there. */
  readonly #stalled = new Map<number, boolean>()
  #current = { tag: '', jobs: jobsPerTag, untilMs: 0 }

  constructor(records: QueueRecords, runtime: Runtime) {
    this.#records = records
    this.#runtime = runtime
  }

  nextTag(): string {
    const nowMs = this.#runtime.nowMs()
    if (this.#current.jobs++ >= jobsPerTag || nowMs > this.#current.untilMs || this.#stalled.size > 0)
      this.#current = { tag: this.#drawTag(), jobs: 1, untilMs: nowMs + maxTagAgeMs }
    return this.#current.tag
  }

  /** Generates tags until one is in a partition that responds, or it is likely that none does. */
  #drawTag(): string {
    for (let draw = 1; ; draw++) {
      const tag = runMark + Buffer.from(this.#runtime.randomBytes(2)).toString('hex')
      if (this.#stalled.size === 0 || draw === maxDraws) return tag
      const partition = partitionOf(this.#records.kv, formatTag(tag))
      const isProbing = this.#stalled.get(partition.id)
      if (isProbing === undefined) return tag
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
