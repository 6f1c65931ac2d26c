/**
 * MemberMeter measures a member's storage and replication: sizes, rates, lag, elections, fsync time and free disk.
 *
 * Invariants:
 * 1. It works only when it is read, and has no timer. A rate therefore covers the time since an earlier reading.
 * 2. A reading sends no request, and does not fail because a replica is stopped or corrupt.
 */
import type { Durations } from '../base/histogram.js'
import { type NodeId, nodeOf } from '../base/node-id.js'
import type { MemberContext } from '../cluster/member-context.js'
import { servedShards } from '../engine/machine/records/shard-ownership.js'
import type { Replica } from '../engine/replica.js'
import { readOrReport } from '../engine/served-replica.js'

/** The measurements of one replica. Counters start at 0 when the replica starts. */
export interface GroupMetrics {
  /** The id of the group. */
  readonly group: number
  /** The number of keys, including those of locks, queues and jobs. Absent while the replica is stopped or corrupt. */
  readonly keys?: number
  /** The total length of those keys and their values, before compression. */
  readonly bytes?: number
  /** The writes that this replica has applied, and the keys that were read from it. Scans are not included. */
  readonly operations: number
  /** The rate of `operations` during the last `rateIntervalMs`. */
  readonly operationsPerSecond: number
  /** The number of terms in which this replica has known a leader. */
  readonly elections: number
  /** The committed log entries that each other replica has not acknowledged. Empty unless this replica leads. */
  readonly lag: readonly { readonly node: NodeId; readonly entries: number }[]
}

/** The load on one shard. */
export interface ShardRate {
  /** The number of the shard. */
  readonly shard: number
  /** The group that owns the shard. */
  readonly group: number
  /** The reads and writes per second during the last `rateIntervalMs`. */
  readonly operationsPerSecond: number
}

/** The measurements of a member, as `clusterStatus` returns them. */
export interface MemberMetrics {
  /** The measurements of each replica on this node. */
  readonly groups: readonly GroupMetrics[]
  /** The ten busiest shards of the groups that this node leads, busiest first. Idle shards are omitted. */
  readonly busiestShards: readonly ShardRate[]
  /** The milliseconds that the rates cover: since an earlier measurement, or since the node was opened. */
  readonly rateIntervalMs: number
  /** How long the writes to the Raft log took, including their fsync. */
  readonly fsyncs: Durations
  /** The file system of the data directory. Absent if it does not report its size. */
  readonly disk?: { readonly freeBytes: number; readonly totalBytes: number }
}

/** The operation counters of the replicas, in total and by shard. */
interface Reading {
  readonly atMs: number
  readonly replicas: WeakMap<Replica, { readonly total: number; readonly shards: ReadonlyMap<number, number> }>
}

const maxBusiestShards = 10
/** Readings are kept at least this far apart, so that frequent ones do not make the rates erratic. */
const minRateIntervalMs = 4000

type MemberMeterOptions = Pick<MemberContext, 'runtime' | 'router' | 'directory' | 'host'>

/** @internal */
export class MemberMeter {
  readonly #context: MemberMeterOptions
  /** Rates are measured from `#baseline`. `#nextBaseline` takes its place once it is old enough. */
  #baseline: Reading
  #nextBaseline: Reading

  constructor(context: MemberMeterOptions) {
    this.#context = context
    this.#baseline = { atMs: context.runtime.nowMs(), replicas: new WeakMap() }
    this.#nextBaseline = this.#baseline
  }

  read(): MemberMetrics {
    const { runtime, host, directory } = this.#context
    const { volume } = directory
    const reading: Reading = { atMs: runtime.nowMs(), replicas: new WeakMap() }
    if (reading.atMs - this.#nextBaseline.atMs >= minRateIntervalMs) {
      this.#baseline = this.#nextBaseline
      this.#nextBaseline = reading
    }
    const rateIntervalMs = Math.max(Math.round(reading.atMs - this.#baseline.atMs), 1)
    // A shard's counter restarts after a Raft snapshot or a move.
    const rateOf = (count: number, before = 0) => ((count < before ? count : count - before) * 1000) / rateIntervalMs
    const shardRates: ShardRate[] = []
    const groups = host.replicas.map((replica): GroupMetrics => {
      const { group, machine } = replica
      const isLeader = replica.isLeader && !replica.stopped
      const loads = this.#loadsOf(replica)
      const shards = new Map(loads?.map(({ shard, operations }) => [shard, operations]))
      const before = this.#baseline.replicas.get(replica)
      reading.replicas.set(replica, { total: machine.operations, shards })
      for (const [shard, count] of isLeader ? shards : [])
        shardRates.push({ shard, group, operationsPerSecond: rateOf(count, before?.shards.get(shard)) })
      return {
        group,
        ...(loads && {
          keys: loads.reduce((sum, { keys }) => sum + keys, 0),
          bytes: loads.reduce((sum, { bytes }) => sum + bytes, 0),
        }),
        operations: machine.operations,
        operationsPerSecond: rateOf(machine.operations, before?.total),
        elections: host.electionsOf(group),
        lag: isLeader ? lagOf(replica) : [],
      }
    })
    return {
      groups: groups.sort((one, other) => one.group - other.group),
      busiestShards: busiestOf(shardRates),
      rateIntervalMs,
      fsyncs: host.logWriteDurations.read(),
      ...(volume && { disk: { freeBytes: volume.freeBytes, totalBytes: volume.totalBytes } }),
    }
  }

  /** Returns the size and the operations of each shard of a replica, or null if its state cannot be read. */
  #loadsOf(replica: Replica) {
    if (!replica.isServing) return null
    const { group, machine } = replica
    const initial = this.#context.router.ownership.shardsOf(group)
    return readOrReport(replica, () =>
      servedShards(machine, initial).map((shard) => ({ shard, ...machine.loadOf(shard) })),
    )
  }
}

export function busiestOf(rates: readonly ShardRate[]): ShardRate[] {
  return rates
    .filter(({ operationsPerSecond }) => operationsPerSecond > 0)
    .sort((one, other) => other.operationsPerSecond - one.operationsPerSecond)
    .slice(0, maxBusiestShards)
}

function lagOf({ core, member }: Replica): GroupMetrics['lag'] {
  // While a node replaces its replica, the group has two members on it.
  const byNode = new Map<NodeId, number>()
  for (const { peer, matchIndex } of core.progress())
    if (peer !== member)
      byNode.set(nodeOf(peer), Math.max(core.commitIndex - matchIndex, byNode.get(nodeOf(peer)) ?? 0))
  return Array.from(byNode, ([node, entries]) => ({ node, entries }))
}
