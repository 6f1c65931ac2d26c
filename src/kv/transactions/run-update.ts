/**
 * Runs `update` and `updateMany` as a transaction: to share the commits of a contended key, or to keep an expiry, which
 * a compare-and-set cannot do.
 *
 * Invariant: the call has the results of its compare-and-set form, and follows the rules of calls/update-rules.ts.
 */
import { toBytes, toLatin1 } from '../../base/bytes.js'
import { fenceOf } from '../calls/kv-arguments.js'
import { type Change, type Entries, entriesAfter, type NewValues } from '../calls/kv-conveniences.js'
import type { KeyLike, UpdateOptions } from '../kv.js'
import type { Transaction } from '../transaction.js'
import { notShared, type TransactionBackend } from './backend.js'
import type { BufferedTransaction } from './buffered-transaction.js'
import { runTransaction } from './run-transaction.js'

/** Buffers the result of an updater. `isIndexed` is as for `BufferedTransaction.replace`. */
export async function writeChanges(
  attempt: BufferedTransaction,
  keys: readonly KeyLike[],
  values: NewValues,
  options: UpdateOptions,
  isIndexed: boolean,
): Promise<void> {
  await Promise.all(
    values.map(async (value, at) => {
      if (value === null) attempt.delete(keys[at]!)
      else if (value !== undefined) await attempt.replace(keys[at]!, value, options, isIndexed)
    }),
  )
}

/** With a `sharedKey`, it runs only in the shared commits of that key, and otherwise rejects with `notShared`. */
export async function runUpdate(
  backend: TransactionBackend,
  keys: readonly KeyLike[],
  change: Change,
  options: UpdateOptions,
  sharedKey?: string,
): Promise<Entries> {
  const { signal, timeoutMs } = options
  const fence = fenceOf(options.fence, 0, 1, backend.context.limits)
  const run = async (tx: Transaction): Promise<() => Entries> => {
    const attempt = tx as BufferedTransaction
    const current = await attempt.getMany(keys)
    // The function may change the entries.
    const versions = current.map((entry) => (entry?.version ?? 0) + 1)
    const values = await change(current)
    await writeChanges(attempt, keys, values, options, false)
    if (fence !== undefined && values.some((value) => value !== undefined)) await attempt.checkFence(fence)
    return () => entriesAfter(keys, current, values, (at) => ({ version: versions[at]!, revision: attempt.revision }))
  }
  return (await runTransaction(backend, run, { signal, timeoutMs }, sharedKey))()
}

/** Runs an `update` in the shared commits of its key. Resolves to null if it had no effect, and must go on alone. */
export async function runSharedUpdate(
  backend: TransactionBackend,
  key: KeyLike,
  change: Change,
  options: UpdateOptions,
): Promise<{ readonly done: Entries } | null> {
  try {
    return { done: await runUpdate(backend, [key], change, options, toLatin1(toBytes(key))) }
  } catch (error) {
    if (error === notShared) return null
    throw error
  }
}
