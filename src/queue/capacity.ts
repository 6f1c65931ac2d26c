/**
 * Capacity enforces `maxJobs` for the jobs that one Queue object adds. It estimates the length of the queue from the
 * last count of each partition and the jobs added since, and counts again in the background.
 *
 * Invariants:
 * 1. A caller waits only if its job may have to be rejected, and then for at most `maxWaitMs`.
 * 2. A partition that does not respond keeps its last count, and delays nobody after that first wait.
 */
import { OverloadedError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { waitAtMost } from '../base/waiting.js'
import { type Partition, partitionsOf } from '../kv/partitions.js'
import type { QueueRecords } from './records.js'

const countEveryMs = 10_000
const countFullEveryMs = 1000
/** The jobs are also counted after this many were added, or after a sixteenth of the free capacity if that is more. */
const countEveryJobs = 1000
const maxWaitMs = 250

export class Capacity {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #maxJobs: number
  /** The last count of each partition. */
  readonly #counts = new Map<number, number>()
  /** The partitions whose count is in flight. */
  readonly #counting = new Set<number>()
  /** Resolves when the latest counts have arrived or are overdue. */
  #recount: Promise<void> | null = null
  #countedAtMs = Number.NEGATIVE_INFINITY
  #addedSinceCount = 0

  constructor(records: QueueRecords, runtime: Runtime, maxJobs: number) {
    this.#records = records
    this.#runtime = runtime
    this.#maxJobs = maxJobs
  }

  get #free(): number {
    let free = this.#maxJobs - this.#addedSinceCount
    for (const count of this.#counts.values()) free -= count
    return free
  }

  /** Counts one more job, or rejects with OverloadedError. */
  async reserve(): Promise<void> {
    const free = this.#free
    // Workers may have completed jobs meanwhile, so a job is not rejected because of an old count.
    const maxAgeMs = free > 0 ? countEveryMs : this.#addedSinceCount > 0 ? 0 : countFullEveryMs
    const isOld = this.#runtime.nowMs() - this.#countedAtMs >= maxAgeMs
    if (this.#recount === null && (isOld || this.#addedSinceCount >= Math.max(countEveryJobs, free / 16)))
      this.#recount = this.#countAll()
    // A low limit is cheap to check, so it also holds for the first job of a process.
    if (free <= 0 || (this.#counts.size === 0 && this.#maxJobs <= countEveryJobs)) await this.#recount
    if (this.#free <= 0)
      throw new OverloadedError(
        `Queue "${this.#records.name}" has reached its limit of ${this.#maxJobs} jobs: try again later, add workers, or raise \`maxJobs\``,
      )
    this.#addedSinceCount++
  }

  async #countAll(): Promise<void> {
    const partitions = partitionsOf(this.#records.kv)
    const added = this.#addedSinceCount
    this.#countedAtMs = this.#runtime.nowMs()
    // Until its count arrives, a partition is assumed to hold its share of the added jobs.
    const estimate = this.#maxJobs - this.#free
    const hasSamePartitions =
      partitions.length === this.#counts.size && partitions.every(({ id }) => this.#counts.has(id))
    if (hasSamePartitions)
      for (const [id, count] of this.#counts) this.#counts.set(id, count + added / partitions.length)
    else if (this.#counts.size > 0 || added > 0) {
      this.#counts.clear()
      for (const { id } of partitions) this.#counts.set(id, estimate / partitions.length)
    }
    this.#addedSinceCount = 0
    const counts = Promise.all(partitions.filter(({ id }) => !this.#counting.has(id)).map((each) => this.#count(each)))
    await waitAtMost(this.#runtime, maxWaitMs, counts)
    this.#recount = null
  }

  async #count(partition: Partition): Promise<void> {
    this.#counting.add(partition.id)
    try {
      const counts = this.#records.jobPrefixes.map((prefix) => partition.count({ prefix, limit: this.#maxJobs }))
      const [plain, tracked] = await Promise.all(counts)
      this.#counts.set(partition.id, plain! + tracked!)
    } catch {
      // The estimate stays. If the store is closed or refuses the queue's keys, the write of the job reports that.
    }
    this.#counting.delete(partition.id)
  }
}
