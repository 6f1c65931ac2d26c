/**
 * Chooses the address that a node advertises to the others.
 *
 * There are two sources: the node's own entry in the bootstrap list, which may name a proxy or a mapped port that the
 * transport does not know, and the transport. Either may be stale, because lists are not always edited when a node
 * moves. A node therefore remembers both values from its last start and uses the one that has changed since, preferring
 * the list.
 */
import type { AdvertisedAddressRecord } from '../../engine/storage/metadata/identity.js'
import type { Address } from '../../transport/transport.js'

export interface AddressSources {
  /** The address of this node's own entry in the bootstrap list. */
  readonly listed: Address | undefined
  readonly transport: Address
}

export interface AddressChoice extends AdvertisedAddressRecord {
  /**
   * Set if the list is unchanged but the transport has moved. The listed address must then be probed, and is not used
   * until it proves to lead to this node.
   */
  readonly needsProbe: boolean
}

/**
 * Chooses the advertised address. `last` is the record of the previous start. `mapped` is this node's address in the
 * cluster map, and is undefined for a new data directory.
 */
export function chooseAddress(
  sources: AddressSources,
  last: AdvertisedAddressRecord | undefined,
  mapped: Address | undefined,
): AddressChoice {
  const { transport } = sources
  // A missing list counts as an unchanged list.
  const listed = sources.listed ?? last?.listed ?? ''
  const choose = (address: Address): AddressChoice => ({ listed, transport, address, needsProbe: false })
  // A directory of 0.1.0-preview has only the map, which held the listed address if there was one.
  const before = last ?? (mapped === undefined ? undefined : { listed: mapped, transport: mapped, address: mapped })
  if (listed !== '' && listed !== before?.listed) return choose(listed)
  if (before === undefined) return choose(transport)
  if (transport === before.transport) return choose(before.address)
  return listed === before.address ? asUnverified(choose(transport)) : choose(transport)
}

/** Falls back to the transport's address until the listed one, which may be stale, has been probed. */
export function asUnverified({ listed, transport, address }: AddressChoice): AddressChoice {
  const needsProbe = listed !== '' && listed !== transport
  return { listed, transport, address: needsProbe ? transport : address, needsProbe }
}

/** Whether two addresses are equal, treating `localhost` and 127.0.0.1 as the same host. */
export function isSameAddress(one: Address, other: Address): boolean {
  return one === other || one.replace(/^localhost:/, '127.0.0.1:') === other.replace(/^localhost:/, '127.0.0.1:')
}
