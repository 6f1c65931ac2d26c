/** Inspection: who holds a lock and who waits, read from its places; nothing is changed by it. */

import { retry } from '../base/retry.js'
import type { WaitOptions } from '../engine/kv/kv.js'
import type { LockContext } from './acquisition.js'
import { blockerOf, decodeRecord, lineKey, type Place, placeOf } from './queue-entries.js'
import { readPlaces } from './shared-reads.js'
import type { LockHolder, LockInspection, LockWaiter } from './types.js'
import { changes, retryPolicy } from './waiting.js'

/** A lease is renewed so often in its time. */
const renewalsPerTtl = 3

type Source = Pick<LockContext, 'kv' | 'prefix' | 'runtime'>

export async function inspectLock(source: Source, name: string, options: WaitOptions): Promise<LockInspection> {
  const places = await readPlaces(source.kv, lineKey(source.prefix, name, 'lock'), options)
  return inspectionOf(source, name, places, options)
}

export async function inspectSemaphore(source: Source, name: string, options: WaitOptions): Promise<LockInspection> {
  const { kv, prefix } = source
  // The door first: who goes from there to a permit meanwhile is seen twice, not missed.
  const waiting = await readPlaces(kv, lineKey(prefix, name, 'door'), options)
  const holding = await readPlaces(kv, lineKey(prefix, name, 'permit'), options)
  const inside = new Set(holding.map(({ id }) => id))
  return describe(
    source,
    name,
    holding,
    waiting.filter(({ id }) => !inside.has(id)),
    options,
  )
}

/** All locks whose names begin like this. */
export async function listLocks(source: Source, names: string, options: WaitOptions): Promise<LockInspection[]> {
  const { kv, prefix } = source
  const locks = new Map<string, Place[]>()
  for await (const entry of kv.scan({ ...options, prefix })) {
    const record = decodeRecord(entry.value)
    if (record?.line !== 'lock' || !record.name.startsWith(names)) continue
    const place = placeOf(lineKey(prefix, record.name, 'lock'), entry)
    if (place === undefined) continue
    const places = locks.get(record.name)
    if (places === undefined) locks.set(record.name, [place])
    else places.push(place)
  }
  for (const places of locks.values()) places.sort((one, other) => one.revision - other.revision)
  return Promise.all([...locks].map(([name, places]) => inspectionOf(source, name, places, options)))
}

/** The lock as it is, and after each change. */
export async function* watchLock(
  source: Source,
  name: string,
  signal: AbortSignal,
): AsyncGenerator<LockInspection, void, void> {
  const { kv, runtime, prefix } = source
  for await (const _ of changes(kv, runtime, { prefix: lineKey(prefix, name, 'lock') }, signal))
    yield await retry(retryPolicy(runtime, signal), () => inspectLock(source, name, { signal }))
}

/** Takes the place away that has this revision, if it holds the lock. Resolves to whether it did. */
export async function releaseByToken(
  { kv, prefix }: Source,
  name: string,
  token: bigint,
  options: WaitOptions,
): Promise<boolean> {
  const places = await readPlaces(kv, lineKey(prefix, name, 'lock'), { ...options, keysOnly: true })
  const at = places.findIndex(({ revision }) => revision === Number(token))
  const place = places[at]
  if (place === undefined || blockerOf(place.mode, places.slice(0, at)) !== undefined) return false
  return (await kv.delete(place.key, options)).deleted
}

function inspectionOf(source: Source, name: string, places: Place[], options: WaitOptions): Promise<LockInspection> {
  const waits = (place: Place, at: number) => blockerOf(place.mode, places.slice(0, at)) !== undefined
  const first = places.findIndex(waits)
  const border = first < 0 ? places.length : first
  return describe(source, name, places.slice(0, border), places.slice(border), options)
}

async function describe(
  { kv, runtime }: Source,
  name: string,
  holding: readonly Place[],
  waiting: readonly Place[],
  options: WaitOptions,
): Promise<LockInspection> {
  const nowMs = runtime.wallClockMs()
  const holders = await Promise.all(
    holding.map(async (place): Promise<LockHolder> => {
      const waiter = toWaiter(place)
      const ttlMs = decodeRecord(place.value)?.ttlMs ?? 0
      const renewals = Math.max(Math.floor(((nowMs - waiter.sinceMs) * renewalsPerTtl) / ttlMs), 0)
      const leaseLeftMs = (await kv.ttlMs(place.key, options)) ?? 0
      return { ...waiter, token: BigInt(place.revision), ttlMs, leaseLeftMs, renewals }
    }),
  )
  const [holder = null] = holders
  return { name, holder, ...(holder && { holders }), waiters: waiting.map(toWaiter) }
}

function toWaiter({ id, mode, value }: Place): LockWaiter {
  const { label = '', host = '', process = 0, sinceMs = 0 } = decodeRecord(value) ?? {}
  return { id, label, mode, host, process, sinceMs }
}
