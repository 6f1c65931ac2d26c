/**
 * Changes a job by its id, by itself or as part of a caller's transaction. For a job group, the same holds with the
 * group in the place of the job (groups/group-writer.ts).
 *
 * Invariants:
 * 1. The writes of an edit take effect only if every key that it has read is unchanged. Otherwise it runs again.
 * 2. In a transaction, the edits of one job run in the order of their calls, even if the function does not await them.
 * 3. Otherwise, the edits of one job through one store take turns, in the order of their calls. Waiting for a turn is
 *    limited like a request, by the call's signal and timeout.
 */

import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import { checkTimeout } from '../base/options/options.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals, unlessAborted } from '../base/signals.js'
import type { BatchOperation, FenceOptions, WaitOptions } from '../kv/kv.js'
import { Turns } from '../kv/order/turns.js'
import type { Transaction } from '../kv/transaction.js'
import { type Access, accessThrough, ConditionalAccess } from './access.js'
import type { Due } from './due.js'
import { describeGroup, describeJob } from './errors.js'
import { groupOf, publicIdOf } from './ids.js'
import type { Location, Queued } from './inspection.js'
import { decodeUnclaimed } from './outcomes.js'
import type { QueueRecords } from './records.js'
import type { ChangeJobOptions } from './types.js'

/** Reads keys of a job, and resolves to the writes that change it, or to null if it stays as it is. */
export type Edit = (access: Access) => Promise<readonly BatchOperation[] | null>

/** The fence applies only outside a transaction. */
export type EditOptions = ChangeJobOptions & FenceOptions

/** An edit that only creates an absent job can run beside others of its kind. */
type EditKind = 'create' | 'change'
/** A number is the revision of the write. */
type EditOutcome = number | 'unchanged' | 'conflict'

/** The worker learns of a cancellation through a watch, so the key need not last. */
const cancelledTtlMs = 1000
/** For each transaction, the last edit of each job. */
const lastEdits = new WeakMap<Transaction, Map<string, Promise<boolean>>>()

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
    this.#turns = records.kv.context.caches.of('turns of job edits', () => new Turns(runtime))
  }

  /** Resolves to whether the edit has changed the job. */
  async edit(id: string, kind: EditKind, options: EditOptions, edit: Edit): Promise<boolean> {
    if (options.transaction !== undefined) return editWithin(this.#records, id, options.transaction, edit)
    if (kind === 'create') {
      // Of a burst of creations one wins, and the second attempts of the others find nothing left to do.
      const outcome = await this.inTurn(id, 'shared', options, () => this.repeat(options, edit, 2))
      if (outcome !== 'conflict') return outcome !== 'unchanged'
    }
    return (await this.inTurn(id, 'exclusive', options, () => this.repeat(options, edit))) !== 'unchanged'
  }

  /** Runs attempts after the earlier edits of the job have ended. Consecutive shared turns run side by side. */
  async inTurn<Result>(
    id: string,
    mode: 'shared' | 'exclusive',
    options: WaitOptions,
    attempts: () => Promise<Result>,
  ): Promise<Result> {
    const limit = this.#records.kv.context.work.limits.transactions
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
    const { signal, timeoutMs = kv.context.requestTimeoutMs } = options
    checkTimeout('timeoutMs', timeoutMs)
    const group = groupOf(id)
    const reason = () =>
      new UnavailableError(
        `${group === undefined ? describeJob(name, publicIdOf(id)) : describeGroup(name, group)} was not changed, because earlier changes of it took more than ${timeoutMs} ms: retry, or raise \`timeoutMs\``,
        'TIMEOUT',
      )
    const stop = linkSignals([signal], { runtime: this.#runtime, timeoutMs, reason })
    await unlessAborted(waiting, stop.signal).finally(stop.release)
  }

  /** Runs an edit until its write finds no conflict. */
  async repeat(options: EditOptions, edit: Edit, maxAttempts = Number.POSITIVE_INFINITY): Promise<EditOutcome> {
    const { signal, timeoutMs, fence } = options
    let access: ConditionalAccess | undefined
    for (let attempts = 0; attempts < maxAttempts; attempts++) {
      access = new ConditionalAccess(this.#records, { signal, timeoutMs }, access)
      const then = await edit(access)
      if (then === null) return 'unchanged'
      const request = { if: access.conditions, then }
      const { succeeded, revision } = await this.#records.kv.txn(request, {
        ...access.options,
        ...(fence && { fence }),
      })
      if (succeeded) return revision
    }
    return 'conflict'
  }
}

function editWithin(records: QueueRecords, id: string, transaction: Transaction, edit: Edit): Promise<boolean> {
  const run = async () => {
    const writes = await edit(accessThrough(records, transaction))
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
  if ('failed' in location) return [{ delete: records.failedKey(id) }]
  if ('completed' in location) return [{ delete: records.statusKey(id) }]
  return [...records.dequeue(location.job), ...stopOf(records, location)]
}

/** Returns the writes that stop the attempt of a job whose key is deleted in the same write. */
export function stopOf(records: QueueRecords, { job, entry }: Queued): BatchOperation[] {
  if (!records.isStarted(entry)) return []
  const cancelled = records.put(records.cancelledPrefix + job.id, entry.revision, cancelledTtlMs)
  // The claim goes too, or it would hold up a new job with the same id.
  return [{ delete: records.claimKey(job.id) }, cancelled]
}

/** Returns the writes that give an unclaimed job another due time. */
export function moveOf(records: QueueRecords, { job, entry }: Queued, due: Due): BatchOperation[] {
  const puts = records.enqueue(job.id, due, decodeUnclaimed(records, entry))
  // A transaction would rewrite the key in place, which looks like a claim.
  return puts[0]!.put === job.key ? [] : [{ delete: job.key }, ...puts]
}
