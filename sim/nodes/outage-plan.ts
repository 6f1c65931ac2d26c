/**
 * Outage plans have silent link faults and no others, so that the time to recover has a bound (checks/recovery.ts).
 *
 * Invariant: nothing else in such a plan delays a call. It has the default timers, a fast disk and a fast network, and
 * none of the clients that hold back responses or kill processes.
 */
import { defaultTimers } from '../../src/base/timers.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { healthyNetwork } from './network.js'
import type { NodePlan } from './plan.js'
import type { LinkFaultKind, PlannedFault } from './planned-events.js'

/** Replaces the faults of a plan with one outage of each given kind, in turn. */
export function withOutages({ queue: _, ...plan }: NodePlan, kinds: readonly LinkFaultKind[]): NodePlan {
  const random = new SeededRandom(plan.seed, 'outages')
  const faults: PlannedFault[] = []
  let atUs = 2_000_000
  for (const kind of kinds) {
    const durationUs = random.integer(3_000_000, 7_000_000)
    const group = random.integer(1, plan.groups)
    faults.push({ atUs, kind, node: -1, group, durationUs, amount: random.integer(0, 0x7fffffff) })
    atUs += durationUs + random.integer(1_000_000, 3_000_000)
  }
  return {
    ...plan,
    checksRecovery: true,
    startsCalm: true,
    faults,
    faultyUs: atUs + 1_000_000,
    attemptTimeoutMs: defaultTimers.electionTimeoutMs,
    tuning: {
      ...plan.tuning,
      ...defaultTimers,
      maxAppendBytes: 1 << 17,
      maxInflightBytes: 1 << 22,
      maxUncommittedBytes: 1 << 26,
      compactLogBytes: 1 << 26,
      compactLogEntries: 1_000_000,
      historyBytes: 1 << 26,
      sessionTtlMs: 100_000,
    },
    disk: { ...plan.disk, syncMeanUs: 500, writeMeanUs: 50, readMeanUs: 50 },
    network: healthyNetwork(plan.network),
    clockDrift: 0,
    spareNodes: 0,
    transactions: [],
    backups: [],
    moves: [],
    groupChanges: [],
  }
}
