/** Operator access to locks: reads holders and waiters from the queue entries. Only `releaseByToken` writes. */

import { retry } from '../base/retry.js'
import type { WaitOptions } from '../kv/kv.js'
import type { LockContext } from './acquisition.js'
import {
  blockerOf,
  decodeRecord,
  namePrefix,
  parseEntry,
  type QueueEntry,
  type QueueKind,
  queuePrefix,
} from './queue-entries.js'
import { readEntries } from './shared-queue.js'
import type { LockHolder, LockInspection, LockWaiter } from './types.js'
import { retryPolicy, watchChanges } from './waiting.js'

type Source = Pick<LockContext, 'kv' | 'prefix' | 'runtime'>

export async function inspectLock(source: Source, name: string, options: WaitOptions): Promise<LockInspection> {
  const entries = await readEntries(source.kv, queuePrefix(source.prefix, name, 'lock'), options)
  return inspectEntries(source, name, entries, options)
}

export async function inspectSemaphore(source: Source, name: string, options: WaitOptions): Promise<LockInspection> {
  const entries = await readEntries(source.kv, namePrefix(source.prefix, name), options)
  const holding = entries.filter(({ isPermit }) => isPermit)
  // A waiter that gets a permit during the scan may be seen twice.
  const holderIds = new Set(holding.map(({ id }) => id))
  const waiting = entries.filter(({ id }) => !holderIds.has(id))
  return buildInspection(source, name, holding, waiting, options)
}

/** Lists the locks whose names start with `start`. */
export async function listLocks(source: Source, start: string, options: WaitOptions): Promise<LockInspection[]> {
  const { kv, prefix } = source
  const locks = new Map<string, QueueEntry[]>()
  for await (const entry of kv.scan({ ...options, prefix })) {
    const record = decodeRecord(entry.value)
    if (record?.line !== 'lock' || !record.name.startsWith(start)) continue
    const queueEntry = parseEntry(queuePrefix(prefix, record.name, 'lock'), entry)
    if (queueEntry === undefined) continue
    const entries = locks.get(record.name)
    if (entries === undefined) locks.set(record.name, [queueEntry])
    else entries.push(queueEntry)
  }
  for (const entries of locks.values()) entries.sort((left, right) => left.revision - right.revision)
  return Promise.all([...locks].map(([name, entries]) => inspectEntries(source, name, entries, options)))
}

/** Yields the current state of a lock, and its new state after each change. */
export async function* watchLock(
  source: Source,
  name: string,
  signal: AbortSignal,
): AsyncGenerator<LockInspection, void, void> {
  const { kv, runtime, prefix } = source
  for await (const _ of watchChanges(kv, runtime, { prefix: queuePrefix(prefix, name, 'lock') }, signal))
    yield await retry(retryPolicy(runtime, signal), () => inspectLock(source, name, { signal }))
}

/**
 * Deletes the queue entry with this token if it holds the lock, or a permit of the semaphore, with this name. Resolves
 * to whether it was deleted. The token is unambiguous, because both queues take their revisions from the same shard.
 */
export async function releaseByToken(
  { kv, prefix }: Source,
  name: string,
  token: bigint,
  options: WaitOptions,
): Promise<boolean> {
  const read = (kind: QueueKind) => readEntries(kv, queuePrefix(prefix, name, kind), { ...options, keysOnly: true })
  const [entries, permits] = await Promise.all([read('lock'), read('permit')])
  const holder = [...holdersOf(entries), ...permits].find(({ revision }) => BigInt(revision) === token)
  return holder !== undefined && (await kv.delete(holder.key, options)).deleted
}

/** Returns the entries at the front of a lock's queue that hold it: one exclusive entry, or several shared ones. */
function holdersOf(entries: QueueEntry[]): QueueEntry[] {
  const firstWaiter = entries.findIndex(({ mode }, index) => blockerOf(mode, entries.slice(0, index)) !== undefined)
  return firstWaiter < 0 ? entries : entries.slice(0, firstWaiter)
}

function inspectEntries(
  source: Source,
  name: string,
  entries: QueueEntry[],
  options: WaitOptions,
): Promise<LockInspection> {
  const holders = holdersOf(entries)
  return buildInspection(source, name, holders, entries.slice(holders.length), options)
}

async function buildInspection(
  { kv }: Source,
  name: string,
  holding: readonly QueueEntry[],
  waiting: readonly QueueEntry[],
  options: WaitOptions,
): Promise<LockInspection> {
  const holders = await Promise.all(
    holding.map(async (queueEntry): Promise<LockHolder> => {
      const waiter = toWaiter(queueEntry)
      const ttlMs = decodeRecord(queueEntry.value)?.ttlMs ?? 0
      const leaseLeftMs = (await kv.ttlMs(queueEntry.key, options)) ?? 0
      return { ...waiter, token: BigInt(queueEntry.revision), ttlMs, leaseLeftMs }
    }),
  )
  const [holder = null] = holders
  return { name, holder, ...(holder && { holders }), waiters: waiting.map(toWaiter) }
}

function toWaiter({ id, mode, value }: QueueEntry): LockWaiter {
  const { label = '', host = '', process = 0, sinceMs = 0 } = decodeRecord(value) ?? {}
  return { id, label, mode, host, process, sinceMs }
}
