/** Keeps rebalancing and removals from putting more data on a member whose disk space is below its reserve. */
import type { NodeId } from '../../base/node-id.js'
import type { ClusterMap, MapShard } from '../../shard/map/cluster-map.js'
import { askNodes, type NodeContext } from '../../transport/rpc/node-context.js'
import { statusQuery } from '../peer-status.js'

export type IsFull = (node: NodeId) => boolean

/** A node that does not respond within this time counts as having space. */
const maxQueryMs = 500

/**
 * Plans a change, and plans it again while it gives replicas to nodes that turn out to be full. It asks the nodes,
 * because a client receives no reports of their space.
 */
export async function avoidingFull(
  context: NodeContext,
  map: ClusterMap,
  change: (full: ReadonlySet<NodeId>) => ClusterMap | null,
  { timeoutMs, signal }: { readonly timeoutMs: number; readonly signal: AbortSignal },
): Promise<ClusterMap | null> {
  const query = { ...statusQuery, timeoutMs: Math.min(timeoutMs, maxQueryMs), signal }
  const before = new Map(map.groups.map(({ id, members }) => [id, members]))
  const asked = new Set<NodeId>()
  const full = new Set<NodeId>()
  for (;;) {
    const next = change(full)
    const added = next?.groups.flatMap(({ id, members }) => members.filter((node) => !before.get(id)?.includes(node)))
    const unknown = [...new Set(added)].filter((node) => !asked.has(node))
    if (unknown.length === 0) return next
    for (const { node, response } of await askNodes(context, unknown, query)) {
      asked.add(node)
      if (response?.diskSpace?.state === 'full' || response?.diskFault === 'full') full.add(node)
    }
  }
}

/** Whether a shard's pending move would bring it to a full node that does not hold it yet. */
export function movesOntoFull({ groups }: ClusterMap, isFull: IsFull, { group, target }: MapShard): boolean {
  const membersOf = (wanted: number) => groups.find(({ id }) => id === wanted)?.members ?? []
  return target !== 0 && membersOf(target).some((node) => isFull(node) && !membersOf(group).includes(node))
}
