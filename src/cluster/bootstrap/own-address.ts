/**
 * OwnAddress: the address that a node tells the others as its own, which its folder remembers.
 *
 * Invariant: an address from an old list is told only after it was found to lead here (advertised-address.ts).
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

/** How long a node tries whether an address leads to itself. */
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

  /** Whether the listed address has to be tried. */
  get isInDoubt(): boolean {
    return this.#place.isInDoubt
  }

  /** The list may be old. */
  doubt(): void {
    this.#place = inDoubt(this.#place)
  }

  /**
   * The other founders have reached this node at these addresses. A list that was wrong from the beginning shows by
   * that: nobody was reached where it says. It may also have been slow to lead here.
   */
  reachedAt(addresses: ReadonlySet<Address>): void {
    const { listed, transport } = this.#place
    if (addresses.has(transport) && !addresses.has(listed)) this.doubt()
  }

  /** Takes the listed address if what is sent there arrives at this very node. */
  async tryListed(): Promise<void> {
    const { messenger, map } = this.#options
    const { listed } = this.#place
    try {
      await messenger.request(listed, 'introduce', whoIsThere(map()), { timeoutMs: echoTimeoutMs })
    } catch (error) {
      if (error instanceof OwnAddressError) this.#place = { ...this.#place, address: listed }
    }
  }

  /** Puts it into the folder, if that says something else. */
  async remember(): Promise<void> {
    const { folder } = this.#options
    const { listed, transport, address } = this.#place
    const last = folder.whereabouts()
    if (last?.listed === listed && last.transport === transport && last.address === address) return
    await folder.storeWhereabouts({ listed, transport, address })
  }
}
