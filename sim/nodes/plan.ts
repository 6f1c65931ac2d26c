/**
 * The plan of one run of the node simulator: cluster size, timers, disk, network, and every fault and client operation
 * with its time. A plan is plain JSON, so it can be saved, shrunk and replayed.
 *
 * Plans use swarm testing: each kind of fault is disabled with a probability of about one half, so that rare
 * combinations occur and common faults do not mask others.
 *
 * Invariant: a plan is a function of its seed alone, and a run is a function of its plan alone.
 */

import { defaultTimers } from '../../src/base/timers.js'
import type { ReadConsistency } from '../../src/kv/kv.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import type { DiskModel } from './disk/device.js'
import { type IdentityTrial, planIdentityTrials } from './identity-plan.js'
import { type IndexPlan, randomIndexCalls } from './index-plan.js'
import { counters, countersFrom, keysOfTag, keysPerTag, tags } from './keys.js'
import { healthyNetwork, type NetworkModel } from './network.js'
import {
  isLinkFault,
  type LinkFaultKind,
  linkFaultKinds,
  type NodeFaultKind,
  nodeFaultKinds,
  type PlannedFault,
  type PlannedOperation,
  type PlannedStep,
} from './planned-events.js'
import { withRandomControls } from './queue-control-plan.js'
import { type QueuePlan, randomQueue } from './queue-plan.js'
import { planRestartTrials, type RestartTrial } from './restart-plan.js'
import { type RevertTrial, randomRevertTrials } from './revert-plan.js'
import { randomStopTrials, type StopTrial } from './stop-plan.js'
import { type TotalsPlan, withRandomTotals } from './totals-plan.js'
import { type PlannedTransaction, randomTransactions } from './transaction-plan.js'
import type { PlannedZones } from './zone-plan.js'

/** A watch that runs until the end of the simulation, across restarts of its node. */
export interface PlannedWatch {
  readonly atUs: number
  readonly client: number
  readonly of: 'all' | 'tag' | 'key'
  /** The watched key, or any key with the watched tag. */
  readonly key: number
  readonly bookmarks: boolean
  /** The time that the consumer takes for each event. */
  readonly pauseMs: number
}

/** A backup of the whole cluster. */
export interface PlannedBackup {
  readonly atUs: number
  readonly client: number
  readonly timeoutMs: number
}

/** A snapshot that is read several times while it is open. */
export interface PlannedSnapshot extends PlannedBackup {
  readonly prefix: string
  readonly openMs: number
  /** Whether sequential writes and a change of leader accompany its start. */
  readonly isDisturbed: boolean
}

/** A call of `cluster.check()`. */
export interface PlannedComparison {
  readonly atUs: number
  readonly client: number
  readonly repair: boolean
  readonly timeoutMs: number
}

/** A request to move a shard to another group. */
export interface PlannedMove {
  readonly atUs: number
  readonly client: number
  readonly shard: number
  readonly group: number
}

/** A request to add or remove a group. */
export interface PlannedGroupChange {
  readonly atUs: number
  readonly client: number
  /** The group to remove, or null to add a group. */
  readonly removed: number | null
}

/** A request to acquire a lock and hold it for some time. */
export interface PlannedLock {
  readonly atUs: number
  readonly client: number
  /** The number of the lock. */
  readonly lock: number
  readonly kind: 'exclusive' | 'shared' | 'semaphore'
  /** The method that acquires the lock. `campaign` joins the election with the lock's name. */
  readonly how: 'acquire' | 'try' | 'run' | 'campaign'
  readonly ttlMs: number
  /** Null waits indefinitely. */
  readonly timeoutMs: number | null
  /** The delay after which the request is aborted, or null if it is not aborted. */
  readonly abortAfterMs: number | null
  readonly holdMs: number
}

export interface PlannedTuning {
  readonly electionTimeoutMs: number
  readonly heartbeatIntervalMs: number
  readonly maxInflightBytes: number
  readonly maxAppendBytes: number
  readonly maxTailBytes: number
  readonly maxUncommittedBytes: number
  readonly flushBytes: number
  readonly flushAfterMs: number
  readonly recordCacheBytes: number
  readonly compactLogBytes: number
  readonly compactLogEntries: number
  readonly snapshotChunkBytes: number
  readonly snapshotBytesPerSecond: number
  readonly sessionTtlMs: number
  readonly historyBytes: number
}

export interface NodePlan extends QueuePlan, IndexPlan, TotalsPlan {
  readonly seed: number
  readonly nodes: number
  readonly groups: number
  /** If true, `bootstrap.groups` is not set, so the cluster gathers and spreads its shards. `groups` is then 2. */
  readonly hasDefaultGroups?: boolean
  readonly replicas: number
  /** By default, no member has a zone. */
  readonly zones?: PlannedZones
  readonly shards: number
  /** The number of nodes that are not started at first and may join later. */
  readonly spareNodes: number
  /** The number of nodes with the role `client`. */
  readonly clientNodes: number
  /** The node number of each client, counting members and then client nodes. */
  readonly clients: readonly number[]
  readonly keys: number
  /** If true, the plan's times count from the end of the bootstrap, which has no faults. */
  readonly startsCalm?: boolean
  /** If true, the time to recover from each fault is bounded. See `withOutages`. */
  readonly checksRecovery?: boolean
  /** The duration of the phase with faults. */
  readonly faultyUs: number
  readonly tuning: PlannedTuning
  readonly attemptTimeoutMs: number
  readonly disk: DiskModel
  readonly network: NetworkModel
  readonly clockDrift: number
  readonly faults: readonly PlannedFault[]
  readonly operations: readonly PlannedOperation[]
  readonly transactions?: readonly PlannedTransaction[]
  readonly watches: readonly PlannedWatch[]
  readonly mirrors?: readonly PlannedMirror[]
  readonly backups?: readonly PlannedBackup[]
  readonly snapshots?: readonly PlannedSnapshot[]
  readonly comparisons?: readonly PlannedComparison[]
  /** The interval of the background check. By default, none is due during a run. */
  readonly checkIntervalMs?: number
  readonly locks?: readonly PlannedLock[]
  readonly moves?: readonly PlannedMove[]
  readonly groupChanges?: readonly PlannedGroupChange[]
  /** These run in turn, between the phase with faults and the healing phase. */
  readonly stopTrials?: readonly StopTrial[]
  /** These run in turn, after the healing phase. */
  readonly revertTrials?: readonly RevertTrial[]
  readonly identityTrials?: readonly IdentityTrial[]
  readonly restartTrials?: readonly RestartTrial[]
  /**
   * If true, initial members restart with an edited bootstrap list, whether or not the original list has bootstrapped
   * the cluster.
   */
  readonly editsList?: boolean
  /** If true, the second initial member has a new address at each start, and the bootstrap list is not updated. */
  readonly movesFounder?: boolean
}

/** Generates the plan for a seed. */
export function generateNodePlan(seed: number): NodePlan {
  const random = new SeededRandom(seed, 'node plan')
  const sometimes = (probability: number, generate: () => number): number =>
    random.chance(probability) ? generate() : 0
  const electionTimeoutMs = random.pick([50, 100, 150, 250, 250])
  const electionTimeoutUs = electionTimeoutMs * 1000
  const nodes = random.pick([1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7])
  const groups = random.pick([1, 1, 2, 2, 3, 4])
  const replicas = Math.min(nodes, random.pick([1, 3, 3, 3, 5, 5]))
  const clientNodes = random.pick([0, 0, 1, 2])
  const spareNodes = membershipChanges ? random.pick([0, 0, 1, 2]) : 0
  const maxAppendBytes = random.pick([1, 200, 4096, 65536, 524288])
  const faultyUs = electionTimeoutUs * random.integer(30, 80)
  const clients = Array.from({ length: random.integer(1, 5) }, () =>
    random.integer(0, nodes + spareNodes + clientNodes - 1),
  )
  // In these runs, followers fall far behind while the others keep writing, so snapshots are frequent.
  const snapshots = replicas > 1 && random.chance(0.25)
  const clockDrift = sometimes(0.4, () => random.pick([0.001, 0.02, 0.05, 0.1]))
  const shape = {
    snapshots,
    clockDrift,
    seed,
    nodes,
    spareNodes,
    groups,
    replicas,
    clients,
    faultyUs,
    keys: snapshots ? 40 : random.pick([1, 3, 6, 12, 40]),
    electionTimeoutUs,
  }
  const attemptTimeoutMs = electionTimeoutMs * random.pick([1, 2, 4])
  const shards = random.pick([4, 8, 16, 64])
  const ttlRandom = new SeededRandom(seed, 'node times to live')
  const transactions = randomTransactions(shape)
  const withoutTotals: NodePlan = {
    seed,
    nodes,
    groups,
    hasDefaultGroups: groups === 2 && new SeededRandom(seed, 'node default groups').chance(0.7),
    replicas,
    shards,
    spareNodes,
    clientNodes,
    clients,
    keys: shape.keys,
    faultyUs,
    tuning: {
      electionTimeoutMs,
      heartbeatIntervalMs: Math.floor(electionTimeoutMs / random.pick([3, 5, 5, 10])),
      maxAppendBytes,
      maxInflightBytes: maxAppendBytes * random.pick([1, 2, 16]),
      maxTailBytes: random.pick([1, 100, 1000, 65536, 16777216]),
      maxUncommittedBytes: random.chance(0.2) ? random.pick([100, 1000, 10000]) : 67108864,
      flushBytes: snapshots ? random.pick([1, 300]) : random.pick([1, 300, 2000, 20000, 4194304]),
      flushAfterMs: electionTimeoutMs * random.pick([0.1, 0.5, 2, 10]),
      recordCacheBytes: random.pick([0, 1000, 1000000]),
      compactLogBytes: random.chance(0.5) || snapshots ? random.pick([100, 1000, 10000]) : 67108864,
      compactLogEntries: snapshots ? random.pick([1, 5]) : random.chance(0.5) ? random.pick([1, 5, 20, 60]) : 1000000,
      snapshotChunkBytes: snapshots ? random.pick([1, 100]) : random.pick([1, 100, 2000, 262144]),
      snapshotBytesPerSecond: random.pick([200000, 2000000, 67108864]),
      // This is longer than any request is retried.
      sessionTtlMs: attemptTimeoutMs * ttlRandom.pick([10, 10, 20, 1000]),
      historyBytes: new SeededRandom(seed, 'node history').pick([0, 1000, 67108864, 67108864]),
    },
    attemptTimeoutMs,
    disk: {
      syncMeanUs: random.pick([20, 200, 1000, 5000, electionTimeoutUs / 10]),
      writeMeanUs: random.pick([5, 50, 1000]),
      readMeanUs: random.pick([1, 50, 500]),
      rotateBytes: random.pick([200, 1000, 10000, 1000000]),
      compactMeanUs: electionTimeoutUs * random.pick([0.1, 1, 10]),
      segmentBytes: new SeededRandom(seed, 'node segments').pick([16384, 32768, 65536, 262144]),
    },
    network: {
      delayMinUs: random.pick([10, 50, 500]),
      delayMeanUs: random.pick([20, 200, 1000, electionTimeoutUs / 20]),
      inOrder: random.chance(0.5),
      lossRate: sometimes(0.5, () => random.pick([0.01, 0.05, 0.2])),
      repeatRate: sometimes(0.5, () => random.pick([0.02, 0.1, 0.3])),
      heldRate: sometimes(0.4, () => random.pick([0.01, 0.1, 0.3])),
      heldMaxUs: electionTimeoutUs * random.pick([1, 4, 10]),
      flipRate: sometimes(0.2, () => random.pick([0.001, 0.01])),
      crossesLives: random.chance(0.4),
      peerStates: random.chance(0.5),
      maxLinkBytes: random.chance(0.2) ? random.pick([2000, 20000]) : 67108864,
    },
    clockDrift,
    faults: generateFaults(shape),
    operations: generateOperations(shape),
    transactions,
    // Transactions are refused until all initial members have started, which early faults can delay for the whole run.
    startsCalm: transactions.length > 0 && new SeededRandom(seed, 'node calm').chance(0.75),
    watches: generateWatches(shape),
    mirrors: generateMirrors(shape),
    backups: generateBackups(shape),
    snapshots: generateSnapshots(shape),
    locks: generateLocks(shape),
    ...withRandomControls(shape, randomQueue(shape)),
    ...randomIndexCalls(shape),
    moves: generateMoves(shape, shards),
    groupChanges: generateGroupChanges(shape),
    stopTrials: randomStopTrials(shape),
    revertTrials: randomRevertTrials(seed),
    identityTrials: planIdentityTrials(seed),
    restartTrials: planRestartTrials(seed),
    editsList: new SeededRandom(seed, 'node list').chance(0.3),
    movesFounder: new SeededRandom(seed, 'node addresses').chance(0.3),
    comparisons: generateComparisons(shape),
    ...(new SeededRandom(seed, 'node background checks').chance(0.15) && { checkIntervalMs: 4000 }),
  }
  const plan = withRandomTotals(withoutTotals, shape)
  const outages = new SeededRandom(seed, 'node outages')
  if (nodes >= 3 && outages.chance(0.1))
    return withOutages(
      plan,
      Array.from({ length: 4 }, () => outages.pick(linkFaultKinds)),
    )
  if (replicas >= 3 && !snapshots && new SeededRandom(seed, 'node alterations').chance(0.2)) return withoutCopies(plan)
  return { ...plan, faults: plan.faults.filter(({ kind }) => kind !== 'alter-state') }
}

/**
 * Returns a plan in which no state is copied except from a majority, so that it can have the fault `alter-state`. A
 * record that is wrong despite a valid checksum spreads through snapshots, moves and backups until a check finds it.
 */
function withoutCopies(plan: NodePlan): NodePlan {
  const copying: readonly NodeFaultKind[] = ['join', 'remove', 'replace', 'drain', 'flip-state']
  return {
    ...plan,
    backups: [],
    snapshots: [],
    mirrors: [],
    moves: [],
    groupChanges: [],
    // The first trial adds no faults.
    stopTrials: plan.stopTrials?.slice(0, 1) ?? [],
    // Any fault that restarts a spare node makes it join, and a cluster that has grown moves shards by itself.
    spareNodes: 0,
    tuning: { ...plan.tuning, compactLogBytes: 67108864, compactLogEntries: 1000000 },
    faults: plan.faults.filter(({ kind }) => !copying.includes(kind)),
  }
}

/**
 * Returns an outage plan, whose only faults are one of each given kind, in turn. Nothing else in it delays a call, so the
 * time to recover has a bound (checks/recovery.ts). It lacks the clients that hold back responses or kill processes.
 */
export function withOutages(
  { queue: _, indexCalls: _calls, maintainers: _maintainers, ...plan }: NodePlan,
  kinds: readonly LinkFaultKind[],
): NodePlan {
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
    stopTrials: [],
    revertTrials: [],
    transactions: [],
    backups: [],
    snapshots: [],
    moves: [],
    groupChanges: [],
  }
}

interface PlanShape {
  readonly snapshots: boolean
  readonly clockDrift: number
  readonly seed: number
  readonly nodes: number
  readonly spareNodes: number
  readonly groups: number
  readonly clients: readonly number[]
  readonly faultyUs: number
  readonly keys: number
  readonly electionTimeoutUs: number
}

/**
 * Enables faults that add, wipe and remove nodes. They rely on the cluster layer to restore each group's target
 * membership.
 */
const membershipChanges = true
const membershipFaults: readonly NodeFaultKind[] = ['wipe', 'damage-log', 'join', 'remove', 'replace', 'drain']

function generateFaults({
  snapshots,
  seed,
  nodes,
  spareNodes,
  groups,
  faultyUs,
  electionTimeoutUs,
}: PlanShape): PlannedFault[] {
  const random = new SeededRandom(seed, 'node faults')
  const faults: PlannedFault[] = []
  for (const kind of nodeFaultKinds) {
    const stream = new SeededRandom(seed, `node faults ${kind}`)
    const isEnabled = random.chance(snapshots || isLinkFault(kind) ? 0.2 : 0.4)
    if ((kind === 'join' && spareNodes === 0) || (!membershipChanges && membershipFaults.includes(kind))) continue
    if (!isEnabled && kind !== 'alter-state' && !(snapshots && kind === 'isolate')) continue
    const everyUs = electionTimeoutUs * stream.pick([4, 8, 16, 32])
    const meanDurationUs = electionTimeoutUs * stream.pick(snapshots ? [1, 3] : [0.3, 1, 3, 6])
    const atLeader = stream.pick([0, 0.3, 0.8])
    for (let atUs = stream.exponential(everyUs); atUs < faultyUs; atUs += 1 + stream.exponential(everyUs)) {
      faults.push({
        atUs,
        kind,
        node: stream.chance(atLeader) ? -1 : stream.integer(0, nodes + spareNodes - 1),
        group: stream.integer(1, groups),
        durationUs: 1 + stream.exponential(meanDurationUs),
        amount: generateAmount(kind, stream, electionTimeoutUs),
      })
    }
  }
  return faults.sort((one, other) => one.atUs - other.atUs)
}

export function generateAmount(kind: NodeFaultKind, random: SeededRandom, electionTimeoutUs: number): number {
  switch (kind) {
    case 'crash-at-operation':
    case 'crash-in-recovery':
      return random.integer(1, random.pick([5, 20, 60]))
    case 'slow-node':
      return Math.floor(electionTimeoutUs / random.pick([500, 100, 20]))
    case 'slow-disk':
      return random.pick([5, 50, 500])
    default:
      return random.integer(0, 0x7fffffff)
  }
}

/**
 * Generates steps that use each key at most once. Writing a key twice in one transaction creates a state that is never
 * visible, which the test suite covers instead.
 */
export function generateSteps(random: SeededRandom, tag: number, reads: boolean): PlannedStep[] {
  const kinds = reads ? (['put', 'put', 'get', 'delete'] as const) : (['put', 'put', 'delete'] as const)
  const members = Array.from({ length: keysOfTag }, (_, member) => member).filter(() => random.chance(0.6))
  return (members.length === 0 ? [0] : members).map((member) => ({ kind: random.pick(kinds), key: tag + member }))
}

export interface PlannedMirror {
  readonly atUs: number
  readonly client: number
  readonly maxStaleMs: number
}

/** Generates mirrors for a quarter of the runs. */
function generateMirrors({ seed, clients, faultyUs, electionTimeoutUs }: PlanShape): PlannedMirror[] {
  const random = new SeededRandom(seed, 'node mirrors')
  return Array.from({ length: random.pick([0, 0, 0, 2]) }, () => ({
    atUs: random.integer(0, faultyUs / 4),
    client: random.integer(0, clients.length - 1),
    maxStaleMs: (electionTimeoutUs / 1000) * random.pick([1, 5]),
  }))
}

/** Generates watches for half of the runs. */
function generateWatches({ seed, clients, keys, faultyUs, electionTimeoutUs }: PlanShape): PlannedWatch[] {
  const random = new SeededRandom(seed, 'node watches')
  return Array.from({ length: random.pick([0, 0, 1, 3]) }, () => {
    const of = random.pick(['all', 'all', 'tag', 'key'] as const)
    return {
      atUs: random.integer(0, faultyUs / 2),
      client: random.integer(0, clients.length - 1),
      of,
      key: of === 'tag' ? random.integer(1, tags) * keysPerTag : random.integer(0, keys - 1),
      bookmarks: random.chance(0.5),
      pauseMs: random.chance(0.3) ? electionTimeoutUs / 1000 / random.pick([100, 10]) : 0,
    }
  })
}

/** Generates backups for two thirds of the runs. */
function generateBackups({ seed, clients, faultyUs, electionTimeoutUs }: PlanShape): PlannedBackup[] {
  const random = new SeededRandom(seed, 'node backups')
  return Array.from({ length: random.pick([0, 1, 3]) }, () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    timeoutMs: (electionTimeoutUs / 1000) * random.pick([30, 60]),
  }))
}

/** Generates snapshots for half of the runs. */
function generateSnapshots({ seed, clients, faultyUs, electionTimeoutUs }: PlanShape): PlannedSnapshot[] {
  const random = new SeededRandom(seed, 'node pins')
  return Array.from({ length: random.pick([0, 0, 4, 12]) }, () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    timeoutMs: (electionTimeoutUs / 1000) * random.pick([1, 30, 30]),
    prefix: random.pick(['', '', 'key-', '{tag-1}']),
    openMs: (electionTimeoutUs / 1000) * random.pick([0, 3, 20]),
    isDisturbed: random.chance(0.2),
  }))
}

/** Generates replica checks for three quarters of the runs. */
function generateComparisons({ seed, clients, faultyUs, electionTimeoutUs }: PlanShape): PlannedComparison[] {
  const random = new SeededRandom(seed, 'node comparisons')
  return Array.from({ length: random.pick([0, 1, 2, 5]) }, () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    repair: random.chance(0.9),
    timeoutMs: (electionTimeoutUs / 1000) * random.pick([4, 60]),
  }))
}

/** Generates lock requests for two thirds of the runs. */
function generateLocks({ seed, clients, faultyUs, electionTimeoutUs }: PlanShape): PlannedLock[] {
  const random = new SeededRandom(seed, 'node locks')
  const electionTimeoutMs = electionTimeoutUs / 1000
  const ttlMs = Math.max(electionTimeoutMs * random.pick([1, 2, 8]), 100)
  const locks = random.pick([1, 1, 3])
  return Array.from({ length: random.pick([0, 20, 60]) }, () => {
    const kind = random.pick(['exclusive', 'exclusive', 'exclusive', 'shared', 'semaphore'] as const)
    return {
      atUs: random.integer(0, faultyUs),
      client: random.integer(0, clients.length - 1),
      lock: random.integer(1, locks),
      kind,
      how: random.pick(['acquire', 'try', 'run', kind === 'exclusive' ? 'campaign' : 'run'] as const),
      ttlMs,
      timeoutMs: random.pick([null, null, 0, electionTimeoutMs * 4, electionTimeoutMs * 20]),
      abortAfterMs: random.chance(0.15) ? random.between(0, electionTimeoutMs * 5) : null,
      // Some locks are held for longer than a leader needs to notice an expired lease.
      holdMs: random.between(0, random.pick([ttlMs / 10, ttlMs * 2, 4000])),
    }
  })
}

/** Generates occasional or constant shard moves, for two thirds of the runs that have more than one group. */
function generateMoves({ seed, clients, groups, faultyUs }: PlanShape, shards: number): PlannedMove[] {
  const random = new SeededRandom(seed, 'node moves')
  const count = random.pick([0, 5, 40])
  // Move either a few shards repeatedly, or any of them.
  const moving = random.pick([1, 3, shards])
  if (groups === 1) return []
  return Array.from({ length: count }, () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    shard: random.integer(0, Math.min(moving, shards) - 1),
    group: random.integer(1, groups),
  }))
}

/** Generates group changes for half of the runs. */
function generateGroupChanges({ seed, clients, groups, faultyUs }: PlanShape): PlannedGroupChange[] {
  const random = new SeededRandom(seed, 'node groups')
  return Array.from({ length: random.pick([0, 0, 2, 6]) }, () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    removed: random.chance(0.5) ? random.integer(1, groups + 2) : null,
  }))
}

/** Leases assume that clock rates differ by less than one seventh. No other guarantee depends on clocks. */
export const leaseDrift = 0.05

/** The limit on the operations of all clients together, which keeps the history quick to check. */
const maxOperations = 800

function generateOperations({
  snapshots,
  clockDrift,
  seed,
  clients,
  faultyUs,
  keys,
  electionTimeoutUs,
}: PlanShape): PlannedOperation[] {
  const shared = new SeededRandom(seed, 'node operations')
  const readShare = snapshots ? 0.1 : shared.pick([0.1, 0.4, 0.8])
  const everyUs = electionTimeoutUs / (snapshots ? 6 : shared.pick([0.5, 2, 6]))
  const maxValueBytes = shared.pick([1, 50, 1000, 20000])
  const burst = shared.pick([1, 1, 3, 10])
  const maxPerClient = Math.floor(maxOperations / clients.length)
  const conditional = shared.pick([0, 0.3, 0.7])
  const leaseShare = shared.pick([0, 0.5, 1])
  const staleShare = shared.pick([0, 0, 0.3])
  // The fraction of transactions, batches and operations built on conditional writes. As with every feature, some runs
  // (a third) have none.
  const richShare = shared.pick([0, 0.2, 0.6])
  const consistency = (random: SeededRandom): ReadConsistency => {
    if (random.chance(staleShare)) return 'stale'
    return random.chance(leaseShare) && clockDrift <= leaseDrift ? 'lease' : 'linearizable'
  }
  const operations: PlannedOperation[] = []
  const expiryRandom = new SeededRandom(seed, 'node lifetimes')
  const limitedShare = expiryRandom.pick([0, 0, 0.2, 0.6])
  const generateExpiry = (): PlannedOperation['lifetime'] => {
    if (!expiryRandom.chance(limitedShare)) return { kind: 'for-ever', ttlMs: 0 }
    const ttlMs = Math.ceil((electionTimeoutUs / 1000) * expiryRandom.pick([0.5, 2, 8, 30]))
    return { kind: expiryRandom.pick(['limited', 'held', 'held', 'revoked'] as const), ttlMs: Math.max(ttlMs, 100) }
  }
  const ttlReadRandom = new SeededRandom(seed, 'node questions')
  clients.forEach((_, client) => {
    const random = new SeededRandom(seed, `node operations ${client}`)
    let count = 0
    for (
      let atUs = random.exponential(everyUs);
      atUs < faultyUs && count < maxPerClient;
      atUs += 1 + random.exponential(everyUs)
    ) {
      for (const end = count + random.integer(1, burst); count < end; count++) {
        const isRead = random.chance(readShare)
        const isRich = random.chance(richShare)
        const picked = isRead
          ? random.pick(['get', 'get', 'get', 'getMany', 'scan', isRich ? 'count' : 'scan'] as const)
          : isRich
            ? random.pick(['txn', 'txn', 'batch', 'increment', 'getOrPut', 'update'] as const)
            : random.pick(['put', 'put', 'put', 'delete'] as const)
        const op = picked === 'get' && ttlReadRandom.chance(limitedShare / 2) ? 'ttlMs' : picked
        const tag = random.integer(1, tags) * keysPerTag
        // Picks a key of any kind that this run uses.
        const anyKey = (): number => {
          if (richShare === 0 || random.chance(0.6)) return random.integer(0, keys - 1)
          return random.chance(0.9)
            ? tag + random.integer(0, keysOfTag - 1)
            : countersFrom + random.integer(0, counters - 1)
        }
        const isGrouped = op === 'txn' || op === 'batch'
        operations.push({
          atUs,
          client,
          op,
          keys:
            op === 'getMany'
              ? [0, 1, 2].map(anyKey)
              : op === 'scan' || op === 'count'
                ? [anyKey(), random.integer(1, 20)]
                : op === 'increment'
                  ? [countersFrom + random.integer(0, counters - 1)]
                  : isGrouped
                    ? [tag + random.integer(0, keysOfTag - 1)]
                    : [anyKey()],
          steps: isGrouped ? generateSteps(random, tag, op === 'txn') : [],
          otherwise: op === 'txn' ? generateSteps(random, tag, true) : [],
          valueBytes: random.integer(0, isGrouped ? Math.min(maxValueBytes, 1000) : maxValueBytes),
          condition:
            !isRead && random.chance(conditional) ? random.pick(['last-seen', 'last-seen', 'absent'] as const) : 'none',
          lifetime: generateExpiry(),
          consistency: isRead ? consistency(random) : 'linearizable',
          timeoutMs: Math.ceil((electionTimeoutUs / 1000) * random.pick([0.5, 4, 20, 60])),
          abortAfterMs: random.chance(0.05) ? random.between(0, (electionTimeoutUs / 1000) * 3) : null,
        })
      }
    }
  })
  return operations.sort((one, other) => one.atUs - other.atUs)
}
