/**
 * Changes a job by its id, by itself or as part of a caller's transaction.
 *
 * Invariants:
 * 1. The writes of an edit take effect only if every key that it has read is unchanged. Otherwise it runs again.
 * 2. In a transaction, the edits of one job run in the order of their calls, even if the function does not await them.
 * 3. Otherwise, the edits of one job through one store take turns, in the order of their calls. Waiting for a turn is
 *    limited like a request, by the call's signal and timeout.
 */

import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import { getOrCreate } from '../base/get-or-create.js'
import { checkTimeout } from '../base/options/options.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals, unlessAborted } from '../base/signals.js'
import { workOf } from '../base/store-work.js'
import type { BatchOperation, Compare, WaitOptions } from '../kv/kv.js'
import { Turns } from '../kv/order/turns.js'
import type { Transaction } from '../kv/transaction.js'
import { describeJob } from './errors.js'
import type { Location, Queued, Read } from './inspection.js'
import { decodeUnclaimed } from './outcomes.js'
import { publicIdOf, type QueueRecords } from './records.js'
import type { ChangeJobOptions } from './types.js'

/** Reads keys of a job, and resolves to the writes that change it, or to null if it stays as it is. */
export type Edit = (read: Read) => Promise<readonly BatchOperation[] | null>

/** An edit that only creates an absent job can run beside others of its kind. */
type EditKind = 'create' | 'change'
type EditOutcome = 'changed' | 'unchanged' | 'conflict'

/** The worker learns of a cancellation through a watch, so the key need not last. */
const cancelledTtlMs = 1000
/** For each transaction, the last edit of each job. */
const lastEdits = new WeakMap<Transaction, Map<string, Promise<boolean>>>()
/** An application may create a Queue object for each call. */
const turnsByStore = new WeakMap<object, Turns>()

/** Runs a call. If it has a transaction, the commit waits for the call, and fails with it. */
export function withOptionalTransaction<Result>(
  records: QueueRecords,
  options: ChangeJobOptions,
  call: () => Promise<Result>,
) {
  const { transaction, signal, timeoutMs } = options
  if (transaction === undefined) return call()
  const checkedCall = async () => {
    if (signal === undefined && timeoutMs === undefined) return call()
    throw new InvalidArgumentError(
      'With `transaction`, `signal` and `timeoutMs` cannot stop the commit: pass them to `kv.transaction()` instead',
    )
  }
  return transaction.view(records.json).include(checkedCall())
}

export class JobEditor {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #turns: Turns

  constructor(records: QueueRecords, runtime: Runtime) {
    this.#records = records
    this.#runtime = runtime
    this.#turns = getOrCreate(turnsByStore, records.kv, () => new Turns(runtime))
  }

  /** Resolves to whether the edit has changed the job. */
  async edit(id: string, kind: EditKind, options: ChangeJobOptions, edit: Edit): Promise<boolean> {
    if (options.transaction !== undefined) return editWithin(this.#records, id, options.transaction, edit)
    if (kind === 'create') {
      // Of a burst of creations one wins, and the second attempts of the others find nothing left to do.
      const outcome = await this.#inTurn(id, 'shared', options, () => this.#repeat(2, options, edit))
      if (outcome !== 'conflict') return outcome === 'changed'
    }
    const repeatUntilDone = () => this.#repeat(Number.POSITIVE_INFINITY, options, edit)
    return (await this.#inTurn(id, 'exclusive', options, repeatUntilDone)) === 'changed'
  }

  /** Runs attempts after the earlier edits of the job have ended. Consecutive shared turns run side by side. */
  async #inTurn(
    id: string,
    mode: 'shared' | 'exclusive',
    options: WaitOptions,
    attempts: () => Promise<EditOutcome>,
  ): Promise<EditOutcome> {
    const limit = workOf(this.#records.kv).limits.transactions
    limit.add(1, 0)
    const keys = [{ name: this.#records.prefix + id }]
    const turn = this.#turns.join({ reads: keys, writes: mode === 'shared' ? [] : keys, ranges: [] })
    try {
      if (turn.waiting) await this.#awaitTurn(id, turn.waiting, options)
      return await attempts()
    } finally {
      limit.remove(1, 0)
      turn.end()
    }
  }

  async #awaitTurn(id: string, waiting: Promise<void>, options: WaitOptions): Promise<void> {
    const { kv, name } = this.#records
    const { signal, timeoutMs = workOf(kv).requestTimeoutMs } = options
    checkTimeout('timeoutMs', timeoutMs)
    const reason = () =>
      new UnavailableError(
        `${describeJob(name, publicIdOf(id))} was not changed, because earlier changes of it took more than ${timeoutMs} ms: retry, or raise \`timeoutMs\``,
        'TIMEOUT',
      )
    const stop = linkSignals([signal], { runtime: this.#runtime, timeoutMs, reason })
    await unlessAborted(waiting, stop.signal).finally(stop.release)
  }

  async #repeat(maxAttempts: number, options: ChangeJobOptions, edit: Edit): Promise<EditOutcome> {
    for (let attempts = 0; attempts < maxAttempts; attempts++) {
      const outcome = await this.#attempt(options, edit)
      if (outcome !== 'conflict') return outcome
    }
    return 'conflict'
  }

  async #attempt({ signal, timeoutMs }: ChangeJobOptions, edit: Edit): Promise<EditOutcome> {
    const { kv } = this.#records
    const conditions = new Map<string, Compare>()
    const then = await edit(async (key) => {
      const entry = await kv.get(key, { signal, timeoutMs })
      conditions.set(key, entry === undefined ? { key, absent: true } : { key, revision: entry.revision })
      return entry
    })
    if (then === null) return 'unchanged'
    const { succeeded } = await kv.txn({ if: [...conditions.values()], then }, { signal, timeoutMs })
    return succeeded ? 'changed' : 'conflict'
  }
}

function editWithin(records: QueueRecords, id: string, transaction: Transaction, edit: Edit): Promise<boolean> {
  const view = transaction.view(records.json)
  const run = async () => {
    const writes = await edit((key) => view.getForWrite(key))
    for (const write of writes ?? [])
      if ('put' in write) transaction.put(write.put, write.value, { ttlMs: write.ttlMs })
      else transaction.delete(write.delete)
    return writes !== null
  }
  const edits = lastEdits.get(transaction) ?? new Map<string, Promise<boolean>>()
  const result = edits.get(records.prefix + id)?.then(run) ?? run()
  lastEdits.set(transaction, edits.set(records.prefix + id, result))
  return result
}

/** Returns the writes that remove a job in any state, and stop it if it is running. */
export function removalOf(records: QueueRecords, id: string, location: Location): BatchOperation[] {
  if ('failed' in location) return [{ delete: records.failedPrefix + id }]
  if ('completed' in location) return [{ delete: records.statusPrefix + id }]
  const { job, entry } = location
  if (!records.isStarted(entry)) return records.dequeue(job)
  const cancelled = records.put(records.cancelledPrefix + id, entry.revision, cancelledTtlMs)
  // The claim goes too, or it would hold up a new job with the same id.
  return [...records.dequeue(job), { delete: records.claimPrefix + id }, cancelled]
}

/** Returns the writes that give an unclaimed job another due time. */
export function moveOf(records: QueueRecords, { job, entry }: Queued, dueMs: number, wallClockMs: number) {
  const record = decodeUnclaimed(records, entry)
  // A plain job gets a status record, because its key no longer follows from its id.
  const tracking = record.tracking ?? { priority: 0, keepResultMs: 0 }
  const puts = records.enqueue(job.id, dueMs, { ...record, tracking }, wallClockMs)
  // A transaction would rewrite the key in place, which looks like a claim.
  return puts[0]!.put === job.key ? [] : [{ delete: job.key }, ...puts]
}
