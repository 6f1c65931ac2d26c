/**
 * Producer adds the jobs of one Queue object: it checks their options, enforces the limits, and writes them.
 *
 * Invariants:
 * 1. An id is in use only while its job is queued, is dead-lettered or has its result kept. A status record whose job
 *    is gone, as an import can leave it, is overwritten.
 * 2. The jobs are counted outside a caller's transaction, which would otherwise conflict with every change of the
 *    queue. The jobs of a group count only against that group.
 */

import { InvalidArgumentError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { tracing } from '../base/tracing.js'
import { checkValue } from '../base/values/value-check.js'
import type { PutOperation, TxnResult } from '../kv/kv.js'
import { conditionOf } from './access.js'
import { Capacity } from './capacity.js'
import { timed } from './due.js'
import { JobEditor, removalOf } from './edits.js'
import type { GroupWriter } from './groups/group-writer.js'
import { checkJobId, groupedIdOf, newJobId, storedIdOf, tagOfNear } from './ids.js'
import { locate } from './inspection.js'
import { awaitsTime, untilTimeIsKnown } from './known-time.js'
import { checkInOrder, checkRange, dueOf, type Settings, trackingOf } from './options.js'
import { Placement } from './placement.js'
import { type JobRecord, maxJobBytes, type QueueRecords } from './records.js'
import type { AddOptions } from './types.js'
import { WriteBatcher } from './write-batcher.js'

export interface NewJob {
  readonly id: string
  readonly operations: readonly PutOperation[]
  /** The limit against which the job counts. */
  readonly capacity: Capacity
}

/** What a job inherits from the Queue object or the schedule that adds it. */
export type Origin = Pick<JobRecord, 'retries' | 'occurrence'>

export class Producer {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #settings: Settings
  readonly #groups: GroupWriter
  readonly #due: Capacity
  readonly #delayed: Capacity
  readonly #placement: Placement
  readonly #editor: JobEditor
  readonly #batcher: WriteBatcher

  constructor(records: QueueRecords, runtime: Runtime, settings: Settings, groups: GroupWriter) {
    const { maxJobs, maxDelayedJobs } = settings
    this.#records = records
    this.#runtime = runtime
    this.#settings = settings
    this.#groups = groups
    this.#due = new Capacity(records, runtime, maxDelayedJobs === undefined ? 'all' : 'due', maxJobs)
    this.#delayed = maxDelayedJobs === undefined ? this.#due : new Capacity(records, runtime, 'delayed', maxDelayedJobs)
    this.#placement = new Placement(records, runtime)
    this.#editor = new JobEditor(records, runtime)
    this.#batcher = new WriteBatcher(records.kv, runtime)
  }

  /** Writes a job, and resolves to its id and to whether it is not a duplicate. */
  async add(data: unknown, options: AddOptions, origin: Origin): Promise<{ id: string; isAdded: boolean }> {
    const limit = this.#records.kv.context.work.limits.writes
    if (options.group === undefined) {
      let job = this.prepare(data, options, origin)
      if (awaitsTime(this.#records, options)) job = await this.prepareAgain(job, options, origin)
      const bytes = job.operations[0]!.value.length
      return { id: job.id, isAdded: await limit.during(1, bytes, () => this.#write(job, options)) }
    }
    const { id, value } = this.prepareInGroup(data, options, origin)
    return { id, isAdded: await limit.during(1, value.length, () => this.#append(storedIdOf(id), value, options)) }
  }

  #recordOf(data: unknown, options: AddOptions, origin: Origin): JobRecord {
    const { signal, timeoutMs } = options
    // `operations` does not pass these two to the store, which would check them.
    checkRange('timeoutMs', Math.min(timeoutMs ?? 0, 1e14), 0)
    if (signal?.aborted) throw signal.reason
    checkValue(data, 'json', undefined, 'data')
    const tracking = trackingOf(options, this.#settings.keepResultMs)
    return { data, attempts: 0, tracking, ...origin, trace: tracing.tracer?.jobHeaders() }
  }

  /** Encodes a job without a group. Throws InvalidArgumentError. */
  prepare(data: unknown, options: AddOptions, origin: Origin): NewJob {
    const { near } = options
    const due = dueOf(options, this.#records.clock)
    if (options.id !== undefined) checkJobId(options.id, near)
    else if (options.replace) throw new InvalidArgumentError('`replace` needs the `id` of the job to replace')
    const record = this.#recordOf(data, options, origin)
    const isDelayed = due.rank === timed
    const newTag = () => (near === undefined ? this.#placement.nextTag() : tagOfNear(near))
    const id = options.id ?? newJobId(this.#runtime, newTag(), record.tracking || isDelayed ? undefined : due)
    const operations = this.#records.enqueue(storedIdOf(id), due, record)
    checkJobBytes(operations[0]!.value.length, record)
    return { id, operations, capacity: isDelayed ? this.#delayed : this.#due }
  }

  /** Encodes a job again once the store's time is known. The caller may have changed its data by then. */
  async prepareAgain(job: NewJob, options: AddOptions, origin: Origin): Promise<NewJob> {
    const records = this.#records
    const { value } = job.operations[0]!
    await records.kv.context.work.limits.writes.during(1, value.length, () => untilTimeIsKnown(records, options))
    const { data }: JobRecord = JSON.parse(Buffer.from(value).toString())
    return this.prepare(data, options, origin)
  }

  /** Encodes a job that has a group. Throws InvalidArgumentError. */
  prepareInGroup(data: unknown, options: AddOptions, origin: Origin): { id: string; value: PutOperation['value'] } {
    checkInOrder(options)
    const id = groupedIdOf(this.#runtime, this.#records.clock, options.group!, options.id)
    const record = this.#recordOf(data, options, origin)
    const value = this.#records.json.encode(record)
    checkJobBytes(value.length, record)
    return { id, value }
  }

  async #append(id: string, value: PutOperation['value'], options: AddOptions): Promise<boolean> {
    const records = this.#records
    const sharing = { id, bytes: value.length }
    const { result } = await this.#groups.run(options.group!, { ...options, sharing }, async (change) => {
      const { access } = change
      const isNew = await access.holds(this.#keysOfId(id, options))
      if (!isNew && (await locate(records, id, access.options, access.read)) !== undefined) return false
      await change.checkCapacity(this.#settings.maxJobs)
      change.append(id, value)
      return true
    })
    return result
  }

  async #write(job: NewJob, options: AddOptions): Promise<boolean> {
    const id = storedIdOf(job.id)
    // A plain job has no key that would show its id to be in use.
    const mayBePlain = options.id !== undefined && this.#records.plainKeysOf(id).length > 0
    const isProbablyNew = !options.replace && !mayBePlain
    // Most ids are new, and then the job needs no read.
    if (isProbablyNew && options.transaction === undefined) {
      await job.capacity.reserve()
      const { succeeded } = await this.#writeIfNew(id, job, options)
      if (succeeded) return true
    }
    return this.#writeAfterReading(id, job, options, isProbablyNew && options.transaction !== undefined)
  }

  /** Returns the keys that are absent unless an id is in use. A generated id is always new. */
  #keysOfId(id: string, options: AddOptions): { key: string }[] {
    return options.id === undefined ? [] : [{ key: this.#records.statusKey(id) }, { key: this.#records.failedKey(id) }]
  }

  #writeIfNew(id: string, { operations }: NewJob, options: AddOptions): Promise<TxnResult> {
    const { signal, timeoutMs } = options
    const write = { if: this.#keysOfId(id, options).map(conditionOf), then: operations }
    // A duplicate would fail its whole batch, and a batch has no caller's signal or timeout.
    const canShare = write.if.length === 0 && signal === undefined && timeoutMs === undefined
    const writing = canShare ? this.#batcher.write(id, write) : this.#records.kv.txn(write, { signal, timeoutMs })
    return this.#placement.observe(id, writing)
  }

  /** Looks for a job with the same id, and then replaces it, leaves it as it is, or adds the new job. */
  #writeAfterReading(id: string, job: NewJob, options: AddOptions, isProbablyNew: boolean): Promise<boolean> {
    const { operations, capacity } = job
    const records = this.#records
    return this.#editor.edit(id, options.replace ? 'change' : 'create', options, async (access) => {
      const isNew = isProbablyNew && (await access.holds(this.#keysOfId(id, options)))
      const existing = isNew ? undefined : await locate(records, id, access.options, access.read)
      if (existing === undefined) {
        await capacity.reserve()
        return operations
      }
      if (!options.replace) return null
      // A queued job passes its capacity on to its replacement.
      if (!('job' in existing)) await capacity.reserve()
      return [...removalOf(records, id, existing), ...operations]
    })
  }
}

function checkJobBytes(recordBytes: number, { trace, retries, occurrence }: JobRecord): void {
  // What the caller has not passed must not lower the limit. In the record, a comma takes the place of the braces.
  const inheritedBytes =
    (trace ?? retries ?? occurrence) ? Buffer.byteLength(JSON.stringify({ trace, retries, occurrence })) - 1 : 0
  const bytes = recordBytes - inheritedBytes
  if (bytes > maxJobBytes)
    throw new InvalidArgumentError(
      `The job is ${bytes} bytes as JSON, but the limit is ${maxJobBytes}: store large data elsewhere and put a reference in the job`,
    )
}
