/**
 * Gathering: which node should lead a busy group: the one that leads most of the busy groups with the same members.
 *
 * Why: what the groups of a node write, send and acknowledge at the same time is one log write and one frame
 * (engine/host.ts). With their leaders on one node that is so on all nodes; with leaders apart each write carries a
 * part of it only. Measured with three nodes, three groups and 16 to 256 callers: half the CPU time for a put, and 1.6
 * to 1.9 times the rate.
 *
 * Invariants:
 * 1. Nothing is decided for idle groups, so hundreds of them stay where they are.
 * 2. Nothing is remembered but how busy groups are: nodes that know the same leaders come to the same place, whichever
 *    node that is, so one that has just failed is not preferred.
 */
import { type NodeId, nodeOf } from '../../base/node-id.js'
import type { Consensus } from '../../raft/types.js'

const busyEntriesPerSecond = 20
const leastIntervalMs = 500

interface Pace {
  readonly lastIndex: number
  readonly atMs: number
  readonly isBusy: boolean
}

/** What is looked at of a replica. */
export interface Gathered {
  readonly group: number
  readonly stopped: boolean
  readonly core: Pick<Consensus, 'leader' | 'lastIndex'>
}

export class Gathering {
  #paces = new Map<number, Pace>()
  /** By the members of groups: how many of them that are busy each node leads. */
  readonly #leaders = new Map<string, Map<NodeId, number>>()

  /** Looks at all replicas of this node. */
  look(replicas: readonly Gathered[], membersOf: (group: number) => readonly NodeId[], nowMs: number): void {
    const paces = new Map<number, Pace>()
    this.#leaders.clear()
    for (const { group, stopped, core } of replicas) {
      if (stopped) continue
      const { lastIndex, leader } = core
      let pace = this.#paces.get(group) ?? { lastIndex, atMs: nowMs, isBusy: false }
      const passedMs = nowMs - pace.atMs
      if (passedMs >= leastIntervalMs)
        pace = {
          lastIndex,
          atMs: nowMs,
          isBusy: (lastIndex - pace.lastIndex) * 1000 >= busyEntriesPerSecond * passedMs,
        }
      paces.set(group, pace)
      if (!pace.isBusy || leader === null) continue
      const members = membersOf(group).join()
      const counts = this.#leaders.get(members) ?? new Map<NodeId, number>()
      this.#leaders.set(members, counts)
      counts.set(nodeOf(leader), (counts.get(nodeOf(leader)) ?? 0) + 1)
    }
    this.#paces = paces
  }

  /** The node that should lead a group with these members; undefined when that does not matter. */
  placeOf(group: number, members: readonly NodeId[]): NodeId | undefined {
    if (this.#paces.get(group)?.isBusy !== true) return undefined
    let best: [node: NodeId, count: number] | undefined
    for (const each of this.#leaders.get(members.join()) ?? []) {
      if (best === undefined || each[1] > best[1] || (each[1] === best[1] && each[0] < best[0])) best = each
    }
    return best?.[0]
  }
}
