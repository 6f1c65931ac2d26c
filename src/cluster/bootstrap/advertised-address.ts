/**
 * Chooses the address that a node advertises to the others.
 *
 * There are two sources: the node's own entry in the bootstrap list, which may name a proxy or a mapped port that the
 * transport does not know, and the transport. Either may be stale, because lists are not always edited when a node
 * moves. A node therefore remembers both values from its last start and uses the one that has changed since, preferring
 * the list.
 */
import type { Whereabouts } from '../../engine/storage/directory/bootstrap-records.js'
import type { Address } from '../../transport/transport.js'

export interface Said {
  /** The address of this node's own entry in the bootstrap list. */
  readonly listed: Address | undefined
  readonly transport: Address
}

export interface Place extends Whereabouts {
  /**
   * Set if the list is unchanged but the transport has moved. The listed address must then be probed, and is not used
   * until it proves to lead to this node.
   */
  readonly isInDoubt: boolean
}

/**
 * Chooses the advertised address. `last` is the record of the previous start. `mapped` is this node's address in the
 * cluster map, and is undefined for a new data directory.
 */
export function placeOf(said: Said, last: Whereabouts | undefined, mapped: Address | undefined): Place {
  const { transport } = said
  // A missing list counts as an unchanged list.
  const listed = said.listed ?? last?.listed ?? ''
  const place = (address: Address): Place => ({ listed, transport, address, isInDoubt: false })
  // A directory of an earlier release has only the map, which held the listed address if there was one.
  const before = last ?? (mapped === undefined ? undefined : { listed: mapped, transport: mapped, address: mapped })
  if (listed !== '' && listed !== before?.listed) return place(listed)
  if (before === undefined) return place(transport)
  if (transport === before.transport) return place(before.address)
  return listed === before.address ? inDoubt(place(transport)) : place(transport)
}

/** Falls back to the transport's address until the listed one, which may be stale, has been probed. */
export function inDoubt({ listed, transport, address }: Place): Place {
  const isInDoubt = listed !== '' && listed !== transport
  return { listed, transport, address: isInDoubt ? transport : address, isInDoubt }
}

/** Whether two addresses are equal, treating `localhost` and 127.0.0.1 as the same host. */
export function isSamePlace(one: Address, other: Address): boolean {
  return one === other || one.replace(/^localhost:/, '127.0.0.1:') === other.replace(/^localhost:/, '127.0.0.1:')
}
