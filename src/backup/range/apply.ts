/**
 * Makes the writes of a plan.
 *
 * Invariants:
 * 1. No write replaces or deletes a value that was put after the comparison.
 * 2. The chunks may commit in any order. A displaced key is deleted only while it has its compared revision, and is then
 *    absent when its own write comes.
 * 3. A call ends only after all its writes have, so a repetition sees them.
 */
import { toLatin1 } from '../../base/bytes.js'
import { ConditionFailedError } from '../../base/errors.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import { runStep } from '../../view/chunks.js'
import { track } from '../../view/indexes/index-maintenance.js'
import type { IndexSet } from '../../view/indexes/index-set.js'
import { type Outcome, outcomeOf, type Write } from './plan.js'

/** Other writers of these keys may have to wait for the transaction, so it is kept short. */
const keysPerStep = 250

/** A key that has expired since the comparison gets the shortest TTL. */
const ttlOf = (expiry: number | null, ageMs: number) =>
  expiry === null ? Number.POSITIVE_INFINITY : Math.max(expiry - ageMs, 1)

export async function writePlain(
  kv: ExtendedKV,
  writes: readonly Write[],
  ageMs: number,
  signal: AbortSignal,
): Promise<Outcome[]> {
  const outcomes = writes.map(async (write): Promise<Outcome> => {
    const [key, ifRevision, value, expiry] = write
    try {
      if (value === null) await kv.delete(key, { ifRevision, signal })
      else await kv.put(key, value, { ifRevision, signal, ttlMs: ttlOf(expiry, ageMs) })
      return outcomeOf(write)
    } catch (error) {
      if (error instanceof ConditionFailedError) return 'skipped'
      throw error
    }
  })
  await Promise.allSettled(outcomes)
  return Promise.all(outcomes)
}

/** Writes the saved bytes, and not what the view's codec or schema would make of them. */
export async function writeIndexed(
  set: IndexSet,
  writes: readonly Write[],
  ageMs: number,
  signal: AbortSignal,
): Promise<Outcome[]> {
  const byKey = new Map(writes.map((write) => [write[0], write]))
  const keys = [...byKey.keys()]
  const outcomes: Outcome[] = []
  while (keys.length > 0) {
    const steps = await runStep(set.kv, keys.splice(0, keysPerStep), { signal }, (attempt, part) => {
      const isAsCompared = async (key: Uint8Array, revision: number) =>
        ((await attempt.stored(track(attempt, set, key)))?.revision ?? revision) === revision
      const apply = async (write: Write): Promise<Outcome> => {
        const [key, revision, value, expiry, displaced] = write
        const [mayWrite, ...mayDelete] = await Promise.all([
          isAsCompared(key, revision),
          ...displaced.map((holder) => isAsCompared(...holder)),
        ])
        if (!mayWrite) return 'skipped'
        for (const [at, [holder]] of displaced.entries())
          if (mayDelete[at] && attempt.written(toLatin1(holder)) === undefined) attempt.delete(holder)
        if (value === null) attempt.delete(key)
        else attempt.put(key, value, { ttlMs: ttlOf(expiry, ageMs) })
        return outcomeOf(write)
      }
      return Promise.all(part.map((key) => apply(byKey.get(key)!)))
    })
    outcomes.push(...steps.flat())
  }
  return outcomes
}
