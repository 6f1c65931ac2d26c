/**
 * NodeAddresses resolves node ids to addresses. It uses the cluster map, and for a node that is no longer in the map,
 * the address from which that node's last message came.
 *
 * A node that was removed from the map stays a member of its groups until their configurations drop it, and the groups
 * may need it until then.
 */
import type { NodeId } from '../base/node-id.js'
import type { Address } from '../transport/transport.js'

const maxDeparted = 64

export class NodeAddresses {
  readonly #addressInMap: (node: NodeId) => Address | undefined
  /** The last known addresses of nodes that are no longer in the map. */
  readonly #departed = new Map<NodeId, Address>()

  constructor(addressInMap: (node: NodeId) => Address | undefined) {
    this.#addressInMap = addressInMap
  }

  addressOf(node: NodeId): Address | undefined {
    return this.#addressInMap(node) ?? this.#departed.get(node)
  }

  /** Records that a message from a node arrived from this address. */
  recordContact(node: NodeId, address: Address): void {
    if (this.#addressInMap(node) !== undefined) return
    if (this.#departed.size >= maxDeparted && !this.#departed.has(node)) this.#departed.clear()
    this.#departed.set(node, address)
  }
}
