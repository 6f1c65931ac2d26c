/**
 * Injects silent link faults: frames vanish in one direction or in both, and no transport reports anything.
 *
 * Invariant: a fault's random choices depend only on its `amount`, so shrinking a plan does not change them.
 */
import { Reader } from '../../src/base/codec.js'
import { readRequestHead } from '../../src/protocol/messages/kv-protocol.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { Channel, Messenger } from '../../src/transport/rpc/messenger.js'
import type { SimulatedNetwork } from './network.js'
import type { LinkFaultKind, PlannedFault } from './planned-events.js'
import type { Seams } from './seams.js'
import type { SimulatedNode } from './simulated-node.js'

export interface LinkFaultTargets {
  readonly network: SimulatedNetwork
  readonly seams: Seams
  /** The nodes that can hold data, with spare nodes last. */
  readonly members: readonly SimulatedNode[]
  /** All nodes, including client nodes. */
  readonly nodes: readonly SimulatedNode[]
  count(fault: string): void
  trace(node: string, event: string, detail?: string): void
}

type Schedule = (delayUs: number, task: () => void) => void

export class LinkFaults {
  readonly #targets: LinkFaultTargets
  readonly #after: Schedule
  /** The address of the relay that each node has last sent a request through. */
  readonly #relays = new Map<string | undefined, string>()

  constructor(targets: LinkFaultTargets, after: Schedule) {
    this.#targets = targets
    this.#after = after
    const relays = this.#relays
    targets.seams.replace(Messenger, 'send', (send) => {
      return function (to, channel, body) {
        if (relayedTarget(channel, body) !== null) {
          relays.set(targets.network.world.current?.name, to)
          targets.count('request-relayed')
        }
        return send.call(this, to, channel, body)
      }
    })
  }

  inflict(kind: LinkFaultKind, target: SimulatedNode, { durationUs, amount, peer }: PlannedFault): void {
    const { nodes, members, network, count, trace } = this.#targets
    const others = nodes.filter((node) => node !== target)
    if (others.length === 0) return
    const random = new SeededRandom(amount, 'link fault')
    const direction = (['both', 'outgoing', 'incoming'] as const)[amount % 3]
    const silence = (node: SimulatedNode, peers: readonly SimulatedNode[], forUs = durationUs): void => {
      trace(node.name, 'silenced', `${direction}, with ${peers.map(({ name }) => name)}`)
      for (const { address } of peers.filter((each) => each !== node)) {
        if (direction !== 'incoming') this.#after(forUs, network.silence(node.address, address))
        if (direction !== 'outgoing') this.#after(forUs, network.silence(address, node.address))
      }
    }
    const other = peer === undefined ? random.pick(others) : nodes[peer]!
    switch (kind) {
      case 'silent-machine':
        return silence(target, nodes)
      case 'silent-link':
        return silence(target, [other])
      case 'silent-client':
        return silence(nodes.at(-1)!, nodes)
      case 'single-contact': {
        const contact = random.pick(members.filter((member) => member !== other))
        return silence(
          other,
          nodes.filter((node) => node !== contact),
        )
      }
      case 'silent-relay':
        silence(target, [other])
        return this.#after(Math.floor(durationUs / 3), () => {
          const relay = members.find(({ address }) => address === this.#relays.get(other.name))
          if (relay === undefined) return
          count('relay-silenced')
          silence(relay, random.pick([[other], [target], nodes]), Math.floor((2 * durationUs) / 3))
        })
      case 'flapping': {
        const peers = random.pick([[other], nodes])
        const periodUs = Math.ceil(durationUs / random.integer(2, 10))
        for (let atUs = 0; atUs < durationUs; atUs += periodUs)
          this.#after(atUs, () => silence(target, peers, random.integer(1, periodUs)))
        return
      }
      default:
        kind satisfies never
    }
  }
}

/** Returns the final target of a relayed request, or null for any other message, including a probe. */
export function relayedTarget(channel: Channel, body: Uint8Array): string | null {
  if (channel !== Channel.kvRelay) return null
  const reader = new Reader(body)
  const target = reader.text()
  readRequestHead(reader, target)
  return reader.remaining > 0 ? target : null
}
