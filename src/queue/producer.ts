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
import { workOf } from '../base/store-work.js'
import { type TraceHeaders, tracing } from '../base/tracing.js'
import { checkValue } from '../base/values/value-check.js'
import type { PutOperation, TxnResult } from '../kv/kv.js'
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
    checkValue(data, 'json', undefined, 'data')
    const tracking = trackingOf(options, this.#keepResultMs)
    const newTag = () => (near === undefined ? this.#placement.nextTag() : tagOfNear(near))
    const id = options.id ?? newJobId(this.#runtime, newTag(), tracking === undefined ? dueMs : undefined)
    const trace = tracing.tracer?.jobHeaders()
    const operations = this.#records.enqueue(storedIdOf(id), dueMs, { data, attempts: 0, tracking, trace }, wallClockMs)
    checkJobBytes(operations[0]!.value.length, trace)
    return { id, operations, capacity: dueMs > wallClockMs ? this.#delayed : this.#due }
  }

  /** Writes a job, and resolves to false if it is a duplicate. */
  write(job: NewJob, options: AddOptions): Promise<boolean> {
    const bytes = job.operations[0]!.value.length
    return workOf(this.#records.kv).limits.writes.during(1, bytes, () => this.#write(job, options))
  }

  async #write(job: NewJob, options: AddOptions): Promise<boolean> {
    const id = storedIdOf(job.id)
    // Most ids are new, and then the job needs no read.
    if (options.transaction === undefined && !options.replace) {
      await job.capacity.reserve()
      const { succeeded } = await this.#writeIfNew(id, job, options)
      if (succeeded) return true
    }
    return this.#writeAfterReading(id, job, options)
  }

  /** Returns the keys that exist while an id is in use. A generated id is always new. */
  #keysOfId(id: string, options: AddOptions): string[] {
    return options.id === undefined ? [] : [this.#records.statusPrefix + id, this.#records.failedPrefix + id]
  }

  #writeIfNew(id: string, { operations }: NewJob, options: AddOptions): Promise<TxnResult> {
    const { signal, timeoutMs } = options
    const write = { if: this.#keysOfId(id, options).map((key) => ({ key, absent: true })), then: operations }
    // A duplicate would fail its whole batch, and a batch has no caller's signal or timeout.
    const canShare = write.if.length === 0 && signal === undefined && timeoutMs === undefined
    const writing = canShare ? this.#batcher.write(id, write) : this.#records.kv.txn(write, { signal, timeoutMs })
    return this.#placement.observe(id, writing)
  }

  /** Looks for a job with the same id, and then replaces it, leaves it as it is, or adds the new job. */
  #writeAfterReading(id: string, { operations, capacity }: NewJob, options: AddOptions): Promise<boolean> {
    const { transaction, replace, signal, timeoutMs } = options
    const records = this.#records
    const idKeys = this.#keysOfId(id, options)
    // Outside a transaction, `#writeIfNew` has already found one of these keys.
    const isProbablyNew = transaction !== undefined && !replace
    return this.#editor.edit(id, replace ? 'change' : 'create', options, async (read) => {
      const isNew = isProbablyNew && (await areAbsent(idKeys, read))
      const existing = isNew ? undefined : await locate(records, id, { signal, timeoutMs }, read)
      if (existing === undefined) {
        await capacity.reserve()
        return operations
      }
      if (!replace) return null
      // A queued job passes its capacity on to its replacement.
      if (!('job' in existing)) await capacity.reserve()
      return [...removalOf(records, id, existing), ...operations]
    })
  }
}

async function areAbsent(keys: readonly string[], read: Read): Promise<boolean> {
  const entries = await Promise.all(keys.map(read))
  return entries.every((entry) => entry === undefined)
}

function checkJobBytes(recordBytes: number, trace: TraceHeaders | undefined): void {
  // Tracing must not lower the limit.
  const bytes = recordBytes - (trace === undefined ? 0 : `,"trace":${JSON.stringify(trace)}`.length)
  if (bytes > maxJobBytes)
    throw new InvalidArgumentError(
      `The job is ${bytes} bytes as JSON, but the limit is ${maxJobBytes}: store large data elsewhere and put a reference in the job`,
    )
}
