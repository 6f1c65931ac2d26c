/**
 * Capacity enforces one limit for the jobs that one Queue object adds. It estimates the number of jobs from the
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
import { tallyQueues } from './counting.js'
import type { QueueRecords } from './records.js'

const countEveryMs = 10_000
const countFullEveryMs = 1000
/** The jobs are also counted after this many were added, or after a sixteenth of the free capacity if that is more. */
const countEveryJobs = 1000
const maxWaitMs = 250
/** Above this many jobs the intervals grow in proportion, so that counting takes a constant share of the time. */
const largeCount = 100_000
/** A process with many queues postpones further counts while this many are running on one store. */
const maxRecounts = 16

const kinds = {
  all: {
    counters: ['due', 'delayed'],
    advice: 'jobs, delayed ones included: try again later, add workers, raise `maxJobs`, or set `maxDelayedJobs`',
  },
  due: { counters: ['due'], advice: 'jobs that are due: try again later, add workers, or raise `maxJobs`' },
  delayed: { counters: ['delayed'], advice: 'delayed jobs: cancel some of them, or raise `maxDelayedJobs`' },
} as const

export class Capacity {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #kind: keyof typeof kinds
  readonly #maxJobs: number
  readonly #recounting: Set<Capacity>
  /** The last count of each partition. */
  readonly #counts = new Map<number, number>()
  /** The partitions whose count is in flight. */
  readonly #counting = new Set<number>()
  /** Resolves when the latest counts have arrived or are overdue. */
  #recount: Promise<void> | null = null
  #countedAtMs = Number.NEGATIVE_INFINITY
  #addedSinceCount = 0

  constructor(records: QueueRecords, runtime: Runtime, kind: keyof typeof kinds, maxJobs: number) {
    this.#records = records
    this.#runtime = runtime
    this.#kind = kind
    this.#maxJobs = Math.ceil(maxJobs)
    this.#recounting = records.kv.context.caches.of('recounting queues', () => new Set())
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
    const scale = Math.max(1, (this.#maxJobs - free) / largeCount)
    const isOld = this.#runtime.nowMs() - this.#countedAtMs >= maxAgeMs * scale
    // A low limit is cheap to check, so it also holds for the first job of a process.
    const mustWait = free <= 0 || (this.#counts.size === 0 && this.#maxJobs <= countEveryJobs)
    const needsCount = this.#recount === null && (isOld || this.#addedSinceCount >= Math.max(countEveryJobs, free / 16))
    if (needsCount && (mustWait || this.#recounting.size < maxRecounts)) this.#recount = this.#countAll()
    if (mustWait) await this.#recount
    if (this.#free <= 0)
      throw new OverloadedError(
        `Queue "${this.#records.name}" has reached its limit of ${this.#maxJobs} ${kinds[this.#kind].advice}`,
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
    this.#recounting.add(this)
    await waitAtMost(this.#runtime, maxWaitMs, counts)
    this.#recounting.delete(this)
    this.#recount = null
  }

  async #count(partition: Partition): Promise<void> {
    this.#counting.add(partition.id)
    try {
      const [{ kv, prefix }, { counters }] = [this.#records, kinds[this.#kind]]
      const options = { prefix, counters, wallClockMs: this.#records.clock.wallClockMs(), limit: this.#maxJobs }
      const [tally] = await tallyQueues(kv, [partition], options)
      let count = 0
      for (const counter of counters) count += tally?.[counter] ?? 0
      this.#counts.set(partition.id, count)
    } catch {
      // The estimate stays. If the store is closed or refuses the queue's keys, the write of the job reports that.
    }
    this.#counting.delete(partition.id)
  }
}
