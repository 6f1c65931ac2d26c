/**
 * Ids of nodes, and of their replicas as members of Raft groups. Both are strings, branded so that the compiler keeps
 * them apart.
 *
 * A node that lost its disk keeps its node id, but its replicas become new members. They must never be mistaken for the
 * old replicas, whose votes and acknowledgements they no longer remember.
 */

/** The id of a node, such as `a`. */
export type NodeId = string & { readonly names?: 'node' }

/**
 * The id of a replica in its group's configuration. It is the node id for an initial member (`a`), and the node id with
 * the incarnation otherwise (`a#17`).
 */
export type MemberId = string & { readonly names?: 'member' }

/**
 * Builds a member id. `incarnation` distinguishes a replica from earlier replicas of the same group on the same node.
 * It is 0 for an initial member and a random number otherwise.
 */
export function memberId(nodeId: NodeId, incarnation: number): MemberId {
  return incarnation === 0 ? `${nodeId}` : `${nodeId}#${incarnation}`
}

export function nodeOf(member: MemberId): NodeId {
  const separator = member.indexOf('#')
  return (separator < 0 ? member : member.slice(0, separator)) as string
}

/** The incarnation in a member id, which is 0 for an initial member. */
export function incarnationOf(member: MemberId): number {
  const separator = member.indexOf('#')
  return separator < 0 ? 0 : Number(member.slice(separator + 1))
}

/** Builds the id of a client (a node without data) from eight random bytes. */
export function clientId(random: Uint8Array): NodeId {
  return `client-${Buffer.from(random).toString('hex')}`
}

/** Whether an id has the form that `clientId` generates. No certificate can be issued for such an id in advance. */
export function isClientId(id: string): boolean {
  return /^client-[0-9a-f]{16}$/.test(id)
}
