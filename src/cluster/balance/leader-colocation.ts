/**
 * Chooses the node that should lead a busy group: the node that leads most of the busy groups with the same members.
 *
 * The groups of a node share one log write and one frame for everything that they write, send and acknowledge at the
 * same time (engine/host.ts). With their leaders on one node, that batching works on every node; with the leaders
 * spread out, each write carries only a part. Measured with three nodes, three groups and 16 to 256 callers,
 * co-location halves the CPU time of a put and gives 1.6 to 1.9 times the throughput.
 *
 * Invariants:
 * 1. Idle groups get no preferred leader, so hundreds of them can stay where they are.
 * 2. The only remembered state is how busy each group is. Nodes that see the same leaders choose the same node,
 *    whichever it is, so a node that has just failed is not preferred.
 */
import { type NodeId, nodeOf } from '../../base/node-id.js'
import type { Consensus } from '../../raft/types.js'

const busyEntriesPerSecond = 20
const minIntervalMs = 500

interface WriteRate {
  readonly lastIndex: number
  readonly atMs: number
  readonly isBusy: boolean
}

/** The parts of a replica that are sampled. */
export interface SampledReplica {
  readonly group: number
  readonly stopped: boolean
  readonly core: Pick<Consensus, 'leader' | 'lastIndex'>
}

export class LeaderColocation {
  #rates = new Map<number, WriteRate>()
  /** By set of members: how many busy groups each node leads. */
  readonly #leaders = new Map<string, Map<NodeId, number>>()

  /** Samples the write rate and the leader of every replica on this node. */
  sample(replicas: readonly SampledReplica[], membersOf: (group: number) => readonly NodeId[], nowMs: number): void {
    const rates = new Map<number, WriteRate>()
    this.#leaders.clear()
    for (const { group, stopped, core } of replicas) {
      if (stopped) continue
      const { lastIndex, leader } = core
      let rate = this.#rates.get(group) ?? { lastIndex, atMs: nowMs, isBusy: false }
      const elapsedMs = nowMs - rate.atMs
      if (elapsedMs >= minIntervalMs)
        rate = {
          lastIndex,
          atMs: nowMs,
          isBusy: (lastIndex - rate.lastIndex) * 1000 >= busyEntriesPerSecond * elapsedMs,
        }
      rates.set(group, rate)
      if (!rate.isBusy || leader === null) continue
      const members = membersOf(group).join()
      const counts = this.#leaders.getOrInsertComputed(members, () => new Map())
      counts.set(nodeOf(leader), (counts.get(nodeOf(leader)) ?? 0) + 1)
    }
    this.#rates = rates
  }

  /** Returns the node that should lead a group with these members; undefined if it does not matter. */
  preferredLeader(group: number, members: readonly NodeId[]): NodeId | undefined {
    if (this.#rates.get(group)?.isBusy !== true) return undefined
    let best: [node: NodeId, count: number] | undefined
    for (const each of this.#leaders.get(members.join()) ?? []) {
      if (best === undefined || each[1] > best[1] || (each[1] === best[1] && each[0] < best[0])) best = each
    }
    return best?.[0]
  }
}
