/**
 * OwnAddress holds the address that a node advertises, and stores it in the data directory.
 *
 * Invariant: an address from a possibly stale list is advertised only after a probe has shown that it leads to this
 * node (advertised-address.ts).
 */
import type { DataDirectory } from '../../engine/storage/directory/data-directory.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import { OwnAddressError } from '../../transport/rpc/requests.js'
import type { Address } from '../../transport/transport.js'
import { type AddressChoice, asUnverified } from './advertised-address.js'
import { anonymousIntroduction } from './introduction.js'

export interface OwnAddressOptions {
  readonly choice: AddressChoice
  readonly directory: DataDirectory
  readonly messenger: MessengerFace
  readonly map: () => ClusterMap
}

/** The timeout of the probe that tests whether an address leads to this node. */
const probeTimeoutMs = 1000

export class OwnAddress {
  readonly #options: OwnAddressOptions
  #choice: AddressChoice

  constructor(options: OwnAddressOptions) {
    this.#options = options
    this.#choice = options.choice
  }

  get address(): Address {
    return this.#choice.address
  }

  /** Whether the listed address has to be probed. */
  get needsProbe(): boolean {
    return this.#choice.needsProbe
  }

  /** Marks the listed address as possibly stale. */
  requireProbe(): void {
    this.#choice = asUnverified(this.#choice)
  }

  /**
   * Records the addresses at which the other initial members reached this node. If they reached it at the transport's
   * address and never at the listed one, the list may have been wrong from the start, or that route may just have been
   * slow.
   */
  reachedAt(addresses: ReadonlySet<Address>): void {
    const { listed, transport } = this.#choice
    if (addresses.has(transport) && !addresses.has(listed)) this.requireProbe()
  }

  /** Adopts the listed address if a request that is sent there arrives at this node. */
  async probeListed(): Promise<void> {
    const { messenger, map } = this.#options
    const { listed } = this.#choice
    try {
      await messenger.request(listed, 'introduce', anonymousIntroduction(map()), { timeoutMs: probeTimeoutMs })
    } catch (error) {
      if (error instanceof OwnAddressError) this.#choice = { ...this.#choice, address: listed }
    }
  }

  /** Stores the address and its sources in the data directory, if they have changed. */
  async persist(): Promise<void> {
    const { directory } = this.#options
    const { listed, transport, address } = this.#choice
    const last = directory.advertisedAddress()
    if (last?.listed === listed && last.transport === transport && last.address === address) return
    await directory.storeAdvertisedAddress({ listed, transport, address })
  }
}
