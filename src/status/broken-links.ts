/**
 * Describes broken links in words.
 *
 * Invariant: a link is described only if its target is known to run. A node that is down is reported once, elsewhere.
 */
import type { NodeId } from '../base/node-id.js'
import type { NodeStatus } from './node-status.js'

type Reporter = Pick<NodeStatus, 'id' | 'role' | 'groups' | 'brokenLinks'>

/** Returns one warning for each running node that some of the reporters cannot reach. */
export function linkWarnings(reporters: readonly Reporter[]): string[] {
  const sources = new Map<NodeId, string[]>()
  for (const { id, role, brokenLinks = [] } of reporters)
    for (const { node, relay } of brokenLinks) {
      if (relay === null && !reporters.some((other) => other.id === node)) continue
      const source = `${role === 'client' ? 'this client' : id} (${relay === null ? 'no relay' : `relayed by ${relay}`})`
      sources.getOrInsert(node, []).push(source)
    }
  return Array.from(sources, ([node, names]) => `node ${node} cannot be reached directly from ${names.join(', ')}`)
}

/** Names the reporters that lead or follow an unresponsive node. Their view lags by up to an election timeout. */
export function contactWarnings(node: NodeId, reporters: readonly Reporter[]): string[] {
  const isInContact = ({ role, leader, voters, silent }: Reporter['groups'][number]) =>
    role === 'leader' ? voters.includes(node) && !silent.includes(node) : leader === node
  const ids = reporters.filter(({ groups }) => groups.some(isInContact)).map(({ id }) => id)
  if (ids.length === 0) return []
  return [`${ids.join(' and ')} recently heard from node ${node}, so only the link from here may be broken`]
}
