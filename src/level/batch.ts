/** Writes an abstract-level batch to the store: atomically, with its conditions, or split into one part per tag. */

import { toBytes, toLatin1 } from '../base/bytes.js'
import { ConditionFailedError, InvalidArgumentError } from '../base/errors.js'
import { printableKey } from '../base/printable.js'
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { BatchOperation, Compare, FenceOptions, KeyValue, KV } from '../kv/kv.js'
import { tagOf } from '../protocol/keys/sharding.js'

/** One operation of a batch, with a condition that must hold for the whole batch to be applied. */
export interface Write {
  readonly key: Buffer
  readonly operation: BatchOperation
  readonly condition: Compare | null
}

/** Writes atomically. Like a single write, it rejects with `ConditionFailedError` if a condition does not hold. */
export async function writeAtomically(kv: KV, writes: readonly Write[], options: FenceOptions): Promise<void> {
  const operations = writes.map(({ operation }) => operation)
  const conditions = writes.flatMap(({ condition }) => condition ?? [])
  if (conditions.length === 0) {
    await kv.batch(operations, options)
    return
  }
  const { succeeded } = await kv.txn({ if: conditions, then: operations }, options)
  if (succeeded) return
  const { signal, timeoutMs } = options
  // Find the failed condition with separate reads, because all of the values together may not fit in one response.
  for (const condition of conditions) checkCondition(condition, await kv.get(condition.key, { signal, timeoutMs }))
  throw conditionFailed(undefined, 0, 0)
}

/** Like `writeAtomically`, but the keys and the fence may be in any shards. */
export async function writeAcrossShards(kv: KV, writes: readonly Write[], options: FenceOptions): Promise<void> {
  const bytes = writes.reduce((sum, { operation }) => sum + ('put' in operation ? operation.value.length : 0), 0)
  // The store refuses such a batch in any case, and without copying it.
  if (bytes > kv.context.limits.maxBatchBytes) return writeAtomically(kv, writes, options)
  // Copy the values, because the caller may reuse its buffers while the transaction reads.
  const operations = writes.map(({ operation }) =>
    'put' in operation ? { ...operation, value: Buffer.from(operation.value) } : operation,
  )
  try {
    // One shard is cheaper. The store validates the batch, and refuses several shards before it sends anything.
    return await writeAtomically(kv, writes, options)
  } catch (error) {
    if (!(error instanceof InvalidArgumentError && error.code === 'CROSS_SHARD')) throw error
  }
  const conditions = writes.flatMap(({ condition }) => condition ?? [])
  await (kv as ExtendedKV).transaction(async (tx) => {
    const entries = await tx.getMany(conditions.map(({ key }) => key))
    for (const [at, condition] of conditions.entries()) checkCondition(condition, entries[at])
    for (const operation of operations) {
      if ('put' in operation) {
        const { put, value, ...expiry } = operation
        tx.put(put, value, expiry)
      } else tx.delete(operation.delete)
    }
  }, options)
}

function checkCondition({ key, version, revision }: Compare, entry: KeyValue | undefined): void {
  const [actualVersion, actualRevision] = [entry?.version ?? 0, entry?.revision ?? 0]
  const holds = (version ?? actualVersion) === actualVersion && (revision ?? actualRevision) === actualRevision
  if (!holds) throw conditionFailed(toBytes(key), actualVersion, actualRevision)
}

function conditionFailed(key: Uint8Array | undefined, version: number, revision: number): ConditionFailedError {
  const subject = key === undefined ? 'one of the keys' : printableKey(key)
  const message = `A condition of the batch did not hold: ${subject} has version ${version} and revision ${revision}`
  return new ConditionFailedError(message, version, revision, { key })
}

/** Groups the writes that are guaranteed to share a shard, and keeps their order within each group. */
export function splitByTag(writes: readonly Write[]): Write[][] {
  const parts = new Map<string, Write[]>()
  for (const write of writes) {
    const tag = toLatin1(tagOf(write.key) ?? write.key)
    const part = parts.get(tag)
    if (part === undefined) parts.set(tag, [write])
    else part.push(write)
  }
  return [...parts.values()]
}
