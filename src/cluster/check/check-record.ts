/**
 * The durable record of a cluster's replica checks: the last result, the differences that remain, and the state of the
 * background check. It is one JSON value in the meta group. This file derives new records; all functions are pure.
 *
 * Invariants:
 * 1. A comparison never overrides a later one, whichever is recorded first.
 * 2. A difference is dropped only when all the replicas that it names are gone or were found equal.
 * 3. A timestamp from a wrong clock delays a check by at most two intervals.
 */

import { backoff } from '../../base/retry.js'
import type { GroupResult } from './group-check.js'
import type { CheckOutcome, CheckReport, CheckSummary, GroupCheck, ReplicaDifference } from './report.js'
import { isResolved, worstOf } from './verdict.js'

export const checkRecordKey = Buffer.from('replica-checks')

/** A background check of all groups, including the retries of its unresolved groups. */
interface Pass {
  readonly startedAtMs: number
  /** The groups that are left, in order. */
  readonly pending: readonly number[]
  /** How often the check of the first pending group has been started. */
  readonly attempts: number
  /** The number of groups, including those that are done. */
  readonly totalGroups: number
  readonly unresolved: readonly { readonly group: number; readonly outcome: CheckOutcome }[]
  readonly rebuilt: CheckSummary['rebuilt']
  /** When the pending groups last ran out. Absent before the first time. */
  readonly endedAtMs?: number
}

export interface CheckRecord {
  /** After recovery from a lost quorum, the key still holds the record of the previous cluster. */
  readonly clusterId: string
  readonly last?: CheckSummary
  /** The start of the current interval: when the last check that covered all groups ended. */
  readonly intervalFromMs?: number
  /** The number of background checks and retries in a row that left a group unresolved. */
  readonly failures: number
  /** Absent unless a background check is running, was interrupted, or waits for a retry. */
  readonly pass?: Pass | undefined
  /** The latest comparison of each group that has ever differed. `difference` is null once it was resolved. */
  readonly findings: readonly {
    readonly group: number
    readonly index: number
    /** Orders the comparisons of an idle group, whose index stays the same. */
    readonly atMs: number
    readonly difference: ReplicaDifference | null
  }[]
}

const firstRetryMs = 5 * 60_000
const retryFactor = 4
/** A group whose check was interrupted this often counts as incomplete, in case the check itself is the cause. */
const maxAttempts = 3

export function encodeCheckRecord(record: CheckRecord): Uint8Array {
  return Buffer.from(JSON.stringify(record))
}

/** Returns an empty record if there are no bytes, or if they belong to another cluster. */
export function decodeCheckRecord(bytes: Uint8Array | undefined, clusterId: string): CheckRecord {
  const record = bytes && (JSON.parse(Buffer.from(bytes).toString()) as CheckRecord)
  return record?.clusterId === clusterId ? record : { clusterId, failures: 0, findings: [] }
}

/** The pause before the next attempt after `failures` unsuccessful ones. */
export function retryDelayMs(failures: number, intervalMs: number): number {
  return backoff(failures - 1, Math.min(firstRetryMs, intervalMs / retryFactor), intervalMs, retryFactor)
}

/** Returns the pass that the background check should work on now, or null if nothing is due. */
export function duePass(
  record: CheckRecord,
  groups: readonly number[],
  nowMs: number,
  intervalMs: number,
): Pass | null {
  const { pass, intervalFromMs, failures } = record
  if (pass !== undefined && pass.pending.length > 0) return pass
  const hasPassed = (sinceMs: number, delayMs: number) => Math.abs(nowMs - sinceMs) >= delayMs
  const start = (pending: readonly number[]) => ({ pending, attempts: 0, totalGroups: pending.length, unresolved: [] })
  if (intervalFromMs === undefined || hasPassed(intervalFromMs, intervalMs))
    return { startedAtMs: nowMs, rebuilt: [], ...start(groups) }
  if (pass === undefined || !hasPassed(pass.endedAtMs!, retryDelayMs(failures, intervalMs))) return null
  return { ...pass, ...start(pass.unresolved.map(({ group }) => group)) }
}

/** Records that the check of the pass's first pending group starts. */
export function withAttempt(record: CheckRecord, pass: Pass): CheckRecord {
  return { ...record, pass: { ...pass, attempts: pass.attempts + 1 } }
}

export function hasTooManyAttempts({ attempts }: Pass): boolean {
  return attempts > maxAttempts
}

/** Records that the background check is done with a group. `check` is null if the group no longer exists. */
export function withGroupDone(
  record: CheckRecord,
  group: number,
  check: GroupCheck | null,
  nowMs: number,
): CheckRecord {
  const { pass: before } = record
  if (before?.pending[0] !== group) return record
  const isUnresolved = check !== null && !isResolved(check.outcome)
  const pass: Pass = {
    ...before,
    pending: before.pending.slice(1),
    attempts: 0,
    unresolved: [...before.unresolved, ...(isUnresolved ? [{ group, outcome: check.outcome }] : [])],
    rebuilt: [...before.rebuilt, ...(check === null ? [] : rebuiltIn(check))],
  }
  if (pass.pending.length > 0) return { ...record, pass }
  const { startedAtMs, unresolved, rebuilt, endedAtMs } = pass
  const outcome = worstOf([rebuilt.length > 0 ? 'repaired' : 'equal', ...unresolved.map((each) => each.outcome)])
  return {
    ...record,
    last: { outcome, startedAtMs, endedAtMs: nowMs, unresolvedGroups: unresolved.map((each) => each.group), rebuilt },
    // A retry does not postpone the next check of the other groups.
    ...(endedAtMs === undefined && { intervalFromMs: nowMs }),
    failures: unresolved.length === 0 ? 0 : record.failures + 1,
    pass: unresolved.length === 0 ? undefined : { ...pass, endedAtMs: nowMs },
  }
}

/** Records an on-demand check of all groups. If it leaves nothing unresolved, it stands in for the background check. */
export function withFullCheck(record: CheckRecord, last: CheckSummary): CheckRecord {
  if (!isResolved(last.outcome)) return { ...record, last }
  return { ...record, last, intervalFromMs: last.endedAtMs, failures: 0, pass: undefined }
}

/** Records or drops the difference of a group. Returns the same record if nothing changes. */
export function withFinding(record: CheckRecord, { check, difference, atMs }: GroupResult): CheckRecord {
  const { group, index, replicas } = check
  const known = record.findings.find((finding) => finding.group === group)
  if (index === null || (known !== undefined && (known.index - index || known.atMs - atMs) > 0)) return record
  if (difference === null) {
    const named = known?.difference?.sets.flat()
    if (named === undefined && rebuiltIn(check).length === 0) return record
    if (replicas.some(({ node, state }) => state === 'unavailable' && named?.includes(node))) return record
  }
  const others = record.findings.filter((finding) => finding !== known)
  return { ...record, findings: [...others, { group, index, atMs, difference }] }
}

export function summaryOf({ groups, ...report }: CheckReport): CheckSummary {
  const unresolvedGroups = groups.filter(({ outcome }) => !isResolved(outcome)).map(({ group }) => group)
  return { ...report, unresolvedGroups, rebuilt: groups.flatMap(rebuiltIn) }
}

function rebuiltIn({ group, replicas }: GroupCheck): CheckSummary['rebuilt'] {
  return replicas.filter(({ isRebuilt }) => isRebuilt).map(({ node }) => ({ group, node }))
}
