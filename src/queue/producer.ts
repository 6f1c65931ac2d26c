/**
 * Producer adds the jobs of one Queue object: it checks their options, enforces the limits, and writes them.
 *
 * Invariants:
 * 1. An id is in use only while its job is queued, is dead-lettered or has its result kept. A status record whose job is
 *    gone, as an import can leave it, is overwritten.
 * 2. The jobs are counted outside a caller's transaction, which would otherwise conflict with every change of the queue.
 */

import { InvalidArgumentError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { tracing } from '../base/tracing.js'
import type { PutOperation } from '../kv/kv.js'
import { Capacity } from './capacity.js'
import { JobEditor, removalOf } from './edits.js'
import { locate, type Read } from './inspection.js'
import { checkRange, dueTimeOf, type Settings, trackingOf } from './options.js'
import { Placement } from './placement.js'
import { checkJobId, maxJobBytes, newJobId, type QueueRecords, storedIdOf, tagOfNear } from './records.js'
import type { AddOptions } from './types.js'
import { WriteBatcher } from './write-batcher.js'

export interface NewJob {
  readonly id: string
  readonly operations: readonly PutOperation[]
  /** The limit against which the job counts. */
  readonly capacity: Capacity
}

export class Producer {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #keepResultMs: number | undefined
  readonly #due: Capacity
  readonly #delayed: Capacity
  readonly #placement: Placement
  readonly #editor: JobEditor
  readonly #batcher: WriteBatcher

  constructor(records: QueueRecords, runtime: Runtime, { maxJobs, maxDelayedJobs, keepResultMs }: Settings) {
    this.#records = records
    this.#runtime = runtime
    this.#keepResultMs = keepResultMs
    this.#due = new Capacity(records, runtime, maxDelayedJobs === undefined ? 'all' : 'due', maxJobs)
    this.#delayed = maxDelayedJobs === undefined ? this.#due : new Capacity(records, runtime, 'delayed', maxDelayedJobs)
    this.#placement = new Placement(records, runtime)
    this.#editor = new JobEditor(records, runtime)
    this.#batcher = new WriteBatcher(records.kv, runtime)
  }

  /** Encodes a job. Throws InvalidArgumentError. */
  prepare(data: unknown, options: AddOptions): NewJob {
    const { near, signal, timeoutMs } = options
    const wallClockMs = this.#runtime.wallClockMs()
    const dueMs = dueTimeOf(options, wallClockMs)
    // `operations` does not pass these two to the store, which would check them.
    checkRange('timeoutMs', Math.min(timeoutMs ?? 0, 1e14), 0)
    if (signal?.aborted) throw signal.reason
    if (options.id !== undefined) checkJobId(options.id, near)
    else if (options.replace) throw new InvalidArgumentError('`replace` needs the `id` of the job to replace')
    const tracking = trackingOf(options, this.#keepResultMs)
    const newTag = () => (near === undefined ? this.#placement.nextTag() : tagOfNear(near))
    const id = options.id ?? newJobId(this.#runtime, newTag(), tracking === undefined ? dueMs : undefined)
    const trace = tracing.tracer?.jobHeaders()
    const operations = this.#records.enqueue(storedIdOf(id), dueMs, { data, attempts: 0, tracking, trace }, wallClockMs)
    // Tracing must not lower the limit.
    const bytes = operations[0]!.value.length - (trace === undefined ? 0 : `,"trace":${JSON.stringify(trace)}`.length)
    if (bytes > maxJobBytes)
      throw new InvalidArgumentError(
        `The job is ${bytes} bytes as JSON, but the limit is ${maxJobBytes}: store large data elsewhere and put a reference in the job`,
      )
    return { id, operations, capacity: dueMs > wallClockMs ? this.#delayed : this.#due }
  }

  /** Writes a job, and resolves to false if it is a duplicate. */
  async write({ id: publicId, operations: then, capacity }: NewJob, options: AddOptions): Promise<boolean> {
    const { transaction, replace, signal, timeoutMs } = options
    const [records, id] = [this.#records, storedIdOf(publicId)]
    const idKeys = options.id === undefined ? [] : [records.statusPrefix + id, records.failedPrefix + id]
    // Most ids are new, and then the job needs no read.
    if (transaction === undefined && !replace) {
      await capacity.reserve()
      const write = { if: idKeys.map((key) => ({ key, absent: true })), then }
      const canShare = idKeys.length === 0 && signal === undefined && timeoutMs === undefined
      const writing = canShare ? this.#batcher.write(id, write) : records.kv.txn(write, { signal, timeoutMs })
      if ((await this.#placement.observe(id, writing)).succeeded) return true
    }
    const isNew = async (read: Read) => (await Promise.all(idKeys.map(read))).every((entry) => entry === undefined)
    return this.#editor.edit(id, replace ? 'change' : 'create', options, async (read) => {
      const isFree = transaction !== undefined && !replace && (await isNew(read))
      const location = isFree ? undefined : await locate(records, id, { signal, timeoutMs }, read)
      if (location !== undefined && !replace) return null
      if (location === undefined || !('job' in location)) await capacity.reserve()
      return location === undefined ? then : [...removalOf(records, id, location), ...then]
    })
  }
}
