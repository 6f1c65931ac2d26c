/**
 * The plan of one run of the core simulator: cluster size, timers, disk, network, workload and faults.
 *
 * Plans use swarm testing: each class of fault is disabled with a probability of about one half, so that rare
 * combinations occur and common faults do not mask others.
 *
 * Invariant: a plan is a function of its seed alone.
 */
import { SeededRandom } from '../../src/testing/seeded-random.js'
import type { HostModel } from './host-model.js'
import type { DiskModel } from './log-disk.js'
import type { NetworkModel } from './network.js'

/**
 * The kinds of fault that the injector starts. The baseline fault rates of the network and the disk are in their
 * models.
 */
export const faultKinds = [
  'crash',
  'crash-leader',
  'crash-many',
  'crash-all',
  'crash-in-recovery',
  'pause',
  'pause-leader',
  'split',
  'isolate',
  'isolate-leader',
  'one-way',
  'leader-deaf',
  'leader-mute',
  'bridge',
  'ring',
  'flapping',
  'hold',
  'filter',
  'slow-disk',
  'hung-disk',
  'failing-disk',
  'slow-clock',
  'leader-left-behind',
  'late-answers',
  'restart-voters',
  'unasked-snapshot',
  'hint',
] as const
/** `false-death` occurs only in the plans of `generateFailovers`. */
export type FaultKind = (typeof faultKinds)[number] | 'false-death'

export interface SimulationPlan {
  readonly seed: number
  /** The number of initial members. */
  readonly replicas: number
  /** The number of replicas that belong to no configuration until the operator adds them. */
  readonly spares: number
  /** The duration of the phase with faults. */
  readonly faultyUs: number
  readonly host: HostModel
  readonly disk: DiskModel
  readonly network: NetworkModel
  /**
   * While faults are active, clock rates are within 1 ± this value. This is far more drift than real clocks have,
   * because safety must not depend on clocks.
   */
  readonly clockDrift: number
  /** The mean time between injected faults, or Infinity for no faults. */
  readonly faultEveryUs: number
  readonly faults: readonly FaultKind[]
  /** The mean duration of a fault. */
  readonly faultLastsUs: number
  readonly clients: number
  /** Mean time between two operations of one client. */
  readonly operationEveryUs: number
  readonly readShare: number
  /**
   * The fraction of reads that may be served under a lease. Nonzero only if clock drift is within the limit that leases
   * assume.
   */
  readonly leaseShare: number
  /** The mean time between requests for membership changes, or 0 for none. */
  readonly membershipEveryUs: number
  readonly transferEveryUs: number
  /**
   * The probability that a client picks any replica that claims to lead, instead of the leader that another replica
   * names.
   */
  readonly toClaimants: number
  readonly maxCommandBytes: number
  /** The maximum number of operations that a client sends at once. */
  readonly burst: number
}

/** Returns the network model for the phase after faults have stopped. */
export function healthyNetwork(electionTimeoutMs: number): NetworkModel {
  return {
    delayMinUs: 100,
    delayMeanUs: electionTimeoutMs * 10,
    inOrder: false,
    lossRate: 0,
    repeatRate: 0,
    replayRate: 0,
    replayMaxUs: 0,
    stragglerRate: 0,
    stragglerMaxUs: 0,
    lateRepliesOnly: false,
    faultyLinks: 0,
    cutsInFlight: true,
  }
}

/** Returns a plan for scripted tests: there are no faults and no clients, and only messages take time. */
export function scriptedPlan(seed: number, replicas: number, spares: number): SimulationPlan {
  return {
    // The generated fields that are not overridden affect only clients and faults.
    ...generatePlan(seed),
    replicas,
    spares,
    clients: 0,
    clockDrift: 0,
    host: {
      limits: {
        electionTimeoutMs: 100,
        heartbeatIntervalMs: 10,
        maxInflightBytes: 4096,
        maxAppendBytes: 1024,
        maxTailBytes: 1 << 20,
        maxUncommittedBytes: 1 << 20,
      },
      cycleDelayUs: 0,
      applyDelayUs: 0,
      applySliceBytes: Number.POSITIVE_INFINITY,
      losesState: 'never',
      reportsEachWork: false,
      compactEntries: 0,
      compactKeeps: 0,
      snapshotUs: 0,
      crashAtChange: 0,
      crashAtConfiguration: 0,
      crashAtTruncation: 0,
    },
    disk: { writeMeanUs: 0, readMeanUs: 0 },
    network: { ...healthyNetwork(0), delayMinUs: 1000 },
  }
}

/** Generates the plan for a seed. */
export function generatePlan(seed: number): SimulationPlan {
  const draw = new SeededRandom(seed, 'waivers').next()
  if (draw < 0.1) return generateFailovers(seed)
  const random = new SeededRandom(seed, 'plan')
  const steady = generateSteady(seed, random)
  const plan = withTrustedClocks(random.chance(0.4) ? generateStorm(steady, random) : steady, random)
  return draw < 0.6 ? withWaivers(plan) : plan
}

function withWaivers(plan: SimulationPlan): SimulationPlan {
  return { ...plan, host: { ...plan.host, limits: { ...plan.host.limits, waivesPromise: true } } }
}

/**
 * Generates a plan in which leaders die, or are falsely reported dead, while lease reads start and stop. Elections are
 * much shorter than a lease, so a promise that is broken shows as a stale read.
 */
export function generateFailovers(seed: number): SimulationPlan {
  const random = new SeededRandom(seed, 'failovers')
  const plan = generateSteady(seed, random)
  const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
  return withWaivers({
    ...plan,
    replicas: random.pick([3, 3, 5]),
    spares: 0,
    membershipEveryUs: 0,
    clients: 2,
    burst: 1,
    host: { ...plan.host, cycleDelayUs: 0, applyDelayUs: 0, crashAtChange: 0 },
    disk: { writeMeanUs: 50, readMeanUs: 50 },
    network: { ...plan.network, delayMeanUs: electionTimeoutUs / 200, lossRate: random.pick([0, 0.05]) },
    clockDrift: Math.min(plan.clockDrift, leaseDrift),
    faultEveryUs: 2 * electionTimeoutUs,
    faults: ['false-death', 'false-death', 'false-death', 'crash-leader', 'restart-voters', 'late-answers'],
    faultLastsUs: electionTimeoutUs,
    operationEveryUs: electionTimeoutUs / 8,
    readShare: 0.7,
    // With the lower shares, the pauses between lease reads are often long enough for a waiver.
    leaseShare: random.pick([0.03, 0.06, 0.5]),
    toClaimants: 0.9,
  })
}

/**
 * Generates an election storm with no other activity, in which most replies are late or duplicated. It finds bugs that
 * need many coincidences across leader changes alone.
 */
export function generateBareStorm(seed: number): SimulationPlan {
  const random = new SeededRandom(seed, 'plan')
  const plan = generateStorm(generateSteady(seed, random), random, true)
  const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
  const late = {
    lateRepliesOnly: true,
    stragglerRate: 0.3,
    stragglerMaxUs: electionTimeoutUs * 8,
    replayRate: 0.4,
    replayMaxUs: electionTimeoutUs * 12,
  }
  return { ...plan, network: { ...plan.network, ...late } }
}

/**
 * Generates a plan with constant membership changes, leaders whose messages are dropped, and snapshots that arrive at
 * any time. It finds bugs that need a campaign and a removal to coincide.
 */
export function generateLateSnapshots(seed: number): SimulationPlan {
  const plan = generatePlan(seed)
  const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
  return {
    ...plan,
    replicas: 4,
    spares: 2,
    faultyUs: electionTimeoutUs * 100,
    host: { ...plan.host, snapshotUs: electionTimeoutUs / 2 },
    faultEveryUs: electionTimeoutUs / 4,
    faults: ['unasked-snapshot', 'unasked-snapshot', 'unasked-snapshot', 'leader-mute', 'leader-mute', 'crash-leader'],
    faultLastsUs: electionTimeoutUs,
    membershipEveryUs: electionTimeoutUs / 2,
  }
}

/**
 * The largest drift at which a lease is safe: (1 - drift) / (1 + drift) must exceed the lease's fraction of the
 * election timeout.
 */
const leaseDrift = 0.1

/** Limits clock faults in plans that use lease reads, because leases assume bounded drift. */
function withTrustedClocks(plan: SimulationPlan, random: SeededRandom): SimulationPlan {
  if (plan.leaseShare === 0) return plan
  const faults = plan.faults.filter((kind) => kind !== 'slow-clock' && kind !== 'leader-left-behind')
  const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
  const clockDrift = Math.min(plan.clockDrift, leaseDrift)
  if (random.chance(0.4)) {
    return {
      ...plan,
      replicas: 3,
      spares: 0,
      membershipEveryUs: 0,
      transferEveryUs: random.pick([0, electionTimeoutUs * 4]),
      clockDrift,
      faultEveryUs: electionTimeoutUs * 4,
      faults: ['restart-voters', 'late-answers'],
      // Keep the group almost idle. A replica whose log falls behind is never elected, which would mask incorrect
      // votes.
      readShare: 0.99,
      leaseShare: 1,
      toClaimants: 0.9,
      operationEveryUs: electionTimeoutUs / 12,
      clients: 3,
      burst: 1,
    }
  }
  return {
    ...plan,
    clockDrift,
    // The first two faults target leases. Without them, the check-quorum timer alone would mostly keep reads correct.
    faults: [
      ...faults,
      ...(['late-answers', 'restart-voters', 'isolate-leader'] as const).filter(() => random.chance(0.6)),
    ],
    readShare: random.pick([0.3, 0.7]),
    toClaimants: random.pick([0.5, 0.9]),
    operationEveryUs: electionTimeoutUs / random.pick([5, 10]),
    burst: 1,
  }
}

/** Generates a plan that may have any kind of fault, each rare enough for the cluster to make progress. */
function generateSteady(seed: number, random: SeededRandom): SimulationPlan {
  const sometimes = (probability: number, generate: () => number): number =>
    random.chance(probability) ? generate() : 0
  const electionTimeoutMs = random.pick([100, 150, 250, 250, 500, 1000])
  const electionTimeoutUs = electionTimeoutMs * 1000
  const maxCommandBytes = random.pick([8, 8, 32, 100, 1000])
  const tiny = random.chance(0.4)
  const changes = random.chance(0.5)
  const maxAppendBytes = tiny ? random.pick([1, 16, 64, 300]) : random.pick([4096, 65536, 1048576])
  return {
    seed,
    replicas: random.pick([1, 3, 3, 3, 4, 5, 5, 5, 6, 7]),
    spares: changes ? random.pick([0, 1, 2, 3]) : 0,
    faultyUs: electionTimeoutUs * random.integer(20, 60),
    host: {
      limits: {
        electionTimeoutMs,
        heartbeatIntervalMs: Math.floor(electionTimeoutMs / random.pick([3, 5, 5, 10])),
        ...(random.chance(0.5) ? { quiesceAfterHeartbeats: random.pick([1, 3, 10]) } : {}),
        maxAppendBytes,
        maxInflightBytes: maxAppendBytes * random.pick([1, 2, 8]),
        maxTailBytes: random.pick([1, 64, 1000, 1048576]),
        maxUncommittedBytes: random.chance(0.3) ? random.pick([1, 100, 1000]) : 16777216,
      },
      cycleDelayUs: sometimes(0.5, () => random.pick([50, 500, 5000])),
      applyDelayUs: random.pick([0, 50, 1000, electionTimeoutUs]),
      applySliceBytes: random.pick([1, 1000, 1048576]),
      losesState: random.pick(['never', 'some', 'all']),
      reportsEachWork: random.chance(0.5),
      compactEntries: sometimes(0.5, () => random.pick([1, 1, 5, 20, 100])),
      compactKeeps: random.pick([0, 0, 3, 20]),
      snapshotUs: electionTimeoutUs * random.pick([0, 0.1, 1, 3]),
      crashAtChange: sometimes(0.3, () => random.pick([0.02, 0.1, 0.3])),
      crashAtConfiguration: sometimes(0.4, () => random.pick([0.2, 0.5])),
      crashAtTruncation: sometimes(0.3, () => random.pick([0.1, 0.5])),
    },
    disk: {
      writeMeanUs: random.pick([0, 50, 500, 5000, electionTimeoutUs / 10]),
      readMeanUs: random.pick([0, 50, 1000, electionTimeoutUs / 10]),
    },
    network: {
      delayMinUs: random.pick([0, 50, 500]),
      delayMeanUs: random.pick([0, 100, 1000, 5000, electionTimeoutUs / 20]),
      inOrder: random.chance(0.4),
      lossRate: sometimes(0.5, () => random.pick([0.01, 0.05, 0.1, 0.3])),
      repeatRate: sometimes(0.5, () => random.pick([0.02, 0.1, 0.3])),
      replayRate: sometimes(0.5, () => random.pick([0.01, 0.05, 0.2])),
      replayMaxUs: electionTimeoutUs * random.pick([2, 10, 30]),
      stragglerRate: sometimes(0.5, () => random.pick([0.01, 0.1, 0.3])),
      stragglerMaxUs: electionTimeoutUs * random.pick([1, 3, 10]),
      lateRepliesOnly: random.chance(0.3),
      faultyLinks: random.pick([0.5, 1]),
      cutsInFlight: random.chance(0.5),
    },
    clockDrift: sometimes(0.5, () => random.pick([0.001, 0.02, 0.1, 0.5])),
    faultEveryUs: random.chance(0.1) ? Number.POSITIVE_INFINITY : electionTimeoutUs * random.pick([1, 2, 5, 10]),
    faults: faultKinds.filter(() => random.chance(0.4)),
    faultLastsUs: electionTimeoutUs * random.pick([0.5, 1, 2, 5]),
    clients: random.integer(1, 4),
    operationEveryUs: electionTimeoutUs / random.pick([1, 2, 5, 15]),
    readShare: random.pick([0, 0.2, 0.5]),
    leaseShare: random.chance(0.35) ? random.pick([0.5, 1, 1]) : 0,
    membershipEveryUs: changes ? electionTimeoutUs * random.pick([1, 3, 10]) : 0,
    transferEveryUs: random.chance(0.4) ? electionTimeoutUs * random.pick([1, 3, 10]) : 0,
    toClaimants: random.pick([0, 0.5]),
    maxCommandBytes,
    burst: random.pick([1, 1, 5, 20]),
  }
}

/**
 * Turns a plan into an election storm: leaders fail repeatedly while messages of their terms are still in flight. This
 * produces short divergent logs and replies that arrive several terms late, and finds bugs that need several
 * coincidences.
 */
function generateStorm(plan: SimulationPlan, random: SeededRandom, isBare = random.chance(0.5)): SimulationPlan {
  const electionTimeoutUs = plan.host.limits.electionTimeoutMs * 1000
  const againstLeaders: readonly FaultKind[] = [
    'crash-leader',
    'pause-leader',
    'isolate-leader',
    'leader-deaf',
    'leader-mute',
    'split',
    'crash',
    'hung-disk',
    'slow-disk',
    'crash-all',
    'leader-left-behind',
    'leader-left-behind',
    'leader-left-behind',
  ]
  const faults = againstLeaders.filter(() => random.chance(0.5))
  // Half of the storms have no other activity, because it makes the rarest coincidences too unlikely.
  const bare = { spares: 0, membershipEveryUs: 0, transferEveryUs: 0, leaseShare: 0 }
  return {
    ...plan,
    ...(isBare ? bare : {}),
    replicas: random.pick([3, 3, 5]),
    faultyUs: electionTimeoutUs * random.integer(40, 100),
    host: {
      ...plan.host,
      ...(isBare ? { compactEntries: 0 } : {}),
      limits: { ...plan.host.limits, maxUncommittedBytes: 16777216 },
      applyDelayUs: random.pick([0, 50]),
      losesState: random.pick(['never', 'never', 'some', 'all']),
      crashAtChange: random.pick([0, 0.05]),
      crashAtTruncation: random.pick([0, 0.3, 0.6]),
    },
    disk: {
      writeMeanUs: random.pick([50, electionTimeoutUs / 50, electionTimeoutUs / 10, electionTimeoutUs / 4]),
      readMeanUs: random.pick([50, 50, electionTimeoutUs / 50, electionTimeoutUs / 4]),
    },
    network: {
      ...plan.network,
      delayMeanUs: electionTimeoutUs / random.pick([10, 50, 200]),
      inOrder: false,
      lossRate: random.pick([0, 0.05, 0.2]),
      replayRate: random.pick([0.05, 0.2, 0.4]),
      replayMaxUs: electionTimeoutUs * random.pick([3, 6, 12]),
      stragglerRate: random.pick([0.02, 0.1, 0.3]),
      stragglerMaxUs: electionTimeoutUs * random.pick([2, 4, 8]),
      lateRepliesOnly: random.chance(0.7),
    },
    // With this much drift, a leader can remain leader long after the others have elected a successor.
    clockDrift: random.pick([0, 0.2, 0.6]),
    faultEveryUs: electionTimeoutUs * random.pick([2, 4, 8]),
    faults: faults.length > 0 ? faults : ['isolate-leader'],
    faultLastsUs: electionTimeoutUs * random.pick([1, 2, 4]),
    operationEveryUs: electionTimeoutUs / random.pick([1, 5, 15]),
    readShare: random.pick([0.1, 0.5, 0.8]),
    toClaimants: 0.7,
    burst: random.pick([1, 1, 4]),
  }
}
