/**
 * OwnAddress holds the address that a node advertises, and stores it in the data directory.
 *
 * Invariant: an address from a possibly stale list is advertised only after a probe has shown that it leads to this
 * node (advertised-address.ts).
 */
import type { DataFolder } from '../../engine/storage/directory/data-directory.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import { OwnAddressError } from '../../transport/rpc/requests.js'
import type { Address } from '../../transport/transport.js'
import { inDoubt, type Place } from './advertised-address.js'
import { whoIsThere } from './introduction.js'

export interface OwnAddressOptions {
  readonly place: Place
  readonly folder: DataFolder
  readonly messenger: MessengerFace
  readonly map: () => ClusterMap
}

/** The timeout of the probe that tests whether an address leads to this node. */
const echoTimeoutMs = 1000

export class OwnAddress {
  readonly #options: OwnAddressOptions
  #place: Place

  constructor(options: OwnAddressOptions) {
    this.#options = options
    this.#place = options.place
  }

  get address(): Address {
    return this.#place.address
  }

  /** Whether the listed address has to be probed. */
  get isInDoubt(): boolean {
    return this.#place.isInDoubt
  }

  /** Marks the listed address as possibly stale. */
  doubt(): void {
    this.#place = inDoubt(this.#place)
  }

  /**
   * Records the addresses at which the other initial members reached this node. If they reached it at the transport's
   * address and never at the listed one, the list may have been wrong from the start, or that route may just have been
   * slow.
   */
  reachedAt(addresses: ReadonlySet<Address>): void {
    const { listed, transport } = this.#place
    if (addresses.has(transport) && !addresses.has(listed)) this.doubt()
  }

  /** Adopts the listed address if a request that is sent there arrives at this node. */
  async tryListed(): Promise<void> {
    const { messenger, map } = this.#options
    const { listed } = this.#place
    try {
      await messenger.request(listed, 'introduce', whoIsThere(map()), { timeoutMs: echoTimeoutMs })
    } catch (error) {
      if (error instanceof OwnAddressError) this.#place = { ...this.#place, address: listed }
    }
  }

  /** Stores the address and its sources in the data directory, if they have changed. */
  async remember(): Promise<void> {
    const { folder } = this.#options
    const { listed, transport, address } = this.#place
    const last = folder.whereabouts()
    if (last?.listed === listed && last.transport === transport && last.address === address) return
    await folder.storeWhereabouts({ listed, transport, address })
  }
}
