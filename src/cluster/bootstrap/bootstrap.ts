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
 * - `agree` asks for the cluster id. The first member (by node id) decides it once all members have bound each other
 *   and know its directory id. The cluster id is derived from the list and that directory id, so two clusters
 *   bootstrapped from the same list differ. The others become active when they learn the decision, from the first
 *   member or from a peer that has it. The decision includes the protocol version at which the cluster begins.
 *
 * Invariants:
 * 1. An initial member's replicas become active only after every other initial member has bound its directory id, and
 *    it has bound theirs. Any active node that has heard from those replicas therefore lets no later directory
 *    impersonate them (hazards p5, D5.45). A member that was removed meanwhile is exempt, because a later directory
 *    will not ask that member either.
 * 2. The bindings of an active member never change. A member that is still waiting has relied on nobody, and binds the
 *    latest directory id. Only a response to its own request replaces a binding, because a `found` request may be a
 *    delayed one from a lost directory.
 * 3. A node whose directory is not that of an initial member (it joined, or was recovered) uses no bindings and lets
 *    nobody bootstrap. The exception is while it waits to enter the map: it then objects to nobody, because it may need
 *    those nodes to get in.
 * 4. A member learns the first member's directory id only from responses to its own sequential requests. It therefore
 *    never reverts to the id of a lost directory, and once it knows the new id it rejects a decision that the first
 *    member made with the lost one.
 * 5. Lists must match among waiting nodes. An active node answers every node of its cluster, whatever list that node
 *    has now, and refuses other nodes that have a different list, because they may mean another cluster.
 * 6. Only the first member computes the protocol version, and the others adopt it. Each might compute another one,
 *    because a waiting node can be restarted with another release.
 * 7. The response of a peer whose protocol version is too old counts as none, so no decision is made with that peer.
 * 8. A new cluster is decided only after every member's `checkNewCluster` has passed. A member runs it only when all
 *    others have turned out to be waiting too, so it never holds up a node that rejoins its cluster.
 */

import { createHash } from 'node:crypto'
import { Reader } from '../../base/codec.js'
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkPeerVersion, protocol } from '../../base/protocol.js'
import { backoff, jitter } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import { pause } from '../../base/waiting.js'
import type { BootstrapRecord } from '../../engine/storage/metadata/identity.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import { describeSeed } from '../discovery/seeds.js'
import type { Bindings } from './bindings.js'
import {
  type Agreement,
  BindResponse,
  decodeAgreement,
  encodeBootstrapRequest,
  otherClusterCode,
  otherDirectoryCode,
  otherListCode,
} from './bootstrap-messages.js'

const requestTimeoutMs = 500
/** How many candidate addresses are kept for one peer. */
const maxAddresses = 4
const maxPollIntervalMs = 100
/** The delay after a response with new information, because the next response may have more. */
const minPollIntervalMs = 5
const newClusterRetryMs = 2000
const noResponse = 'it does not respond'
/**
 * This many requests may time out while a refused connection waits to be dialled again, without replacing the reported
 * reason.
 */
const timeoutsBetweenDials = 3
const refusalReasons: Readonly<Record<string, string>> = {
  [otherListCode]: 'it was started with a different bootstrap list or different options',
  [otherClusterCode]:
    'it is already in a cluster that was bootstrapped with a different list or different options: use `seeds` instead of `bootstrap` to join it',
}

/** Derives the cluster id from the id of the bootstrap list and the directory id of the first member. */
export function deriveClusterId(listId: string, first: number): string {
  return createHash('sha256').update(`${listId} ${first}`).digest('hex').slice(0, 16)
}

/** An initial member that this node is waiting for during the bootstrap, with a readable reason. */
export interface AwaitedFounder {
  /** The node id of the initial member. */
  readonly id: NodeId
  /** The address at which this node tries to reach it. */
  readonly address: Address
  /** Why this node is still waiting for it. */
  readonly reason: string
}

export interface BootstrapProtocolOptions {
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly bindings: Bindings
  readonly listId: string
  readonly nodeId: NodeId
  readonly directoryId: number
  readonly backupId?: string | undefined
  /** All initial members, including this node, sorted by id. */
  readonly initialMembers: readonly ClusterNode[]
  /** The seeds that this node received instead of the list when it was restarted. */
  readonly seeds?: readonly Address[]
  readonly signal: AbortSignal
  /** Rejects for as long as this node objects to a new cluster. */
  readonly checkNewCluster?: ((signal: AbortSignal) => Promise<void>) | undefined
  /** Called when that objection is new or has changed. */
  readonly onObjection?: (error: unknown) => void
  /** Called when a peer refuses, because it has a different list or a different secret, or if it is too old. */
  readonly onRefused: (from: Address, error: QuorateError) => void
}

/**
 * How the bootstrap ends:
 *
 * - `bootstrapped`: the cluster was bootstrapped with this list.
 * - `other-list`: it was bootstrapped with another list, or a peer has added a backup to the list. This node must now
 *   use that list.
 * - `known`: this node must join, because the cluster knows an earlier directory of it or is the cluster of its seeds.
 *   The map is encoded.
 */
export type BootstrapOutcome =
  | { readonly kind: 'bootstrapped'; readonly clusterId: string; readonly protocolVersion: number }
  | { readonly kind: 'other-list'; readonly record: BootstrapRecord }
  | { readonly kind: 'known'; readonly map: Uint8Array }

/** What this node knows about another initial member. */
interface Peer {
  readonly id: NodeId
  /** The candidate addresses: the listed one, followed by those at which the peer was seen, oldest first. */
  readonly addresses: Address[]
  /** Selects the address for the next request. */
  nextAddress: number
  /** The address at which the peer last responded. */
  respondedAt: Address | null
  /** Whether the peer has bound this node's directory id. */
  hasBound: boolean
  /** The peer's last response. It is set only after this node has bound the peer. */
  agreement: Agreement | null
  problem: string | null
  /** The number of consecutive requests that timed out. */
  timeouts: number
}

/** One run of the protocol, for one bootstrap list. */
export class BootstrapProtocol {
  readonly #options: BootstrapProtocolOptions
  readonly #peers: readonly Peer[]
  readonly #isFirst: boolean
  readonly #done = sharedController()
  readonly #reachedAt = new Set<Address>()
  #outcome: BootstrapOutcome | null = null
  #firstDirectoryId: number
  #isChecked: boolean
  #objection: string | null = null

  constructor(options: BootstrapProtocolOptions) {
    const { initialMembers, nodeId, directoryId } = options
    this.#options = options
    this.#isFirst = initialMembers[0]!.id === nodeId
    this.#firstDirectoryId = this.#isFirst ? directoryId : 0
    this.#isChecked = options.checkNewCluster === undefined
    this.#peers = initialMembers
      .filter(({ id }) => id !== nodeId)
      .map(({ id, address }) => ({
        id,
        addresses: [address],
        nextAddress: 0,
        respondedAt: null,
        hasBound: false,
        agreement: null,
        problem: noResponse,
        timeouts: 0,
      }))
  }

  /**
   * The first member's directory id as reported to peers, or 0 until this node and all peers have bound each other, and
   * this node has no objection. The first member decides only after this report, so a member that fails after the
   * decision blocks no other.
   */
  get firstDirectoryId(): number {
    return this.#hasAllBindings && !this.#needsCheck ? this.#firstDirectoryId : 0
  }

  /** A cluster with an active member is not new (invariant 8). */
  get #needsCheck(): boolean {
    return !this.#isChecked && this.#peers.every(({ agreement }) => agreement?.kind !== 'active')
  }

  /** Whether this node and each of its peers have bound each other (invariant 1). */
  get #hasAllBindings(): boolean {
    return this.#peers.every(({ id, hasBound, agreement }) => (hasBound && agreement !== null) || this.#isRemoved(id))
  }

  /** Records an address at which this node or a peer has seen another initial member. */
  recordAddress(nodeId: NodeId, address: Address): void {
    const addresses = this.#peers.find(({ id }) => id === nodeId)?.addresses
    if (addresses === undefined || addresses.includes(address)) return
    addresses.push(address)
    if (addresses.length > maxAddresses) addresses.splice(1, 1)
  }

  /** The other initial members, each with the address at which it responded, or else at which it was last seen. */
  get nodes(): readonly ClusterNode[] {
    return this.#peers.map(({ id, addresses, respondedAt }) => ({ id, address: respondedAt ?? addresses.at(-1)! }))
  }

  /** The addresses at which the peers report to have reached this node. */
  get reachedAt(): ReadonlySet<Address> {
    return this.#reachedAt
  }

  /** The members that hold up the bootstrap, as far as this node knows. */
  get awaited(): AwaitedFounder[] {
    if (this.#outcome !== null) return []
    const { initialMembers, nodeId } = this.#options
    if (this.#objection !== null)
      return [{ id: nodeId, address: initialMembers.find(({ id }) => id === nodeId)!.address, reason: this.#objection }]
    const withProblem = this.#peers.filter(({ problem }) => problem !== null)
    const list =
      withProblem.length > 0 ? withProblem : this.#peers.filter(({ agreement }) => agreement?.kind !== 'active')
    return list.map(({ id, addresses, problem }) => ({
      id,
      address: addresses[0]!,
      reason: problem ?? 'it is waiting for other initial members',
    }))
  }

  /** Polls the peers and seeds until the outcome is known. Rejects with the signal's reason. */
  async run(): Promise<BootstrapOutcome> {
    const { signal, seeds = [] } = this.#options
    signal.throwIfAborted()
    const stop = () => this.#done.abort()
    signal.addEventListener('abort', stop, { once: true })
    try {
      this.#decide()
      const polls = [...this.#peers.map((peer) => this.#poll(peer)), ...seeds.map((seed) => this.#pollSeed(seed))]
      await Promise.all(this.#isChecked ? polls : [...polls, this.#pollCheck()])
      signal.throwIfAborted()
      return this.#outcome!
    } finally {
      signal.removeEventListener('abort', stop)
      stop()
    }
  }

  /** Ends this run, so that the node continues with another list. */
  switchList(record: BootstrapRecord): void {
    this.#end({ kind: 'other-list', record })
  }

  #end(outcome: BootstrapOutcome): void {
    this.#outcome ??= outcome
    this.#done.abort()
  }

  /** Polls one peer, one request at a time, until the bootstrap has ended. */
  async #poll(peer: Peer): Promise<void> {
    const { runtime } = this.#options
    let idlePolls = 0
    while (!this.#done.signal.aborted) {
      const address = peer.addresses[peer.nextAddress % peer.addresses.length]!
      try {
        idlePolls = (await this.#pollOnce(peer, address)) ? 0 : idlePolls + 1
      } catch (error) {
        idlePolls = Number.POSITIVE_INFINITY
        peer.nextAddress++
        if (this.#done.signal.aborted) return
        if (!(error instanceof QuorateError) || error instanceof CorruptionError) {
          this.#done.abort()
          throw error
        }
        this.#recordFailure(peer, address, error)
      }
      const pauseMs = backoff(idlePolls, minPollIntervalMs, maxPollIntervalMs)
      if (!this.#done.signal.aborted) await pause(runtime, jitter(runtime, pauseMs, 0.5, 1.5))
    }
  }

  /**
   * Polls a seed, and joins its cluster if that does not know this node. A cluster that does know it may depend on it
   * as an initial member.
   */
  async #pollSeed(seed: Address): Promise<void> {
    const { messenger, runtime, nodeId } = this.#options
    const { signal } = this.#done
    while (!signal.aborted) {
      const map = await describeSeed(messenger, seed, signal).catch(() => null)
      if (map !== null && decodeClusterMap(map).nodes.every(({ id }) => id !== nodeId))
        this.#end({ kind: 'known', map: Buffer.from(map) })
      if (!signal.aborted) await pause(runtime, maxPollIntervalMs)
    }
  }

  /** Repeats `checkNewCluster` until it passes, so that an operator can lift the objection while the node runs. */
  async #pollCheck(): Promise<void> {
    const { runtime, checkNewCluster, onObjection } = this.#options
    const { signal } = this.#done
    while (!signal.aborted) {
      if (this.#hasAllBindings && this.#needsCheck) {
        try {
          await checkNewCluster!(signal)
          this.#isChecked = true
          this.#objection = null
          return this.#decide()
        } catch (error) {
          if (signal.aborted) return
          if (this.#objection !== messageOf(error)) onObjection?.(error)
          this.#objection = messageOf(error)
        }
      }
      await pause(runtime, this.#objection === null ? maxPollIntervalMs : newClusterRetryMs, signal).catch(() => {})
    }
  }

  /** Sends one round of requests, and resolves to whether the response had new information. */
  async #pollOnce(peer: Peer, address: Address): Promise<boolean> {
    const { messenger, bindings, listId, nodeId, directoryId, backupId } = this.#options
    const request = encodeBootstrapRequest({ to: peer.id, listId, nodeId, directoryId, backupId })
    const options = { timeoutMs: requestTimeoutMs, signal: this.#done.signal }
    const send = (method: 'found' | 'agree') => messenger.request(address, method, request, options)
    const response = peer.hasBound ? null : await send('found').catch(ignoreOtherDirectory)
    if (response !== null) {
      const reply = new Reader(response)
      if (reply.u8() !== BindResponse.bound) this.#end({ kind: 'known', map: Buffer.from(reply.bytes()) })
      if (this.#done.signal.aborted) return false
      peer.hasBound = true
      peer.respondedAt = address
    }
    const agreement = await bindings.bindResponder(peer.id, async () => {
      const decoded = decodeAgreement(await send('agree'))
      checkPeerVersion(`node ${peer.id}`, decoded.protocolVersion)
      return decoded
    })
    // A response can arrive after the bootstrap has ended.
    if (agreement === null || this.#done.signal.aborted) return false
    peer.respondedAt = address
    for (const { id, address: peerAddress } of agreement.nodes) {
      if (id === nodeId) this.#reachedAt.add(peerAddress)
      else this.recordAddress(id, peerAddress)
    }
    const hasChanged = describe(agreement) !== describe(peer.agreement)
    peer.agreement = agreement
    peer.problem = null
    if (agreement.kind === 'waiting' && peer.id === this.#options.initialMembers[0]!.id)
      this.#firstDirectoryId = agreement.directoryId
    this.#decide()
    return hasChanged
  }

  #recordFailure(peer: Peer, address: Address, error: QuorateError): void {
    const { code, message } = error
    peer.timeouts = code === 'TIMEOUT' ? peer.timeouts + 1 : 0
    if (code === 'TIMEOUT') {
      if (peer.problem === null || peer.timeouts > timeoutsBetweenDials) peer.problem = noResponse
      return
    }
    const refusal = code === 'UNAUTHENTICATED' || code === 'WRONG_PROTOCOL' ? message : refusalReasons[code]
    const problem = refusal ?? `${noResponse}: ${message}`
    if (refusal !== undefined && peer.problem !== problem) this.#options.onRefused(address, error)
    peer.problem = problem
  }

  /** Ends the bootstrap if the responses so far determine its outcome. */
  #decide(): void {
    const { listId, directoryId } = this.#options
    for (const { agreement } of this.#peers) {
      if (
        agreement?.kind === 'active' &&
        agreement.bootstrapRecord.listId !== '' &&
        agreement.bootstrapRecord.listId !== listId
      )
        return this.#end({ kind: 'other-list', record: agreement.bootstrapRecord })
    }
    if (!this.#hasAllBindings || this.#needsCheck) return
    const clusterId = this.#isFirst ? this.#ownDecision(listId, directoryId) : this.#learnedDecision(listId)
    if (clusterId === null) return
    const protocolVersion = this.#decidedVersion(clusterId) ?? this.#commonVersion()
    this.#end({ kind: 'bootstrapped', clusterId, protocolVersion })
  }

  /** The protocol version that the active members of a cluster report; null if there is none yet (invariant 6). */
  #decidedVersion(clusterId: string): number | null {
    const versions = this.#peers.flatMap(({ agreement }) =>
      agreement?.kind === 'active' && agreement.clusterId === clusterId ? [agreement.protocolVersion] : [],
    )
    return versions.length === 0 ? null : Math.max(...versions)
  }

  /** The highest protocol version that all initial members support. All peers have responded, and are waiting. */
  #commonVersion(): number {
    return Math.min(protocol.latest, ...this.#peers.map(({ agreement }) => agreement!.protocolVersion))
  }

  /** Whether an active peer reports a cluster that does not contain this initial member. */
  #isRemoved(nodeId: NodeId): boolean {
    return this.#peers.some(
      ({ agreement }) => agreement?.kind === 'active' && agreement.nodes.every(({ id }) => id !== nodeId),
    )
  }

  /**
   * The first member's decision on the cluster id. If a peer is active already, its cluster id wins, because
   * 0.1.0-preview derived the id from the list alone.
   */
  #ownDecision(listId: string, directoryId: number): string | null {
    let clusterId = deriveClusterId(listId, directoryId)
    for (const { agreement } of this.#peers) {
      if (agreement === null || (agreement.kind === 'waiting' && agreement.firstDirectoryId !== directoryId))
        return null
      if (agreement.kind === 'active') clusterId = agreement.clusterId
    }
    return clusterId
  }

  #learnedDecision(listId: string): string | null {
    const { initialMembers } = this.#options
    for (const { id, agreement } of this.#peers) {
      if (agreement?.kind !== 'active') continue
      const { clusterId } = agreement
      const first = initialMembers[0]!.id
      const isFirstsDecision =
        id === first || clusterId === listId || clusterId === deriveClusterId(listId, this.#firstDirectoryId)
      if (isFirstsDecision || this.#isRemoved(first)) return clusterId
    }
    return null
  }
}

/**
 * Lets a poll continue with `agree` after `found` was refused with `OTHER_DIRECTORY`. Otherwise two members that have
 * each bound a lost directory of the other would refuse each other forever.
 */
function ignoreOtherDirectory(error: unknown): null {
  if (error instanceof QuorateError && error.code === otherDirectoryCode) return null
  throw error
}

function describe(agreement: Agreement | null): string {
  return agreement?.kind === 'waiting'
    ? `${agreement.directoryId} ${agreement.firstDirectoryId}`
    : (agreement?.clusterId ?? '')
}
