/**
 * Spreads the starts of jobs over time, for a job group or a whole queue. Each start adds one interval to a debt that
 * shrinks as time passes, and a start is allowed while the debt is at most the slack. There are two keys:
 *
 *     PREFIX clock   an empty value; its remaining TTL is the time, so no wall clock is involved
 *     PREFIX debt    the debt after the last start, and the clock's reading at that moment
 *
 * Invariants:
 * 1. No period of `perMs` has more than `max` starts, if each start follows its plan within the slack. The interval
 *    leaves room for two slacks: one for catching up, and one for that delay.
 * 2. The clock is rewritten only together with the debt, so the debt's revision guards both. That happens rarely,
 *    because it loses the time between the reading and the write.
 * 3. Both keys outlast the debt, and expire soon after it.
 */
import type { BatchOperation, Compare, WaitOptions } from '../../kv/kv.js'
import type { QueueRecords } from '../records.js'
import type { Rate } from './types.js'

export interface Starts {
  /** How many jobs may start, if `then` is written on the conditions `if`. */
  readonly count: number
  /** If `count` is 0, how long to wait before trying again. */
  readonly waitMs: number
  readonly if: Compare[]
  readonly then: BatchOperation[]
}

interface Debt {
  readonly debtMs: number
  readonly clockMs: number
}

const maxSlackMs = 250
/** How much longer than the debt a new clock lasts. */
const clockReserveMs = 2000

export const slackMsOf = ({ perMs }: Rate): number => Math.min(perMs / 25, maxSlackMs)
export const intervalMsOf = (rate: Rate): number => (rate.perMs + 2 * slackMsOf(rate)) / rate.max

/** Plans up to `wanted` starts. It only reads. `prefix` has a {tag} and ends with a slash. */
export async function planStarts(
  records: QueueRecords,
  prefix: string,
  rate: Rate,
  wanted: number,
  options: WaitOptions,
): Promise<Starts> {
  const [clockKey, debtKey] = [`${prefix}clock`, `${prefix}debt`]
  const [slackMs, intervalMs] = [slackMsOf(rate), intervalMsOf(rate)]
  const entry = await records.kv.get(debtKey, options)
  let [clockMs, debtMs] = [0, 0]
  if (entry !== undefined) {
    const last = records.decode<Debt>(entry)
    const ttlMs = await records.kv.ttlMs(clockKey, options)
    // A clock that has lost its TTL, for example in a copy of the keys, would stand still.
    clockMs = Number.isFinite(ttlMs) ? ttlMs! : 0
    // A debt from a lower rate counts only as far as the current rate could have caused it.
    debtMs = Math.max(0, Math.min(last.debtMs, slackMs + intervalMs) - Math.max(0, last.clockMs - clockMs))
  }
  if (debtMs > slackMs) return { count: 0, waitMs: Math.ceil(debtMs - slackMs), if: [], then: [] }
  const count = Math.min(wanted, Math.floor((slackMs - debtMs) / intervalMs) + 1)
  debtMs += count * intervalMs
  const then: BatchOperation[] = []
  // A clock that runs far too long is left from a lower rate.
  if (clockMs < debtMs || clockMs > debtMs + 2 * clockReserveMs) {
    clockMs = Math.ceil(debtMs) + clockReserveMs
    then.push({ put: clockKey, value: '', ttlMs: clockMs })
  }
  then.push(records.put(debtKey, { debtMs, clockMs } satisfies Debt, clockMs))
  const condition = entry === undefined ? { key: debtKey, absent: true } : { key: debtKey, revision: entry.revision }
  return { count, waitMs: 0, if: [condition], then }
}

/** Takes back starts that were written at `revision` and not used. It has no effect once others have followed them. */
export async function returnStarts(
  records: QueueRecords,
  prefix: string,
  rate: Rate,
  { count, revision }: { readonly count: number; readonly revision: number },
  options: WaitOptions,
): Promise<void> {
  const key = `${prefix}debt`
  const entry = await records.kv.get(key, options)
  if (entry?.revision !== revision) return
  const { debtMs, clockMs } = records.decode<Debt>(entry)
  const debt: Debt = { debtMs: debtMs - count * intervalMsOf(rate), clockMs }
  await records.kv.txn({ if: [{ key, revision }], then: [records.put(key, debt, clockMs)] }, options)
}
