/**
 * Directed plans are short plans that each concentrate on one kind of situation. Every injected bug names the one that
 * exposes it under most timings, so catching it is cheap, and a new seed is found quickly after the product changes.
 *
 * Invariant: a directed plan is an ordinary plan, which the product passes unless a bug is injected.
 */
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import type { DiskModel } from '../disk/device.js'
import { planIdentityTrials } from '../identity-plan.js'
import { everyIndexCall, generateIndexCalls, type IndexMix, plainCalls } from '../index-plan.js'
import { keysPerTag } from '../keys.js'
import type { NetworkModel } from '../network.js'
import { generateAmount, generateSteps, type NodePlan, type PlannedTuning, withOutages } from '../plan.js'
import type { NodeFaultKind, PlannedOperation } from '../planned-events.js'
import { type ControlMix, withControls } from '../queue-control-plan.js'
import { generateQueue, type QueueMix } from '../queue-plan.js'
import type { RestartTrial } from '../restart-plan.js'
import { generateRevertTrials } from '../revert-plan.js'
import { defaultStopMix, generateStopTrials, type StopMix } from '../stop-plan.js'
import { generateTotals, type TotalsMix, usualTotalsWrites } from '../totals-plan.js'
import { generateTransactions, type TransactionMix } from '../transaction-plan.js'
import { withZones } from '../zone-plan.js'
import { deposeBehindRelay } from './deposed-leader-plan.js'

/** How a plan differs from three quiet nodes with one group. Times are in election timeouts. */
interface Direction {
  readonly groups?: number
  readonly shards?: number
  readonly keys?: number
  /** The duration of the phase with faults. */
  readonly duration?: number
  /** These faults occur in rotation, one in each `faultInterval`, and last for about `faultDuration`. */
  readonly faults?: readonly NodeFaultKind[]
  readonly faultInterval?: number
  readonly faultDuration?: number
  /** The share of faults that hit a leader. */
  readonly atLeader?: number
  readonly operations?: number
  /** Each operation is picked from these kinds and lifetimes. */
  readonly kinds?: readonly PlannedOperation['op'][]
  readonly lifetimes?: readonly PlannedOperation['lifetime']['kind'][]
  readonly valueBytes?: number
  readonly transactions?: Partial<TransactionMix>
  readonly queue?: QueueMix
  readonly queueControls?: Partial<ControlMix>
  readonly indexes?: Partial<IndexMix>
  readonly totals?: Partial<TotalsMix>
  readonly watches?: number
  readonly backups?: number
  readonly snapshots?: { readonly count: number; readonly prefix?: string; readonly isDisturbed?: boolean }
  readonly comparisons?: number
  readonly locks?: number
  readonly lockDuration?: number
  readonly moves?: number
  readonly tuning?: Partial<PlannedTuning>
  readonly disk?: Partial<DiskModel>
  readonly network?: Partial<NetworkModel>
  /** Makes the changes that the fields above cannot express. */
  readonly adapt?: (plan: NodePlan) => NodePlan
}

const electionTimeoutMs = 100
const electionTimeoutUs = electionTimeoutMs * 1000
const nodes = 3
const everyKind = ['put', 'put', 'delete', 'get', 'scan', 'txn', 'txn', 'batch', 'update'] as const
const everyLifetime = ['for-ever', 'for-ever', 'limited', 'held'] as const
const shortLogs = { flushBytes: 1, compactLogEntries: 2, snapshotChunkBytes: 100, recordCacheBytes: 0 }
const slowDisk = { syncMeanUs: 10_000 }
const unreliable = { lossRate: 0.1, repeatRate: 0.2, heldRate: 0.1 }
/** Each of the few keys of the transactions is likely to have a shard of its own. */
const acrossGroups = { groups: 2, shards: 8, operations: 0, duration: 10 }
const noTransactions: TransactionMix = {
  count: 0,
  kinds: ['transfer'],
  keys: 4,
  lifetimes: ['for-ever'],
  pauses: [0, 0, 0.05],
  scanShare: 0,
  faultShare: 0,
  impatientShare: 0,
}
const busyQueue: QueueMix = {
  jobs: 24,
  workers: 5,
  maxAttempts: 2,
  maxJobs: 1000,
  lease: 3,
  durations: [20],
  endings: ['return', 'throw'],
  idShare: 0.3,
  cancelShare: 0.2,
  closeShare: 0.3,
}
const shortJobs: QueueMix = { ...busyQueue, jobs: 40, workers: 3, durations: [0, 1], cancelShare: 0.1, closeShare: 0 }
const quickJobs: QueueMix = { ...shortJobs, jobs: 24, durations: [0] }
const onlyGroups: ControlMix = {
  groups: 2,
  groupShare: 1,
  completeShare: 0,
  deferShare: 0,
  retryShare: 0,
  settings: [],
  changes: 0,
  schedules: [],
}
const oneRelease: IndexMix = {
  count: 100,
  calls: everyIndexCall,
  releases: ['first'],
  numbers: 1000,
}
const steadyTotals: TotalsMix = {
  writes: 100,
  calls: usualTotalsWrites,
  readers: 5,
  stay: 1,
  releases: ['first'],
  keysPerStep: 3,
  maxOperations: 10_000,
  lateShare: 0,
  faults: 0,
}

/** All jobs take the same time, and nothing but other jobs delays one. */
function withOneSteadyWorker(plan: NodePlan): NodePlan {
  const workers = [{ client: 0, concurrency: 2, closeAfterMs: null, closeTimeoutMs: null }]
  const jobs = plan.jobs!.map(({ atUs, client, options: { group } }) => ({
    atUs,
    client,
    options: group === undefined ? {} : { group },
    endings: ['return' as const],
    durationMs: electionTimeoutMs,
    writes: false,
    heedsSignal: false,
    cancelAfterMs: null,
  }))
  return {
    ...plan,
    faultyUs: 40 * electionTimeoutUs,
    queue: { ...plan.queue!, clockSkewMs: 0, maxRounds: 3, workers },
    jobs,
  }
}

/** Most transactions count the keys of a tag, and write beside them. The others write one of `homes`, and such a key. */
function withCountedTag(plan: NodePlan, homes: readonly string[]): NodePlan {
  const count = { kind: 'count', prefix: '{tag-1}-', limit: null, reverse: false, pageEntries: 100 } as const
  const put = (key: string) => ({ kind: 'put', key }) as const
  const transactions = plan.transactions!.map((each, at) =>
    at % 5 === 0
      ? { ...each, steps: [...homes.slice(at % 2, 1 + (at % 2)), `{tag-1}-${at % 4}`].map(put) }
      : { ...each, steps: [count, put(`a-count{tag-1}${at}`)], lifetime: { kind: 'for-ever', ttlMs: 100 } as const },
  )
  return { ...plan, transactions }
}

/** The rebalancer starts 30 election timeouts after the nodes have changed. */
const resizing = {
  ...acrossGroups,
  operations: 100,
  duration: 70,
  faults: ['kill', 'isolate'],
  faultInterval: 2,
  transactions: { count: 100 },
} as const

/** Gives a plan default groups, lets the fourth node join or leave at once, and keeps the faults that hit the moves. */
function resized(plan: NodePlan, kind: 'join' | 'remove'): NodePlan {
  // The amount selects the fourth node for a join, and the first as the requester of a removal.
  const change = { atUs: 0, kind, node: nodes, group: 1, durationUs: 0, amount: 1 << nodes }
  const faults = plan.faults.filter(({ atUs }) => atUs > 32 * electionTimeoutUs)
  return { ...plan, hasDefaultGroups: true, faults: [change, ...faults] }
}

/** A short plan that ends in stop trials. By default, each has one lasting fault and no membership change. */
function stopping(mix: Partial<StopMix>, size: Partial<NodePlan> = {}): Direction {
  const fullMix = { ...defaultStopMix, changes: [null], faultCounts: [1], delays: [0], endingShare: 0, ...mix }
  const adapt = (plan: NodePlan): NodePlan => {
    const sized = { ...plan, ...size }
    return { ...sized, stopTrials: generateStopTrials({ ...sized, electionTimeoutUs }, fullMix) }
  }
  return { operations: 10, duration: 2, adapt }
}

function restarting(trial: RestartTrial): Direction {
  return { operations: 10, duration: 2, adapt: (plan) => ({ ...plan, restartTrials: [trial, trial] }) }
}

const directions = {
  reverts: {
    operations: 10,
    duration: 2,
    adapt: (plan) => ({ ...plan, revertTrials: generateRevertTrials(plan.seed, 3) }),
  },
  /** Every kind of operation, with retries. */
  clients: { kinds: everyKind, lifetimes: everyLifetime, watches: 1, faults: ['kill'], network: unreliable },
  /** Only the results of the writes show what is stored. */
  plainWrites: { kinds: ['put', 'put', 'put', 'delete'], keys: 2, duration: 5 },
  /** Pages are read slowly from the disk while their keys are written. */
  scans: {
    kinds: ['scan', 'put', 'delete', 'batch'],
    operations: 200,
    duration: 8,
    keys: 12,
    disk: { readMeanUs: 3000 },
    tuning: { flushBytes: 1 },
  },
  /** Leaders change while reads are in flight, and followers lag behind. */
  reads: {
    kinds: ['put', 'get', 'get'],
    operations: 500,
    duration: 12,
    keys: 2,
    faults: ['transfer', 'isolate', 'transfer', 'pause'],
    faultInterval: 1,
    atLeader: 1,
    disk: slowDisk,
    tuning: { maxTailBytes: 1 },
  },
  /** Nodes crash between two writes. */
  crashes: {
    faults: ['power-loss', 'crash-at-operation', 'kill', 'power-loss-all'],
    faultInterval: 2,
    faultDuration: 0.3,
    disk: slowDisk,
    tuning: { flushBytes: 300, compactLogEntries: 5 },
  },
  /** A process is killed, and the machine loses power soon after its restart. */
  restarts: {
    faults: ['kill', 'power-loss'],
    atLeader: 0,
    faultInterval: 0.7,
    faultDuration: 0.1,
    disk: slowDisk,
    operations: 200,
  },
  failingDisks: { faults: ['failing-disk', 'full-disk', 'failing-disk', 'power-loss-all'], faultInterval: 2 },
  /** Large values fill segments of the log, which are then copied forward and reused. */
  segments: {
    valueBytes: 3000,
    operations: 200,
    faults: ['power-loss', 'isolate', 'power-loss-all'],
    faultInterval: 2,
    faultDuration: 0.5,
    disk: { segmentBytes: 16384 },
    tuning: { maxTailBytes: 1, compactLogEntries: 20 },
  },
  /** Deposed leaders have entries that their successors replace. */
  truncation: {
    faults: ['isolate', 'isolate', 'power-loss-all'],
    atLeader: 1,
    faultInterval: 4,
    faultDuration: 2.5,
    duration: 30,
  },
  lostDisks: { faults: ['wipe'], faultInterval: 6, faultDuration: 0.3 },
  damagedLogs: { faults: ['damage-log'], faultInterval: 6, faultDuration: 0.3 },
  /** The states are empty on disk, so they do not reveal that a log has lost entries. */
  damagedUnflushedLogs: {
    faults: ['damage-log'],
    faultInterval: 6,
    faultDuration: 0.3,
    tuning: { flushBytes: 1 << 20, flushAfterMs: 10_000 },
  },
  migrations: {
    faults: ['crash-in-recovery', 'kill'],
    faultInterval: 1,
    faultDuration: 0.2,
    duration: 30,
    keys: 20,
    kinds: ['put', 'delete'],
    tuning: shortLogs,
  },
  /** Followers fall behind and receive snapshots, which some of them do not finish. */
  snapshots: {
    faults: ['isolate', 'isolate', 'crash-at-operation'],
    faultInterval: 2,
    keys: 20,
    watches: 1,
    tuning: shortLogs,
    disk: { readMeanUs: 1000 },
  },
  /** Duplicates of puts arrive after a follower has installed a snapshot with the originals. */
  snapshotsOfPuts: {
    faults: ['isolate'],
    atLeader: 0,
    kinds: ['put'],
    operations: 200,
    tuning: shortLogs,
    disk: { readMeanUs: 1000 },
    network: { repeatRate: 0.5, heldRate: 0.1 },
  },
  expiry: {
    lifetimes: ['limited', 'held', 'held'],
    faults: ['kill', 'transfer'],
    atLeader: 1,
    duration: 30,
    tuning: shortLogs,
  },
  locks: { locks: 16, operations: 0, faults: ['kill'], faultInterval: 2, atLeader: 0, duration: 10 },
  backups: { groups: 2, backups: 3, operations: 30, faults: ['transfer'], faultInterval: 1 },
  moves: {
    groups: 2,
    shards: 2,
    moves: 12,
    kinds: everyKind,
    lifetimes: everyLifetime,
    operations: 150,
    watches: 1,
    disk: { syncMeanUs: 3000 },
  },
  /** Moves lose their leaders, and their messages arrive late or twice. */
  interruptedMoves: {
    groups: 2,
    shards: 2,
    moves: 30,
    kinds: ['put', 'get'],
    operations: 200,
    duration: 30,
    faults: ['transfer', 'transfer', 'isolate'],
    faultInterval: 0.7,
    atLeader: 1,
    network: { repeatRate: 0.3, heldRate: 0.1 },
    disk: { syncMeanUs: 3000 },
  },
  /** Replicas are compared while they are written, and flush at different times. */
  comparisons: {
    comparisons: 5,
    operations: 300,
    duration: 8,
    watches: 1,
    disk: slowDisk,
    tuning: { flushBytes: 300 },
  },
  /** Bits flip in records that are not cached, and nodes restart while they are being rebuilt. */
  flips: {
    faults: ['flip-state', 'flip-state', 'power-loss-all'],
    faultInterval: 1.5,
    faultDuration: 0.2,
    atLeader: 1,
    operations: 200,
    kinds: ['put', 'get', 'get'],
    tuning: { flushBytes: 1, recordCacheBytes: 0, snapshotBytesPerSecond: 5000 },
  },
  /** Bits flip in records that a leader has cached, so that a snapshot is the first to read them. */
  flippedSnapshots: {
    faults: ['flip-state', 'flip-state', 'isolate'],
    faultInterval: 0.7,
    atLeader: 0.4,
    keys: 40,
    kinds: ['put'],
    tuning: { ...shortLogs, recordCacheBytes: 1 << 20 },
  },
  alterations: {
    faults: ['alter-state', 'alter-state', 'kill'],
    comparisons: 3,
    duration: 12,
    faultInterval: 1.5,
    tuning: { flushBytes: 1 },
  },
  /** Nodes crash while they receive a slow snapshot. */
  interruptedSnapshots: {
    faults: ['kill', 'power-loss-all'],
    faultInterval: 2,
    faultDuration: 1,
    duration: 30,
    atLeader: 0,
    keys: 20,
    operations: 200,
    tuning: { ...shortLogs, snapshotBytesPerSecond: 5000 },
  },
  /** Duplicates of `txn` calls arrive long after the original. */
  repeatedTxns: { kinds: ['txn'], operations: 200, duration: 10, network: { repeatRate: 0.5, heldRate: 0.3 } },
  /** Watchers are cut off while their shards are written and moved. */
  watchedMoves: {
    groups: 2,
    shards: 2,
    moves: 12,
    watches: 4,
    operations: 150,
    faults: ['isolate'],
    faultDuration: 2.5,
  },
  /** Mirrors are cut off beside their leader, or paused with it, while the other members go on writing. */
  mirrors: {
    kinds: ['put', 'put', 'delete'],
    operations: 300,
    duration: 20,
    faults: ['isolate', 'pause'],
    faultInterval: 4,
    faultDuration: 3,
    atLeader: 1,
    adapt: (plan) => ({
      ...plan,
      mirrors: plan.clients.map((_, client) => ({ atUs: 0, client, maxStaleMs: electionTimeoutMs / 2 })),
    }),
  },
  /** Replica checks make many checkpoints while the database compacts its files. */
  checkpoints: {
    comparisons: 8,
    operations: 200,
    duration: 10,
    kinds: ['put', 'delete'],
    keys: 20,
    tuning: { flushBytes: 1 },
    disk: { rotateBytes: 300, readMeanUs: 1000 },
  },
  /** The holder of a lock is cut off for longer than its lease. */
  lostSessions: {
    locks: 8,
    lockDuration: 20,
    operations: 0,
    faults: ['isolate'],
    faultInterval: 5,
    faultDuration: 10,
    atLeader: 0,
    duration: 25,
  },
  /** The source of a move changes its leader while a step for the destination is delayed. */
  lateSteps: {
    groups: 2,
    shards: 8,
    moves: 100,
    operations: 10,
    duration: 40,
    faults: ['transfer'],
    faultInterval: 0.4,
    network: { heldRate: 0.1 },
    disk: slowDisk,
  },
  /** Appends, reads and scans contend for a few lists. */
  lists: { ...acrossGroups, transactions: { count: 80, kinds: ['lists', 'lists', 'plain-list'], scanShare: 0.3 } },
  /** Two accounts are locked, created and deleted in turn, while they are audited. */
  audits: { ...acrossGroups, transactions: { count: 80, kinds: ['transfer', 'audit'], keys: 2, pauses: [0, 0.3] } },
  scannedTransfers: { ...acrossGroups, transactions: { count: 80, kinds: ['transfer', 'audit'], scanShare: 1 } },
  /** Bursts of calls share their commits, while other processes write the same lists. */
  sharedCommits: {
    operations: 0,
    duration: 5,
    transactions: { count: 200, kinds: ['lists', 'lists', 'plain-list'], keys: 2, burst: 20, impatientShare: 0.3 },
    network: { repeatRate: 0.3 },
  },
  /** Shared commits and checked ranges lose their messages, their leaders and their shards. */
  interruptedSharing: {
    groups: 2,
    shards: 2,
    operations: 30,
    moves: 8,
    faults: ['transfer', 'kill', 'transfer', 'isolate'],
    atLeader: 1,
    transactions: {
      count: 240,
      kinds: ['lists', 'lists', 'plain-list', 'transfer', 'mixed'],
      keys: 2,
      burst: 20,
      pauses: [0],
      scanShare: 0.1,
      impatientShare: 0.1,
    },
    network: { lossRate: 0.02, repeatRate: 0.2, heldRate: 0.02 },
  },
  /** Transactions scan and write in one group, whose entries stay unapplied for long. */
  checkedRanges: {
    operations: 0,
    duration: 10,
    transactions: { count: 60, kinds: ['lists', 'plain-list'], keys: 12, burst: 3, scanShare: 1 },
    network: { repeatRate: 0.3 },
    disk: slowDisk,
  },
  expiringRanges: {
    operations: 0,
    transactions: { count: 120, kinds: ['mixed'], lifetimes: ['limited', 'revoked'] },
    disk: slowDisk,
    adapt: (plan) => withCountedTag(plan, []),
  },
  preparedRanges: {
    ...acrossGroups,
    duration: 20,
    transactions: { count: 120, kinds: ['mixed'] },
    disk: slowDisk,
    adapt: (plan) => withCountedTag(plan, ['key-0', 'key-1']),
  },
  /** Sums meet each other's locks, readers of their counters, duplicates, moves, backups and dying clients. */
  counters: {
    ...acrossGroups,
    moves: 2,
    backups: 1,
    transactions: { count: 100, kinds: ['counters'], keys: 3, burst: 5, scanShare: 0.05, faultShare: 0.05 },
    network: { repeatRate: 0.2 },
  },
  /** Clients die or stall while they commit. */
  abandonedCommits: {
    ...acrossGroups,
    duration: 30,
    transactions: { count: 100, kinds: ['transfer', 'balance'], keys: 12, faultShare: 0.4 },
    disk: { syncMeanUs: 3000 },
  },
  /** Deadlines and aborts fall while the steps of a commit wait for a slow disk. */
  impatientCommits: { ...acrossGroups, transactions: { count: 100, keys: 40, impatientShare: 1 }, disk: slowDisk },
  /** Duplicates of commit steps arrive long after the original. */
  repeatedSteps: {
    ...acrossGroups,
    keys: 20,
    transactions: { count: 60, kinds: ['mixed'] },
    network: { repeatRate: 0.5, heldRate: 0.1 },
  },
  backedUpTransfers: { ...acrossGroups, backups: 4, transactions: { count: 100, keys: 16 }, disk: slowDisk },
  pins: { groups: 2, duration: 20, snapshots: { count: 8, isDisturbed: true }, lifetimes: everyLifetime },
  pinsOnLaggingReplicas: {
    duration: 30,
    snapshots: { count: 10 },
    faults: ['isolate'],
    atLeader: 0,
    tuning: shortLogs,
  },
  pinnedMoves: { groups: 2, shards: 2, duration: 30, moves: 20, snapshots: { count: 10 } },
  pinnedTransfers: {
    ...acrossGroups,
    snapshots: { count: 10 },
    transactions: { count: 100, keys: 16 },
    disk: slowDisk,
  },
  /** The snapshots need one group, and meet parts whose home is in the other. */
  pinnedTags: {
    ...acrossGroups,
    snapshots: { count: 20, prefix: '{tag-1}' },
    transactions: { count: 40, kinds: ['mixed'] },
    network: { delayMeanUs: 5000 },
    adapt: (plan) => ({
      ...plan,
      transactions: plan.transactions!.map((each, at) => ({
        ...each,
        steps: [`key-${at % 4}`, `{tag-1}-${at % 4}`].map((key) => ({ kind: 'put', key })),
      })),
    }),
  },
  pinsBesideBackups: { groups: 2, operations: 0, duration: 10, backups: 3, snapshots: { count: 20 } },
  /** Shards move while their transactions are unfinished, or are being repeated. */
  movedTransactions: {
    ...acrossGroups,
    shards: 4,
    duration: 30,
    moves: 40,
    transactions: { count: 100, keys: 16, faultShare: 0.1 },
    network: { lossRate: 0.05, repeatRate: 0.3, heldRate: 0.1 },
  },
  snapshotsOfTransactions: {
    ...acrossGroups,
    duration: 50,
    faults: ['isolate'],
    transactions: { count: 80, keys: 16, faultShare: 0.3 },
    tuning: shortLogs,
  },
  /** Leases are revoked while transactions scan and lock their keys. */
  scannedLeases: {
    ...acrossGroups,
    shards: 2,
    transactions: { count: 60, kinds: ['mixed'], lifetimes: ['held', 'revoked'], scanShare: 0.7 },
  },
  /** Keys reach the end of their TTL under the locks of clients that have died or stalled. */
  lockedExpiry: {
    ...acrossGroups,
    shards: 16,
    keys: 20,
    duration: 8,
    transactions: { count: 40, kinds: ['mixed'], lifetimes: ['limited'], scanShare: 0.3, faultShare: 0.2 },
    disk: { syncMeanUs: 3000 },
  },
  /** Workers are cut off or paused for longer than their claims last, while their handlers continue. */
  lostClaims: {
    queue: busyQueue,
    operations: 0,
    faults: ['isolate', 'pause'],
    faultInterval: 8,
    faultDuration: 10,
    atLeader: 0,
    duration: 35,
  },
  /** Jobs kill their processes while other jobs run there. */
  crashingJobs: {
    queue: {
      ...busyQueue,
      jobs: 40,
      maxAttempts: 1,
      durations: [4],
      endings: ['return', 'return', 'throw', 'poison'],
      idShare: 0.6,
    },
    operations: 0,
    duration: 40,
  },
  /** Job groups have backlogs while they are paused, their limits change, and their shards move. */
  busyJobGroups: {
    ...acrossGroups,
    queue: shortJobs,
    queueControls: {
      retryShare: 0.3,
      settings: ['group-pause', 'group-concurrency', 'default-concurrency', 'group-rate'],
      changes: 8,
    },
    faults: ['kill'],
    faultInterval: 8,
    moves: 3,
    duration: 20,
  },
  /** Several running jobs of a group are cancelled or interrupted, and their handlers continue. */
  stoppedGroupJobs: {
    queue: { ...shortJobs, jobs: 20, lease: 12, durations: [8], cancelShare: 0.6 },
    queueControls: { retryShare: 0.6, settings: ['default-concurrency'] },
    operations: 0,
    duration: 30,
  },
  /** The handlers of cancelled jobs continue for longer than their group waits for them. */
  lingeringHandlers: {
    queue: { ...shortJobs, jobs: 16, durations: [20], endings: ['return'], cancelShare: 0.8 },
    queueControls: { groups: 3 },
    operations: 0,
    duration: 30,
  },
  /** The queue has more jobs than its concurrency and the rates allow, and is paused. */
  limitedQueue: {
    queue: { ...shortJobs, durations: [4] },
    queueControls: {
      groups: 5,
      groupShare: 0.5,
      settings: ['pause', 'concurrency', 'rate', 'default-rate'],
      changes: 3,
    },
    operations: 0,
    faults: ['isolate'],
    faultInterval: 10,
    atLeader: 0,
    duration: 25,
  },
  /** The default concurrency changes while the groups have backlogs behind slow jobs. */
  changingDefaults: {
    queue: { ...shortJobs, jobs: 30, durations: [20], endings: ['return'] },
    queueControls: { groups: 3, settings: ['default-concurrency'], changes: 10 },
    operations: 0,
    duration: 30,
  },
  /** Only a rate holds the jobs back. */
  ratedQueue: { queue: quickJobs, queueControls: { groupShare: 0, settings: ['rate'] }, operations: 0, duration: 5 },
  ratedJobGroups: { queue: quickJobs, queueControls: { settings: ['default-rate'] }, operations: 0, duration: 5 },
  /** One worker has a backlog of jobs without a group, and one in each group. */
  fairJobGroups: {
    queue: { ...shortJobs, jobs: 60, workers: 1 },
    queueControls: { groups: 3, groupShare: 0.5 },
    operations: 0,
    duration: 3,
    adapt: withOneSteadyWorker,
  },
  /** Handlers defer their jobs or complete them in transactions, while they lose their claims. */
  completingJobs: {
    ...acrossGroups,
    queue: { ...busyQueue, durations: [0, 6], cancelShare: 0.4 },
    queueControls: { groups: 4, groupShare: 0.5, completeShare: 0.8, deferShare: 0.4, retryShare: 0.4 },
    faults: ['isolate', 'kill'],
    faultInterval: 8,
    faultDuration: 5,
    duration: 25,
  },
  /** Several workers race for the occurrences of schedules, and miss some. */
  schedules: {
    ...acrossGroups,
    queue: { ...shortJobs, jobs: 0 },
    queueControls: { schedules: ['all', 'latest', 'skip'] },
    faults: ['kill', 'isolate'],
    faultInterval: 15,
    duration: 50,
  },
  silentLeaders: { operations: 0, adapt: (plan) => withOutages(plan, ['silent-machine']) },
  silentClients: { operations: 0, adapt: (plan) => withOutages(plan, ['silent-client']) },
  failingRelays: {
    operations: 0,
    adapt: (plan) => withOutages({ ...plan, nodes: 5, replicas: 5 }, ['silent-relay']),
  },
  /** Many requests take a relay. */
  relays: { faults: ['silent-link'], atLeader: 1, faultInterval: 8, faultDuration: 8, duration: 30, operations: 200 },
  /** A fourth node joins, so the shards are spread while transactions run and nodes die. */
  spreading: { ...resizing, adapt: (plan) => resized({ ...plan, spareNodes: 1 }, 'join') },
  /** One of four nodes leaves, so the shards are gathered. */
  gathering: { ...resizing, adapt: (plan) => resized({ ...plan, nodes: nodes + 1 }, 'remove') },
  /** Zones fail under load while the first layout is being repaired, and again afterwards. */
  zones: {
    ...resizing,
    faults: ['isolate', 'power-loss'],
    faultInterval: 18,
    transactions: { count: 20 },
    adapt: withZones,
  },
  deposedBehindRelay: { operations: 1, adapt: deposeBehindRelay },
  /** Corrupt leaders begin to fetch a sound state before their slow successors have taken over. */
  corruptLeaders: {
    faults: ['flip-state'],
    atLeader: 1,
    faultInterval: 1,
    tuning: shortLogs,
    disk: { syncMeanUs: 20_000 },
    operations: 200,
    kinds: ['put', 'get', 'get'],
  },
  clones: {
    adapt: (plan) => ({
      ...plan,
      identityTrials: planIdentityTrials(plan.seed, [
        'clone',
        'clone-cut-off',
        'clone-of-paused',
        'clone-at-same-address',
      ]),
    }),
  },
  movedAndEmptiedNodes: {
    adapt: (plan) => ({ ...plan, identityTrials: planIdentityTrials(plan.seed, ['moved', 'emptied']) }),
  },
  /** All members but the first are drained, and stay down while it restarts. */
  soleVoterRestarts: restarting({ drained: 0b110, late: 0b110, moves: false }),
  /** A drained member meets the refusals of the old addresses while it connects to the new ones. */
  allMembersMove: { ...restarting({ drained: 0b100, late: 0, moves: true }), network: { peerStates: true } },
  stopsWithHungDisks: stopping({ faults: ['hung-disk'] }),
  stopsWithCutLinks: stopping({ faults: ['bridge', 'silent-link'], delays: [0, 3] }),
  /** The new replica becomes a voter during the check, unless a disk hangs. */
  stopsWithWipedDisks: stopping({ changes: ['wipe'], faults: ['hung-disk'], faultCounts: [0, 1] }),
  /** A node is removed and dies, while the fourth one takes over its replicas. */
  stopsDuringReplacements: stopping(
    { count: 1, changes: ['remove'], stages: ['learner'], faults: ['kill'], victim: 2 },
    { nodes: 4 },
  ),
  /** The first data group is removed, because it has the same members as the meta group. */
  stopsBesideMetaGroup: {
    ...stopping(
      { faults: ['kill'], victim: 0 },
      { nodes: 4, groups: 2, groupChanges: [{ atUs: 0, client: 0, removed: 1 }] },
    ),
    duration: 30,
  },
  stopsWithLaggingFollowers: {
    ...stopping({ faults: ['isolate'], delays: [20], endingShare: 1 }),
    tuning: { maxAppendBytes: 1, maxInflightBytes: 1 },
  },
  /** Plain writes race with builds and drops, whose requests arrive late or twice. */
  indexBuilds: {
    ...acrossGroups,
    duration: 20,
    indexes: { count: 200, calls: [...plainCalls, 'plain-transaction', 'build', 'build', 'drop'] },
    network: { repeatRate: 0.1, heldRate: 0.02 },
  },
  /** Releases with other functions write beside each other's builds and repairs. */
  indexReleases: {
    ...acrossGroups,
    duration: 30,
    faults: ['kill'],
    faultInterval: 8,
    indexes: {
      calls: ['put', 'put', 'put', 'plain-put', 'plain-transaction', 'build', 'repair'],
      releases: ['first', 'reformatted', 'changed'],
    },
  },
  /** Guarded shards move, and are backed up. */
  indexesInMoves: {
    ...acrossGroups,
    shards: 4,
    duration: 20,
    moves: 12,
    backups: 2,
    indexes: { count: 60, calls: [...plainCalls, 'put', 'put', 'build'] },
  },
  /** Guards change while followers are cut off, which then receive snapshots. */
  indexesInSnapshots: {
    operations: 30,
    faults: ['isolate'],
    atLeader: 0,
    tuning: shortLogs,
    indexes: { count: 60, calls: ['plain-put', 'plain-put', 'build', 'drop'] },
  },
  /** Totals are dropped and built again beside busy writers, and the maintainers' writes arrive late. */
  totalsBuilds: {
    ...acrossGroups,
    totals: { writes: 200, calls: [...usualTotalsWrites, ...usualTotalsWrites, 'drop'], stay: 2, lateShare: 0.1 },
  },
  /** Maintainers with two texts of one function are killed and paused, while shards move and backups are taken. */
  totalsTakeovers: {
    ...acrossGroups,
    duration: 120,
    faults: ['transfer'],
    faultInterval: 10,
    moves: 10,
    backups: 1,
    totals: {
      calls: [...usualTotalsWrites, ...usualTotalsWrites, 'unreadable', 'clear'],
      readers: 8,
      releases: ['first', 'reformatted'],
      maxOperations: 6,
      lateShare: 0.2,
      faults: 3,
    },
  },
  /** Maintainers resign while their writes are on the way, and backups find the totals behind their view. */
  totalsHandovers: {
    ...acrossGroups,
    duration: 20,
    backups: 1,
    totals: { readers: 16, stay: 0.25, lateShare: 0.3 },
  },
  /** A function that differs for a few values reads and maintains the totals beside the original one. */
  totalsReleases: {
    ...acrossGroups,
    duration: 20,
    totals: { readers: 10, stay: 0.6, releases: ['first', 'changed'] },
  },
  /** Nobody maintains the totals for longer than the history reaches back. */
  totalsAbsences: {
    ...acrossGroups,
    duration: 30,
    tuning: { historyBytes: 300, flushBytes: 300 },
    totals: { readers: 8, stay: 0.1 },
  },
} as const satisfies Record<string, Direction>

export type DirectedPlanName = keyof typeof directions
export const directedPlanNames = Object.keys(directions) as DirectedPlanName[]

/** Generates a directed plan. The seed varies the timing, the keys and the targets of faults. */
export function directedPlan(name: DirectedPlanName, seed: number): NodePlan {
  const direction: Direction = directions[name]
  const {
    groups = 1,
    shards = 4,
    keys = 6,
    duration = 20,
    faults = [],
    faultInterval = 3,
    faultDuration = 1.5,
    atLeader = 0.5,
  } = direction
  const { kinds = ['put', 'put', 'delete', 'get'], lifetimes = ['for-ever'] } = direction
  const random = new SeededRandom(seed, 'directed plan')
  const faultyUs = duration * electionTimeoutUs
  const requests = <T>(count: number | undefined, make: () => T) =>
    Array.from({ length: count ?? 0 }, () => ({
      atUs: random.integer(0, faultyUs),
      client: random.integer(0, nodes),
      ...make(),
    }))
  const operations = requests(direction.operations ?? 100, () => {
    const op = random.pick(kinds)
    const isGrouped = op === 'txn' || op === 'batch'
    const key = isGrouped ? keysPerTag : random.integer(0, keys - 1)
    return {
      op,
      keys: op === 'scan' ? [key, 20] : [key],
      steps: isGrouped ? generateSteps(random, keysPerTag, op === 'txn') : [],
      otherwise: op === 'txn' ? generateSteps(random, keysPerTag, true) : [],
      valueBytes: random.integer(0, direction.valueBytes ?? 50),
      condition: op === 'txn' ? random.pick(['none', 'last-seen'] as const) : ('none' as const),
      lifetime: { kind: random.pick(lifetimes), ttlMs: electionTimeoutMs * random.pick([3, 8]) },
      consistency: 'linearizable' as const,
      timeoutMs: electionTimeoutMs * random.pick([0.5, 20, 20]),
      abortAfterMs: null,
    }
  })
  const clients = [0, 1, 2, 3]
  const shape = { seed, clients, keys, faultyUs, electionTimeoutUs }
  const mix = { ...noTransactions, ...direction.transactions }
  const queue = direction.queue ? generateQueue(shape, direction.queue) : {}
  const faultCount = faults.length === 0 ? 0 : Math.floor((duration - 1) / faultInterval)
  const plan: NodePlan = {
    seed,
    nodes,
    groups,
    replicas: nodes,
    shards,
    keys,
    faultyUs,
    clockDrift: 0,
    startsCalm: true,
    spareNodes: 0,
    clientNodes: 1,
    clients,
    attemptTimeoutMs: electionTimeoutMs,
    tuning: {
      electionTimeoutMs,
      heartbeatIntervalMs: 33,
      sessionTtlMs: 100_000,
      historyBytes: 1 << 26,
      maxAppendBytes: 4096,
      maxInflightBytes: 65536,
      maxTailBytes: 65536,
      maxUncommittedBytes: 1 << 26,
      flushBytes: 2000,
      flushAfterMs: 200,
      recordCacheBytes: 1000,
      compactLogBytes: 1 << 26,
      compactLogEntries: 1_000_000,
      snapshotChunkBytes: 2000,
      snapshotBytesPerSecond: 2_000_000,
      ...direction.tuning,
    },
    disk: {
      syncMeanUs: 500,
      writeMeanUs: 50,
      readMeanUs: 50,
      rotateBytes: 10_000,
      compactMeanUs: electionTimeoutUs,
      ...direction.disk,
    },
    network: {
      delayMinUs: 50,
      delayMeanUs: 1000,
      inOrder: false,
      crossesLives: true,
      peerStates: false,
      lossRate: 0,
      repeatRate: 0,
      heldRate: 0,
      heldMaxUs: 3 * electionTimeoutUs,
      flipRate: 0,
      maxLinkBytes: 1 << 26,
      ...direction.network,
    },
    faults: Array.from({ length: faultCount }, (_, number) => {
      const kind = faults[number % faults.length]!
      return {
        atUs: Math.floor((1 + (number + random.next()) * faultInterval) * electionTimeoutUs),
        kind,
        node: random.chance(atLeader) ? -1 : random.integer(0, nodes - 1),
        group: random.integer(1, groups),
        durationUs: Math.ceil(random.between(0.5, 1.5) * faultDuration * electionTimeoutUs),
        amount: generateAmount(kind, random, electionTimeoutUs),
      }
    }),
    operations: operations.sort((one, other) => one.atUs - other.atUs),
    transactions: generateTransactions(shape, mix),
    ...(direction.queueControls ? withControls(shape, queue, { ...onlyGroups, ...direction.queueControls }) : queue),
    ...(direction.indexes && generateIndexCalls(shape, { ...oneRelease, ...direction.indexes })),
    ...(direction.totals && generateTotals(shape, { ...steadyTotals, ...direction.totals })),
    watches: requests(direction.watches, () => ({
      atUs: 0,
      of: 'all' as const,
      key: 0,
      bookmarks: true,
      pauseMs: 0,
    })),
    backups: requests(direction.backups, () => ({ timeoutMs: 60 * electionTimeoutMs })),
    comparisons: requests(direction.comparisons, () => ({ repair: true, timeoutMs: 60 * electionTimeoutMs })),
    locks: requests(direction.locks, () => ({
      lock: 1,
      kind: random.pick(['exclusive', 'exclusive', 'semaphore'] as const),
      how: 'acquire' as const,
      ttlMs: 2 * electionTimeoutMs,
      timeoutMs: random.pick([null, electionTimeoutMs]),
      abortAfterMs: null,
      holdMs: electionTimeoutMs * (direction.lockDuration ?? 2),
    })),
    moves: requests(direction.moves, () => ({
      shard: random.integer(0, shards - 1),
      group: random.integer(1, groups),
    })),
    snapshots: requests(direction.snapshots?.count, () => ({
      timeoutMs: 60 * electionTimeoutMs,
      prefix: direction.snapshots!.prefix ?? '',
      openMs: random.pick([1, 15]) * electionTimeoutMs,
      isDisturbed: direction.snapshots!.isDisturbed ?? false,
    })),
  }
  return direction.adapt?.(plan) ?? plan
}
