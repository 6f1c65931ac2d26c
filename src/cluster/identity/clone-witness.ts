/**
 * CloneWitness answers a starting member that asks whether another process already runs with its identity
 * (clone-guard.ts). It probes the addresses at which this node knows that member, which the member itself may neither
 * know nor reach.
 *
 * Invariant: `running` rests on a response to a probe that was sent after the request had arrived. The two processes
 * therefore overlap in time, and a restart is never taken for a clone.
 */
import { Reader, Writer } from '../../base/codec.js'
import { RefusedError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { askNode } from '../../transport/rpc/node-context.js'
import { OwnAddressError } from '../../transport/rpc/requests.js'
import type { Address } from '../../transport/transport.js'
import type { MemberContext } from '../member-context.js'

export const findOriginalMethod = 'find-original'
const identifyMethod = 'identify'

/** What a witness has found. The values are part of the wire format, and a higher one outweighs a lower one. */
export const Finding = {
  /** The member is certainly not at its known addresses. */
  absent: 0,
  /** The member's known addresses lead to the process that asks. */
  requester: 1,
  /** An address does not respond, so a paused process may be there. */
  silent: 2,
  /** Another process runs with the member's identity. */
  running: 3,
} as const

export interface Sighting {
  readonly finding: number
  readonly address: Address
}

/** One process of a member. */
export interface ProcessIdentity {
  readonly nodeId: NodeId
  readonly directoryId: number
  /** The random session of its messenger. */
  readonly session: number
}

const maxAddresses = 1024

type CloneWitnessOptions = Pick<MemberContext, 'runtime' | 'messenger' | 'router' | 'engine' | 'timers'>

export class CloneWitness {
  readonly #context: CloneWitnessOptions
  /** The addresses at which the last dial found no listener. */
  readonly #down = new Set<Address>()
  /** By address: since when the transport has had a connection. */
  readonly #connectedMs = new Map<Address, number>()
  /** For members of the map: the last new address that was let through. Two copies may start at the same moment. */
  readonly #newAddresses = new Map<NodeId, Address>()

  constructor(context: CloneWitnessOptions, self: () => ProcessIdentity, onRequest: (from: Address) => void) {
    this.#context = context
    const { engine, messenger, router, runtime } = context
    messenger.onPeerState((address, state, _nodeId, _reason, isDown) => {
      for (const known of [this.#down, this.#connectedMs]) if (known.size >= maxAddresses) known.clear()
      if (state === 'lost') this.#connectedMs.delete(address)
      else this.#connectedMs.getOrInsert(address, runtime.nowMs())
      if (isDown) this.#down.add(address)
      else this.#down.delete(address)
    })
    router.onUpdate(() => {
      for (const id of this.#newAddresses.keys()) if (router.node(id) === undefined) this.#newAddresses.delete(id)
    })
    messenger.handle(identifyMethod, () => encodeProcess(self()))
    messenger.handle(findOriginalMethod, async (from, request) => {
      onRequest(from.address)
      if (router.node(from.nodeId) !== undefined) engine.copyGuard.searchingPeers.add(from.nodeId)
      const { finding, address } = await this.findOriginal(decodeProcess(request), from.address)
      return new Writer(64).u8(finding).text(address).finish()
    })
  }

  get probeTimeoutMs(): number {
    return Math.max(500, this.#context.timers.electionTimeoutMs / 2)
  }

  /** Whether the failure of a request proves that no other node of this cluster is at its address. */
  isVacant(address: Address, error: unknown): boolean {
    if (error instanceof RefusedError) return error.code === 'WRONG_CLUSTER'
    return error instanceof OwnAddressError || this.#down.has(address)
  }

  /** Whether the connection to an address has lasted since this time. */
  isConnectedSince(address: Address, timeMs: number): boolean {
    return (this.#connectedMs.get(address) ?? Number.POSITIVE_INFINITY) <= timeMs
  }

  async findOriginal(requester: ProcessIdentity, from: Address): Promise<Sighting> {
    const { router } = this.#context
    const { nodeId, directoryId } = requester
    const listed = router.node(nodeId)
    if (listed?.directoryId !== directoryId) return { finding: Finding.absent, address: '' }
    const sight = async (address: Address): Promise<Sighting> => ({
      address,
      // The response goes to `from`, so it reaches the requester only if that address leads there.
      finding: address === from ? Finding.requester : await this.#probe(requester, address),
    })
    const addresses = new Set([listed.address, router.addressOf(nodeId) ?? listed.address])
    const known = (await Promise.all([...addresses].map(sight))).sort((one, other) => other.finding - one.finding)[0]!
    if (known.finding === Finding.requester || known.finding === Finding.running) return known
    const earlier = this.#newAddresses.get(nodeId)
    const rival = earlier === undefined || addresses.has(earlier) ? undefined : await sight(earlier)
    if (rival?.finding === Finding.running || rival?.finding === Finding.silent) return rival
    this.#newAddresses.set(nodeId, from)
    return known
  }

  async #probe({ nodeId, directoryId, session }: ProcessIdentity, address: Address): Promise<number> {
    const target = { id: nodeId, address }
    const timeoutMs = this.probeTimeoutMs
    const outcome = await askNode(this.#context, target, { method: identifyMethod, timeoutMs, decode: decodeProcess })
    if (outcome.failure === undefined) {
      const found = outcome.response
      if (found.nodeId !== nodeId || found.directoryId !== directoryId) return Finding.absent
      return found.session === session ? Finding.requester : Finding.running
    }
    return this.isVacant(address, outcome.error) ? Finding.absent : Finding.silent
  }
}

export function encodeProcess({ nodeId, directoryId, session }: ProcessIdentity): Uint8Array {
  return new Writer(80).text(nodeId).u32(directoryId).u32(session).finish()
}

function decodeProcess(bytes: Uint8Array): ProcessIdentity {
  const reader = new Reader(bytes)
  return { nodeId: reader.text(), directoryId: reader.u32(), session: reader.u32() }
}

export function decodeSighting(bytes: Uint8Array): Sighting {
  const reader = new Reader(bytes)
  return { finding: reader.u8(), address: reader.text() }
}
