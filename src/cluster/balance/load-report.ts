/**
 * Collects load reports from the leaders of all groups: whether each group has its desired members, and the operations
 * and bytes of each shard. The rebalancer bases its decisions on them (rebalancer.ts).
 */
import { decode, encode } from '@msgpack/msgpack'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import type { Host } from '../../engine/host.js'
import { servedShards } from '../../engine/machine/moves.js'
import type { Ownership } from '../../engine/service/kv-service.js'
import type { Router } from '../../shard/router.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import { isAsWanted } from './placement.js'
import type { ShardLoad } from './rebalance-plan.js'

const method = 'survey-groups'
const timeoutMs = 2000
const nothing = new Uint8Array(0)

/** A group's id, whether it has its desired members, and `[shard, operations, bytes]` for each of its shards. */
type GroupReport = readonly [group: number, isSettled: boolean, shards: readonly (readonly [number, number, number])[]]

export interface SurveyOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  readonly ownership: Ownership
  readonly host: Pick<Host, 'replicas'>
}

/** A reading of a shard's operation counter, with the node and group that counted. */
interface Count {
  readonly where: string
  readonly operations: number
  readonly atMs: number
}

export interface SurveyResult {
  /** The load by shard. Null until it is known for all shards: a new leader starts counting from zero. */
  readonly loads: ReadonlyMap<number, ShardLoad> | null
  /** The nodes that responded. */
  readonly present: ReadonlySet<NodeId>
}

export class Survey {
  readonly #options: SurveyOptions
  /** By shard: the previous reading. */
  #counts = new Map<number, Count>()

  constructor(options: SurveyOptions) {
    this.#options = options
    options.messenger.handle(method, async () => encode(await this.#report()))
  }

  async #report(): Promise<GroupReport[]> {
    const { host, router, ownership } = this.#options
    const led = host.replicas.filter(({ stopped, isCurrent }) => !stopped && isCurrent)
    return Promise.all(
      led.map(async ({ group, core, machine }): Promise<GroupReport> => {
        const shards = servedShards(machine, ownership.shardsOf(group)).map(async (shard) => {
          const { operations, bytes } = await machine.loadOf(shard)
          return [shard, operations, bytes] as const
        })
        return [group, isAsWanted(core.configuration, router.membersOf(group)), await Promise.all(shards)]
      }),
    )
  }

  /**
   * Asks all nodes for their reports. Resolves to null unless the leader of every group reports that it has its desired
   * members.
   */
  async take(): Promise<SurveyResult | null> {
    const { messenger, router, runtime } = this.#options
    const { nodes, groups } = router.map
    const answers = await Promise.all(
      nodes.map(async ({ id, address }) => {
        const asked = messenger.request(router.addressOf(id) ?? address, method, nothing, { timeoutMs })
        const reports = (await asked.then(decode, () => null)) as readonly GroupReport[] | null
        return { node: id, reports }
      }),
    )
    const atMs = runtime.nowMs()
    const settled = new Set<number>()
    const counts = new Map<number, Count>()
    const loads = new Map<number, ShardLoad>()
    let isMeasured = true
    for (const { node, reports } of answers)
      for (const [group, isSettled, shards] of reports ?? []) {
        if (isSettled) settled.add(group)
        for (const [shard, operations, bytes] of shards) {
          const count = { where: `${node} ${group}`, operations, atMs }
          const pace = paceSince(this.#counts.get(shard), count)
          isMeasured &&= pace !== undefined
          loads.set(shard, { pace: pace ?? 0, bytes })
          counts.set(shard, count)
        }
      }
    this.#counts = counts
    const present = new Set(answers.flatMap(({ node, reports }) => (reports === null ? [] : [node])))
    return groups.every(({ id }) => settled.has(id)) ? { loads: isMeasured ? loads : null, present } : null
  }
}

/** Returns the operations per second between two readings; undefined if they are not from the same counter. */
function paceSince(before: Count | undefined, { where, operations, atMs }: Count): number | undefined {
  if (before?.where !== where || before.operations > operations || before.atMs >= atMs) return undefined
  return ((operations - before.operations) * 1000) / (atMs - before.atMs)
}
