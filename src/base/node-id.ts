/**
 * Names of nodes, and of their replicas as members of groups. Both are text, which the compiler tells apart.
 *
 * A node that lost its disk is a node of the same id, and its replicas are new members: nobody may take them for the
 * old ones, which had promised something.
 */

/** A node: `a`. */
export type NodeId = string & { readonly names?: 'node' }

/** A replica in the configuration of its group: its node, and its life unless that is a founder's: `a`, `a#17`. */
export type MemberId = string & { readonly names?: 'member' }

/** `life` tells a replica from earlier ones of the same node and group: 0 for a founder's, else a random number. */
export function memberId(nodeId: NodeId, life: number): MemberId {
  return life === 0 ? `${nodeId}` : `${nodeId}#${life}`
}

export function nodeOf(member: MemberId): NodeId {
  const at = member.indexOf('#')
  return (at < 0 ? member : member.slice(0, at)) as string
}

export function lifeOf(member: MemberId): number {
  const at = member.indexOf('#')
  return at < 0 ? 0 : Number(member.slice(at + 1))
}

/** What a node without data calls itself, of eight random bytes. */
export function clientId(random: Uint8Array): NodeId {
  return `client-${Buffer.from(random).toString('hex')}`
}

/** Whether an id was made so: no certificate can be made out to it beforehand. */
export function isClientId(id: string): boolean {
  return /^client-[0-9a-f]{16}$/.test(id)
}
