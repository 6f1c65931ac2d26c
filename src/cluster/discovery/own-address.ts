/**
 * OwnAddress holds the address that a node advertises, and stores it in the data directory.
 *
 * Invariant: an address from a possibly stale list is advertised only after a probe has shown that it leads to this
 * node (advertised-address.ts).
 */
import { QuorateError } from '../../base/errors.js'
import { OwnAddressError } from '../../transport/rpc/requests.js'
import type { Address } from '../../transport/transport.js'
import type { MemberContext } from '../member-context.js'
import { type AddressChoice, asUnverified, chooseAddress } from './advertised-address.js'
import { anonymousIntroduction } from './introduction.js'

/** The timeout of the probe that tests whether an address leads to this node. */
const probeTimeoutMs = 1000

type OwnAddressOptions = Pick<MemberContext, 'nodeId' | 'messenger' | 'router' | 'directory'>

export class OwnAddress {
  readonly #context: OwnAddressOptions
  #choice: AddressChoice

  /** `listed` is the node's address in the list of initial members, and `isNew` says that its directory was empty. */
  constructor(context: OwnAddressOptions, listed: Address | undefined, isNew: boolean) {
    this.#context = context
    const { nodeId, directory, messenger, router } = context
    const mapped = isNew || directory.pendingAdmission()?.kind === 'founding' ? undefined : router.node(nodeId)?.address
    this.#choice = chooseAddress({ listed, transport: messenger.address }, directory.advertisedAddress(), mapped)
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
  async probeListed(attempts = 2): Promise<void> {
    const { messenger, router } = this.#context
    const { listed } = this.#choice
    try {
      await messenger.request(listed, 'introduce', anonymousIntroduction(router.map), { timeoutMs: probeTimeoutMs })
    } catch (error) {
      if (error instanceof OwnAddressError) this.#choice = { ...this.#choice, address: listed }
      // The outcome is stored for good, so one lost message or a stall during the start must not decide it.
      else if (attempts > 1 && error instanceof QuorateError && error.code === 'TIMEOUT')
        await this.probeListed(attempts - 1)
    }
  }

  /** Stores the address and its sources in the data directory, if they have changed. */
  async persist(): Promise<void> {
    const { directory } = this.#context
    const { listed, transport, address } = this.#choice
    const last = directory.advertisedAddress()
    if (last?.listed === listed && last.transport === transport && last.address === address) return
    await directory.storeAdvertisedAddress({ listed, transport, address })
  }
}
