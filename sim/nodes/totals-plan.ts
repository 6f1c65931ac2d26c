/** The part of a plan that writes two views, while processes declare, read, close and drop their totals. */
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { electionTtlMs } from '../../src/totals/declaration.js'
import { type Release, viewsPrefix, type WorkloadShape } from './index-plan.js'
import type { PlannedFault } from './planned-events.js'

/** The first view spans all shards, and the second has a tag. */
export const totalledPrefixes = [`${viewsPrefix}-orders/`, `${viewsPrefix}-{shop}/`] as const
export const totalledKeys = 16
export const totalsGroups = 3

/** `unreadable` puts a value for which the function fails, with a TTL. `omitted` puts one that it leaves out. */
export type TotalsWrite = 'put' | 'expiring' | 'omitted' | 'unreadable' | 'delete' | 'transaction' | 'clear' | 'drop'

export interface PlannedTotalsWrite {
  readonly atUs: number
  readonly client: number
  readonly view: number
  readonly call: TotalsWrite
  /** A transaction makes all these changes, and other calls the first. It deletes the keys whose `group` is null. */
  readonly changes: readonly { readonly id: number; readonly key: number; readonly group: number | null }[]
  readonly ttlMs: number
  readonly timeoutMs: number
}

/** An application that declares totals and keeps reading them. It declares them again after a restart or a drop. */
export interface PlannedTotalsReader {
  readonly atUs: number
  readonly client: number
  readonly view: number
  readonly release: Release
  /** When it closes the totals. If the faults end first, it keeps them until the cluster has healed. */
  readonly untilUs: number
  readonly intervalMs: number
  readonly timeoutMs: number
}

/** How the simulator disturbs the maintainers. */
export interface MaintainerConditions {
  /** The size of a build's pages and of a batch of changes, so that a few keys need several. */
  readonly keysPerStep: number
  /** A write with more operations is refused as too large. */
  readonly maxOperations: number
  /** The share of writes that arrive late, even if their maintainer has resigned by then. */
  readonly lateShare: number
  /** Replaces the lease of the election, which outlasts most runs. */
  readonly leaseMs?: number
  /** Each hits the next process that writes totals after its time. */
  readonly faults: readonly PlannedFault[]
}

export interface TotalsPlan {
  readonly maintainers?: MaintainerConditions
  readonly totalsWrites?: readonly PlannedTotalsWrite[]
  readonly totalsReaders?: readonly PlannedTotalsReader[]
}

export interface TotalsMix extends Omit<MaintainerConditions, 'faults'> {
  readonly writes: number
  readonly calls: readonly TotalsWrite[]
  readonly readers: number
  /** The longest time for which a reader stays, as a share of the run. Short stays leave the totals unattended. */
  readonly stay: number
  readonly releases: readonly Release[]
  readonly faults: number
}

interface BasePlan {
  readonly tuning: { readonly historyBytes: number; readonly snapshotChunkBytes: number }
  readonly faults: readonly PlannedFault[]
}

/** The expected number of a random plan's own faults that remain when totals are added. */
const maxOtherFaults = 8

export const usualTotalsWrites: readonly TotalsWrite[] = [
  ...(['put', 'put', 'put', 'put', 'put', 'expiring', 'expiring', 'omitted'] as const),
  ...(['delete', 'delete', 'transaction', 'transaction', 'transaction', 'transaction'] as const),
]

/**
 * Adds totals to a sixth of the runs. They need a history, and their keys would make snapshots in chunks of one
 * byte too slow to simulate.
 */
export function withRandomTotals<Plan extends BasePlan>(plan: Plan, shape: WorkloadShape): Plan & TotalsPlan {
  const { tuning, faults } = plan
  const random = new SeededRandom(shape.seed, 'node totals mix')
  if (!random.chance(1 / 3) || tuning.historyBytes === 0 || tuning.snapshotChunkBytes === 1) return plan
  const rare = (['unreadable', 'clear', 'drop'] as const).filter(() => random.chance(0.4))
  const totals = generateTotals(shape, {
    writes: random.pick([40, 120]),
    calls: [...usualTotalsWrites, ...usualTotalsWrites, ...rare],
    readers: random.pick([4, 8]),
    stay: random.pick([0.2, 1, 2]),
    releases: random.pick<readonly Release[]>([
      ['first'],
      ['first', 'reformatted'],
      ['first', 'reformatted', 'changed'],
    ]),
    keysPerStep: random.pick([2, 5, 2000]),
    maxOperations: random.pick([6, 10_000]),
    lateShare: random.pick([0, 0.2]),
    faults: random.pick([0, 1, 3]),
    ...(random.chance(0.8) && { leaseMs: (4 * shape.electionTimeoutUs) / 1000 }),
  })
  // An election, a build and a read take many round trips, which never complete among dense faults.
  const thinned = faults.filter(() => random.chance(maxOtherFaults / faults.length))
  return { ...plan, ...totals, faults: thinned, startsCalm: true }
}

export function generateTotals(shape: WorkloadShape, mix: TotalsMix): TotalsPlan {
  const { seed, clients, faultyUs, electionTimeoutUs } = shape
  const random = new SeededRandom(seed, 'node totals')
  const electionTimeoutMs = electionTimeoutUs / 1000
  const request = () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    view: random.pick([0, 0, 1]),
    timeoutMs: electionTimeoutMs * random.pick([2, 20, 60]),
  })
  let ids = 0
  const totalsWrites = Array.from({ length: mix.writes }, () => {
    const call = random.pick(mix.calls)
    const keys = Array.from({ length: call === 'transaction' ? 4 : 1 }, () => random.integer(0, totalledKeys - 1))
    const groupOf = () => (call === 'transaction' && random.chance(0.2) ? null : random.integer(0, totalsGroups - 1))
    const changes = [...new Set(keys)].map((key) => ({ id: ++ids, key, group: groupOf() }))
    return { ...request(), call, changes, ttlMs: Math.max(100, electionTimeoutMs * random.pick([1, 5])) }
  })
  const totalsReaders = Array.from({ length: mix.readers }, () => {
    const reader = request()
    const untilUs = reader.atUs + Math.floor(random.between(0.25, 1) * mix.stay * faultyUs)
    return { ...reader, untilUs, release: random.pick(mix.releases), intervalMs: faultyUs / random.pick([20e3, 100e3]) }
  })
  const faults = Array.from({ length: mix.faults }, () => ({
    atUs: random.integer(0, faultyUs),
    kind: random.pick(['kill', 'pause', 'isolate', 'close'] as const),
    node: 0,
    group: 1,
    // The longer time outlasts a maintainer's lease.
    durationUs: random.pick([2 * electionTimeoutUs, 1200 * (mix.leaseMs ?? electionTtlMs)]),
    amount: 0,
  }))
  const { keysPerStep, maxOperations, lateShare, leaseMs = electionTtlMs } = mix
  return { maintainers: { keysPerStep, maxOperations, lateShare, leaseMs, faults }, totalsWrites, totalsReaders }
}
