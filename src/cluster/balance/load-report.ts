/**
 * Collects load reports from the leaders of all groups: whether each group has its desired members, and the operations
 * and size of each shard. The rebalancer bases its decisions on them (rebalancer.ts), and operators see the sizes.
 */
import { decode, encode } from '@msgpack/msgpack'
import type { NodeId } from '../../base/node-id.js'
import { servedShards } from '../../engine/machine/records/shard-ownership.js'
import { askNodes, type Query } from '../../transport/rpc/node-context.js'
import type { MemberContext } from '../member-context.js'
import { hasDesiredMembers } from './placement.js'
import type { ShardLoad } from './rebalance-plan.js'

const method = 'survey-groups'
const timeoutMs = 2000

type ShardReport = readonly [shard: number, operations: number, bytes: number, keys: number]
/** `isSettled` says whether the group has its desired members, and `hasPins` whether snapshots read from it. */
type GroupReport = readonly [group: number, isSettled: boolean, shards: readonly ShardReport[], hasPins: boolean]

/** Asks a node for the reports of the groups that it leads. */
export const loadQuery: Query<readonly GroupReport[]> = { method, decode: (reply) => decode(reply) as GroupReport[] }

/** A reading of a shard's operation counter, with the node and group that counted. */
interface CounterReading {
  readonly source: string
  readonly operations: number
  readonly atMs: number
}

export interface LoadReport {
  /** The load by shard. Null until it is known for all shards: a new leader starts counting from zero. */
  readonly loads: ReadonlyMap<number, ShardLoad> | null
  /** The nodes that responded. */
  readonly present: ReadonlySet<NodeId>
  /** Whether any snapshot is open. */
  readonly hasPins: boolean
}

type LoadReporterOptions = Pick<MemberContext, 'runtime' | 'messenger' | 'router' | 'host' | 'ownership'>

export class LoadReporter {
  readonly #context: LoadReporterOptions
  /** By shard: the previous reading. */
  #readings = new Map<number, CounterReading>()

  constructor(context: LoadReporterOptions) {
    this.#context = context
    context.messenger.handle(method, async () => encode(this.#report()))
  }

  #report(): GroupReport[] {
    const { host, router, ownership } = this.#context
    const led = host.replicas.filter(({ stopped, isCurrent }) => !stopped && isCurrent)
    return led.map(({ group, core, machine }): GroupReport => {
      const shards = servedShards(machine, ownership.shardsOf(group)).map((shard) => {
        const { operations, bytes, keys } = machine.loadOf(shard)
        return [shard, operations, bytes, keys] as const
      })
      return [group, hasDesiredMembers(core.configuration, router.membersOf(group)), shards, machine.pins.hasReaders]
    })
  }

  /**
   * Asks all nodes for their reports. Resolves to null unless the leader of every group reports that it has its desired
   * members.
   */
  async collect(): Promise<LoadReport | null> {
    const { router, runtime } = this.#context
    const { groups } = router.map
    const responses = await askNodes(this.#context, router.currentNodes(), { ...loadQuery, timeoutMs })
    const atMs = runtime.nowMs()
    const settled = new Set<number>()
    const readings = new Map<number, CounterReading>()
    const loads = new Map<number, ShardLoad>()
    let isMeasured = true
    for (const { node, response } of responses)
      for (const [group, isSettled, shards] of response ?? []) {
        if (isSettled) settled.add(group)
        for (const [shard, operations, bytes] of shards) {
          const reading = { source: `${node} ${group}`, operations, atMs }
          const rate = rateSince(this.#readings.get(shard), reading)
          isMeasured &&= rate !== undefined
          loads.set(shard, { operationsPerSecond: rate ?? 0, bytes })
          readings.set(shard, reading)
        }
      }
    this.#readings = readings
    const present = new Set(responses.flatMap(({ node, failure }) => (failure === undefined ? [node] : [])))
    const hasPins = responses.some(({ response }) => response?.some((report) => report[3]))
    return groups.every(({ id }) => settled.has(id)) ? { loads: isMeasured ? loads : null, present, hasPins } : null
  }
}

/** Returns the operations per second between two readings; undefined if they are not from the same counter. */
function rateSince(
  before: CounterReading | undefined,
  { source, operations, atMs }: CounterReading,
): number | undefined {
  if (before?.source !== source || before.operations > operations || before.atMs >= atMs) return undefined
  return ((operations - before.operations) * 1000) / (atMs - before.atMs)
}
