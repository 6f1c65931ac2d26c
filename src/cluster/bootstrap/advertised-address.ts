/**
 * Whereabouts: which address a node gives to the others as its own.
 *
 * Two know it: the node's own entry in the founders' list, which may name a proxy or a mapped port that the transport
 * does not know, and the transport. Either may be old: lists are not always edited when a node moves. So a node
 * remembers what both said at its last start, and what has changed since counts, the list before the transport.
 */
import type { Whereabouts } from '../../engine/storage/directory/bootstrap-records.js'
import type { Address } from '../../transport/transport.js'

export interface Said {
  /** The own entry in the founders' list. */
  readonly listed: Address | undefined
  readonly transport: Address
}

export interface Place extends Whereabouts {
  /**
   * The list says what it said, but the transport is elsewhere: whether the listed address still leads here has to be
   * tried. Until then it is taken not to.
   */
  readonly isInDoubt: boolean
}

/** `last`: of the last start; `mapped`: where the cluster map has this node, undefined for a folder that is new. */
export function placeOf(said: Said, last: Whereabouts | undefined, mapped: Address | undefined): Place {
  const { transport } = said
  // Without a list the one before has not changed.
  const listed = said.listed ?? last?.listed ?? ''
  const place = (address: Address): Place => ({ listed, transport, address, isInDoubt: false })
  // Folders of an earlier version remember nothing but the map, which had the listed address where there was one.
  const before = last ?? (mapped === undefined ? undefined : { listed: mapped, transport: mapped, address: mapped })
  if (listed !== '' && listed !== before?.listed) return place(listed)
  if (before === undefined) return place(transport)
  if (transport === before.transport) return place(before.address)
  return listed === before.address ? inDoubt(place(transport)) : place(transport)
}

/** The same, when the list may be old. */
export function inDoubt({ listed, transport, address }: Place): Place {
  const isInDoubt = listed !== '' && listed !== transport
  return { listed, transport, address: isInDoubt ? transport : address, isInDoubt }
}

/** Whether an address is the node's own: `localhost` and 127.0.0.1 are the same place. */
export function isSamePlace(one: Address, other: Address): boolean {
  return one === other || one.replace(/^localhost:/, '127.0.0.1:') === other.replace(/^localhost:/, '127.0.0.1:')
}
