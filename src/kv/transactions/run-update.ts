/**
 * Runs an `update` as a transaction, so that it can share the commits of a contended key.
 *
 * Invariant: the call has the results of its compare-and-set form, and follows the rules of calls/update-rules.ts.
 */
import { toBytes, toLatin1 } from '../../base/bytes.js'
import { fenceOf } from '../calls/kv-arguments.js'
import { type Change, type Entries, entriesAfter, type NewValues, splitExpiry } from '../calls/kv-conveniences.js'
import type { KeyLike, UpdateOptions } from '../kv.js'
import type { Transaction } from '../transaction.js'
import { notShared, type TransactionBackend } from './backend.js'
import type { BufferedTransaction } from './buffered-transaction.js'
import { runTransaction } from './run-transaction.js'

/** Buffers the result of an updater, for keys that the attempt has read with `getMany`. */
export function writeChanges(
  attempt: BufferedTransaction,
  keys: readonly KeyLike[],
  values: NewValues,
  options: UpdateOptions,
): void {
  const [expiry] = splitExpiry(options)
  for (const [at, value] of values.entries()) {
    if (value === null) attempt.delete(keys[at]!)
    else if (value !== undefined) attempt.put(keys[at]!, value, expiry)
  }
}

/** Runs an `update` in the shared commits of its key. Resolves to null if it had no effect, and must go on alone. */
export async function runSharedUpdate(
  backend: TransactionBackend,
  key: KeyLike,
  change: Change,
  options: UpdateOptions,
): Promise<{ readonly done: Entries } | null> {
  const keys = [key]
  const { signal, timeoutMs } = options
  const fence = fenceOf(options.fence, 0, 1, backend.context.limits)
  const run = async (tx: Transaction): Promise<() => Entries> => {
    const attempt = tx as BufferedTransaction
    const current = await attempt.getMany(keys)
    // The function may change the entries.
    const versions = current.map((entry) => (entry?.version ?? 0) + 1)
    const values = await change(current)
    writeChanges(attempt, keys, values, options)
    if (fence !== undefined && values.some((value) => value !== undefined)) await attempt.checkFence(fence)
    return () => entriesAfter(keys, current, values, (at) => ({ version: versions[at]!, revision: attempt.revision }))
  }
  try {
    return { done: (await runTransaction(backend, run, { signal, timeoutMs }, toLatin1(toBytes(key))))() }
  } catch (error) {
    if (error === notShared) return null
    throw error
  }
}
