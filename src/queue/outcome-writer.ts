/**
 * OutcomeWriter records what has become of a worker's jobs, by itself or in a handler's transaction.
 *
 * Invariant: a write that takes a job out of its group passes its place on. It fails only if the job itself has
 * changed.
 */

import { InvalidArgumentError, NoSpaceError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import type { BatchOperation } from '../kv/kv.js'
import type { Transaction } from '../kv/transaction.js'
import { conditionOf, type Expectation } from './access.js'
import { JobEditor } from './edits.js'
import type { GroupWriter, StepOptions } from './groups/group-writer.js'
import { groupOf } from './ids.js'
import { type Alternative, writesOf } from './outcomes.js'
import type { JobKey, JobRecord, QueueRecords } from './records.js'
import type { Candidate } from './search.js'
import { bytesOf, type WriteBatcher } from './write-batcher.js'

export interface OutcomeWrite {
  readonly job: JobKey
  readonly record: JobRecord
  readonly expected: readonly Expectation[]
  readonly then: readonly BatchOperation[]
  /** Whether the job leaves the queue. */
  readonly isFinal: boolean
  /** Set if the handler is still running. Its group then waits for it, for at most `leaseMs`. */
  readonly hold?: { readonly revision: number; readonly leaseMs: number } | undefined
}

/** The conditions under which a job is as a worker has found it. */
export const unclaimedAs = (records: QueueRecords, { key, id, revision }: Candidate): Expectation[] => [
  { key, revision },
  { key: records.claimKey(id) },
]

export class OutcomeWriter {
  readonly #records: QueueRecords
  readonly #groups: GroupWriter
  readonly #batcher: WriteBatcher
  readonly #editor: JobEditor

  constructor(records: QueueRecords, runtime: Runtime, groups: GroupWriter, batcher: WriteBatcher) {
    this.#records = records
    this.#groups = groups
    this.#batcher = batcher
    this.#editor = new JobEditor(records, runtime)
  }

  /** Resolves to whether the expectations have held. */
  async write(write: OutcomeWrite, mayShare: boolean): Promise<boolean> {
    const { job, expected, then } = write
    if (job.kind === 'placed' && (write.isFinal || write.hold !== undefined))
      return this.#writeInGroup(write, mayShare ? { sharing: { id: job.id, bytes: bytesOf(then) } } : {})
    const request = { if: expected.map(conditionOf), then }
    return (await (mayShare ? this.#batcher.write(job.id, request) : this.#records.kv.txn(request))).succeeded
  }

  /** Like `write`, for a final outcome. It follows the changes of jobs that the transaction has made so far. */
  writeWithin(transaction: Transaction, write: OutcomeWrite): Promise<boolean> {
    const { job, expected, then } = write
    if (job.kind === 'placed') return this.#writeInGroup(write, { transaction })
    return this.#editor.edit(job.id, 'change', { transaction }, async (access) =>
      (await access.holds(expected)) ? then : null,
    )
  }

  /** Dead-letters a job without running it. Resolves to false if another worker was faster. */
  async settle(job: Candidate, record: JobRecord, [first, ...smaller]: readonly Alternative[]): Promise<boolean> {
    const expected = unclaimedAs(this.#records, job)
    try {
      return await this.write({ job, record, expected, then: writesOf(first, undefined), isFinal: true }, false)
    } catch (error) {
      const isTooLarge = error instanceof InvalidArgumentError || error instanceof NoSpaceError
      if (!isTooLarge || smaller.length === 0) throw error
      return this.settle(job, record, smaller)
    }
  }

  /** Lets a group go on, because the handler of an attempt has ended. */
  async releaseHold(id: string, revision: number, timeoutMs: number): Promise<void> {
    await this.#groups.run(groupOf(id)!, { timeoutMs }, (change) => change.holds.remove(id, revision))
  }

  async #writeInGroup(write: OutcomeWrite, options: StepOptions): Promise<boolean> {
    const { job, record, expected, then, isFinal, hold } = write
    const { result } = await this.#groups.run(groupOf(job.id)!, options, async (change) => {
      if (!(await change.access.holds(expected))) return false
      if (hold !== undefined) await change.holds.add(job.id, hold.revision, hold.leaseMs)
      if (isFinal) change.leave(job, record)
      change.write(then)
      return true
    })
    return result
  }
}
