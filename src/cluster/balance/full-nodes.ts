/** Keeps rebalancing from putting more data on a member whose disk space is below its reserve. */
import type { NodeId } from '../../base/node-id.js'
import type { ClusterMap, MapNode, MapShard } from '../../shard/map/cluster-map.js'

export type IsFull = (node: NodeId) => boolean

/** Plans a change as if the full nodes were absent, so that they are the last choice for a new replica. */
export function avoidingFull(
  map: ClusterMap,
  isFull: IsFull,
  change: (map: ClusterMap) => ClusterMap | null,
): ClusterMap | null {
  const full = new Map(map.nodes.filter(({ id }) => isFull(id)).map((node) => [node.id, node]))
  const nodes = map.nodes.map((node): MapNode => (full.has(node.id) ? { ...node, isAbsent: true } : node))
  const next = change({ ...map, nodes })
  return next && { ...next, nodes: next.nodes.map((node) => full.get(node.id) ?? node) }
}

/** Whether a shard's pending move would bring it to a full node that does not hold it yet. */
export function movesOntoFull({ groups }: ClusterMap, isFull: IsFull, { group, target }: MapShard): boolean {
  const membersOf = (wanted: number) => groups.find(({ id }) => id === wanted)?.members ?? []
  return target !== 0 && membersOf(target).some((node) => isFull(node) && !membersOf(group).includes(node))
}
