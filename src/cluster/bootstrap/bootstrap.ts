/**
 * The bootstrap protocol: how the nodes of a bootstrap list form one cluster and agree on its id, and how a node that
 * lost its data directory is distinguished from one that never had any. This file is the client side, and bindings.ts
 * is the server side. A node is called active once it has finished the bootstrap and takes part in the cluster.
 *
 * An initial member with an empty directory generates a random directory id, makes it durable, and sends two requests
 * to every other initial member:
 *
 * - `found` asks the peer to bind the directory id to the sender's node id, durably. An active peer that has bound a
 *   different directory id says so. The sender then had an earlier directory, with which it may have voted and
 *   acknowledged writes. It no longer counts as an initial member, and joins as a new node with new replicas.
 * - `agree` asks for the cluster id. The first member (by node id) decides it once all others have bound its directory
 *   id and know it. The cluster id is derived from the list and that directory id, so two clusters bootstrapped from
 *   the same list differ. The others become active when they learn the decision, from the first member or from a peer
 *   that has it.
 *
 * Invariants:
 * 1. An initial member's replicas become active only after every other initial member has bound its directory id. Any
 *    active node that has heard from those replicas therefore knows the directory id, and lets no later directory
 *    impersonate it (hazards p5, D5.45). A member that was removed meanwhile need not bind it, because a later
 *    directory will not ask that member either.
 * 2. The bindings of an active member never change. A member that is still waiting has relied on nobody, and binds the
 *    latest directory id.
 * 3. A node whose directory is not that of an initial member (it joined, or was recovered) has no bindings and lets
 *    nobody bootstrap. The exception is while it waits to enter the map: it then objects to nobody, because it may need
 *    those nodes to get in.
 * 4. A member learns the first member's directory id only from responses to its own sequential requests. It therefore
 *    never reverts to the id of a lost directory, and once it knows the new id it rejects a decision that the first
 *    member made with the lost one.
 * 5. Lists must match among waiting nodes. An active node answers every node of its cluster, whatever list that node
 *    has now, and refuses other nodes that have a different list, because they may mean another cluster.
 */

import { createHash } from 'node:crypto'
import { Reader } from '../../base/codec.js'
import { CorruptionError, QuorateError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { pause } from '../../base/pacer.js'
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { FoundationRecord } from '../../engine/storage/directory/bootstrap-records.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import {
  type Agreement,
  decodeAgreement,
  encodeBootstrapRequest,
  FoundAnswer,
  otherClusterCode,
  otherListCode,
} from './bootstrap-messages.js'
import { askSeed } from './seeds.js'

export { Bindings } from './bindings.js' // TEMP

const askTimeoutMs = 500
/** How many candidate addresses are kept for one peer. */
const maxPlaces = 4
const askAgainAfterMs = 100
/** The delay after a response with new information, because the next response may have more. */
const askOnAfterMs = 5
const silence = 'it does not respond'
/**
 * This many requests may time out while a refused connection waits to be dialled again, without replacing the reported
 * reason.
 */
const silencesBetweenDials = 3
const troubles: Readonly<Record<string, string>> = {
  [otherListCode]: 'it was started with a different bootstrap list or different options',
  [otherClusterCode]:
    'it is already in a cluster that was bootstrapped with a different list or different options: use `seeds` instead of `bootstrap` to join it',
}

/** Derives the cluster id from the id of the bootstrap list and the directory id of the first member. */
export function foundedId(listId: string, first: number): string {
  return createHash('sha256').update(`${listId} ${first}`).digest('hex').slice(0, 16)
}

/** An initial member that this node is waiting for during the bootstrap, with a readable reason. */
export interface AwaitedFounder {
  readonly id: NodeId
  readonly address: Address
  readonly reason: string
}

export interface FoundingOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly listId: string
  readonly nodeId: NodeId
  readonly incarnation: number
  /** All initial members, including this node, sorted by id. */
  readonly founders: readonly ClusterNode[]
  /** The seeds that this node received instead of the list when it was restarted. */
  readonly seeds?: readonly Address[]
  readonly signal: AbortSignal
  /** Called when a peer refuses, because it has a different list or a different secret. */
  readonly onRefused: (from: Address, error: QuorateError) => void
}

/**
 * How the bootstrap ends:
 *
 * - `founded`: the cluster was bootstrapped with this list.
 * - `other-list`: it was bootstrapped with another list, which this node must now use.
 * - `known`: this node must join, because the cluster knows an earlier directory of it or is the cluster of its seeds.
 *   The map is encoded.
 */
export type FoundingOutcome =
  | { readonly kind: 'founded'; readonly clusterId: string }
  | { readonly kind: 'other-list'; readonly foundation: FoundationRecord }
  | { readonly kind: 'known'; readonly map: Uint8Array }

/** What this node knows about another initial member. */
interface Other {
  readonly id: NodeId
  /** The candidate addresses: the listed one, followed by those at which the peer was seen, oldest first. */
  readonly places: Address[]
  /** Selects the address for the next request. */
  turn: number
  /** The address at which the peer last responded. */
  answeredAt: Address | null
  hasBound: boolean
  agreement: Agreement | null
  trouble: string | null
  /** The number of consecutive requests that timed out. */
  silences: number
}

/** One run of the protocol, for one bootstrap list. */
export class Founding {
  readonly #options: FoundingOptions
  readonly #others: readonly Other[]
  readonly #isFirst: boolean
  readonly #done = sharedController()
  readonly #reachedAt = new Set<Address>()
  #outcome: FoundingOutcome | null = null
  #first: number

  constructor(options: FoundingOptions) {
    const { founders, nodeId, incarnation } = options
    this.#options = options
    this.#isFirst = founders[0]!.id === nodeId
    this.#first = this.#isFirst ? incarnation : 0
    this.#others = founders
      .filter(({ id }) => id !== nodeId)
      .map(({ id, address }) => ({
        id,
        places: [address],
        turn: 0,
        answeredAt: null,
        hasBound: false,
        agreement: null,
        trouble: silence,
        silences: 0,
      }))
  }

  /** The first member's directory id, or 0 while it is not known. */
  get first(): number {
    return this.#first
  }

  /** Records an address at which this node or a peer has seen another initial member. */
  heard(nodeId: NodeId, address: Address): void {
    const places = this.#others.find(({ id }) => id === nodeId)?.places
    if (places === undefined || places.includes(address)) return
    places.push(address)
    if (places.length > maxPlaces) places.splice(1, 1)
  }

  /** The other initial members, each with the address at which it responded, or else at which it was last seen. */
  get nodes(): readonly ClusterNode[] {
    return this.#others.map(({ id, places, answeredAt }) => ({ id, address: answeredAt ?? places.at(-1)! }))
  }

  /** The addresses at which the peers report to have reached this node. */
  get reachedAt(): ReadonlySet<Address> {
    return this.#reachedAt
  }

  /** The peers that hold up the bootstrap, as far as this node knows. */
  get awaited(): AwaitedFounder[] {
    if (this.#outcome !== null) return []
    const troubled = this.#others.filter(({ trouble }) => trouble !== null)
    const list =
      troubled.length > 0 ? troubled : this.#others.filter(({ agreement }) => agreement?.kind !== 'takes-part')
    return list.map(({ id, places, trouble }) => ({
      id,
      address: places[0]!,
      reason: trouble ?? 'it is waiting for other initial members',
    }))
  }

  /** Polls the peers and seeds until the outcome is known. Rejects with the signal's reason. */
  async run(): Promise<FoundingOutcome> {
    const { signal, seeds = [] } = this.#options
    signal.throwIfAborted()
    const stop = () => this.#done.abort()
    signal.addEventListener('abort', stop, { once: true })
    try {
      this.#decide()
      await Promise.all([...this.#others.map((other) => this.#ask(other)), ...seeds.map((seed) => this.#askSeed(seed))])
      signal.throwIfAborted()
      return this.#outcome!
    } finally {
      signal.removeEventListener('abort', stop)
      stop()
    }
  }

  #end(outcome: FoundingOutcome): void {
    this.#outcome ??= outcome
    this.#done.abort()
  }

  /** Polls one peer, one request at a time, until the bootstrap has ended. */
  async #ask(other: Other): Promise<void> {
    const { runtime } = this.#options
    let pauseMs = askOnAfterMs
    while (!this.#done.signal.aborted) {
      const address = other.places[other.turn % other.places.length]!
      try {
        pauseMs = (await this.#askOnce(other, address)) ? askOnAfterMs : Math.min(2 * pauseMs, askAgainAfterMs)
      } catch (error) {
        pauseMs = askAgainAfterMs
        other.turn++
        if (this.#done.signal.aborted) return
        if (!(error instanceof QuorateError) || error instanceof CorruptionError) {
          this.#done.abort()
          throw error
        }
        this.#note(other, address, error)
      }
      if (!this.#done.signal.aborted) await pause(runtime, pauseMs * (0.5 + runtime.random()))
    }
  }

  /**
   * Polls a seed, and joins its cluster if that does not know this node. A cluster that does know it may depend on it
   * as an initial member.
   */
  async #askSeed(seed: Address): Promise<void> {
    const { messenger, runtime, nodeId } = this.#options
    const { signal } = this.#done
    while (!signal.aborted) {
      const map = await askSeed(messenger, seed, signal).catch(() => null)
      if (map !== null && decodeClusterMap(map).nodes.every(({ id }) => id !== nodeId))
        this.#end({ kind: 'known', map: Buffer.from(map) })
      if (!signal.aborted) await pause(runtime, askAgainAfterMs)
    }
  }

  /** Sends one round of requests, and resolves to whether the response had new information. */
  async #askOnce(other: Other, address: Address): Promise<boolean> {
    const { messenger, listId, nodeId, incarnation } = this.#options
    const question = encodeBootstrapRequest({ to: other.id, listId, nodeId, incarnation })
    const options = { timeoutMs: askTimeoutMs, signal: this.#done.signal }
    if (!other.hasBound) {
      const reply = new Reader(await messenger.request(address, 'found', question, options))
      if (reply.u8() !== FoundAnswer.bound) this.#end({ kind: 'known', map: Buffer.from(reply.bytes()) })
      if (this.#done.signal.aborted) return false
      other.hasBound = true
      other.answeredAt = address
    }
    const agreement = decodeAgreement(await messenger.request(address, 'agree', question, options))
    // A response can arrive after the bootstrap has ended.
    if (this.#done.signal.aborted) return false
    other.answeredAt = address
    for (const { id, address: place } of agreement.nodes) {
      if (id === nodeId) this.#reachedAt.add(place)
      else this.heard(id, place)
    }
    const isNews = describe(agreement) !== describe(other.agreement)
    other.agreement = agreement
    other.trouble = null
    if (agreement.kind === 'waiting' && other.id === this.#options.founders[0]!.id) this.#first = agreement.incarnation
    this.#decide()
    return isNews
  }

  #note(other: Other, address: Address, error: QuorateError): void {
    const { code, message } = error
    other.silences = code === 'TIMEOUT' ? other.silences + 1 : 0
    if (code === 'TIMEOUT') {
      if (other.trouble === null || other.silences > silencesBetweenDials) other.trouble = silence
      return
    }
    const isShutOut = code === 'UNAUTHENTICATED'
    const trouble = troubles[code] ?? (isShutOut ? message : `${silence}: ${message}`)
    if ((code in troubles || isShutOut) && other.trouble !== trouble) this.#options.onRefused(address, error)
    other.trouble = trouble
  }

  /** Ends the bootstrap if the responses so far determine its outcome. */
  #decide(): void {
    const { listId, incarnation } = this.#options
    for (const { agreement } of this.#others) {
      if (
        agreement?.kind === 'takes-part' &&
        agreement.foundation.listId !== '' &&
        agreement.foundation.listId !== listId
      )
        return this.#end({ kind: 'other-list', foundation: agreement.foundation })
    }
    if (!this.#others.every(({ id, hasBound }) => hasBound || this.#isRemoved(id))) return
    const clusterId = this.#isFirst ? this.#ownWord(listId, incarnation) : this.#othersWord(listId)
    if (clusterId !== null) this.#end({ kind: 'founded', clusterId })
  }

  /** Whether an active peer reports a cluster that does not contain this initial member. */
  #isRemoved(founder: NodeId): boolean {
    return this.#others.some(
      ({ agreement }) => agreement?.kind === 'takes-part' && agreement.nodes.every(({ id }) => id !== founder),
    )
  }

  /**
   * The first member's decision on the cluster id. If a peer is active already, its cluster id wins, because an earlier
   * release derived the id from the list alone.
   */
  #ownWord(listId: string, incarnation: number): string | null {
    let clusterId = foundedId(listId, incarnation)
    for (const { agreement } of this.#others) {
      if (agreement === null || (agreement.kind === 'waiting' && agreement.first !== incarnation)) return null
      if (agreement.kind === 'takes-part') clusterId = agreement.clusterId
    }
    return clusterId
  }

  #othersWord(listId: string): string | null {
    const { founders } = this.#options
    for (const { id, agreement } of this.#others) {
      if (agreement?.kind !== 'takes-part') continue
      const { clusterId } = agreement
      const first = founders[0]!.id
      const isItsWord = id === first || clusterId === listId || clusterId === foundedId(listId, this.#first)
      if (isItsWord || this.#isRemoved(first)) return clusterId
    }
    return null
  }
}

function describe(agreement: Agreement | null): string {
  return agreement?.kind === 'waiting' ? `${agreement.incarnation} ${agreement.first}` : (agreement?.clusterId ?? '')
}
