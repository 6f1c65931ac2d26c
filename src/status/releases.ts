/** Describes the releases that the nodes of a cluster run. */
import { getOrCreate } from '../base/get-or-create.js'
import type { NodeStatus } from './node-status.js'

/** Returns a line for each release, with the nodes that run it. */
export function describeReleases(
  nodes: readonly { readonly id: string; readonly status: Pick<NodeStatus, 'release'> | null }[],
): string[] {
  const idsByRelease = new Map<string, string[]>()
  for (const { id, status } of nodes) getOrCreate(idsByRelease, status?.release ?? 'unknown', () => []).push(id)
  return [...idsByRelease].map(([release, ids]) => `release ${release}: ${ids.join(', ')}`)
}
