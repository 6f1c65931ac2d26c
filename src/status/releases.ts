/** Determines and describes the releases that the nodes of a cluster run. */
import { getOrCreate } from '../base/get-or-create.js'
import type { NodeStatus } from './node-status.js'

type ReleaseFields = Pick<NodeStatus, 'release' | 'maxProtocolVersion'>

/** Releases up to 0.3.0 do not name themselves, but each added a field that all its reports contain. */
export function inferRelease(report: Pick<NodeStatus, 'release' | 'brokenLinks' | 'warnings'>): ReleaseFields {
  if (report.release !== undefined) return {}
  if (report.brokenLinks !== undefined) return { release: '0.3.0', maxProtocolVersion: 3 }
  if (report.warnings !== undefined) return { release: '0.2.0', maxProtocolVersion: 2 }
  return { release: '0.1.0', maxProtocolVersion: 1 }
}

/** Returns a line for each release, with the nodes that run it. */
export function describeReleases(
  nodes: readonly { readonly id: string; readonly status: ReleaseFields | null }[],
): string[] {
  const idsByRelease = new Map<string, string[]>()
  for (const { id, status } of nodes) getOrCreate(idsByRelease, status?.release ?? 'unknown', () => []).push(id)
  return [...idsByRelease].map(([release, ids]) => `release ${release}: ${ids.join(', ')}`)
}
