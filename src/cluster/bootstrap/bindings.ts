/**
 * The server side of the bootstrap protocol. `Bindings` durably binds each initial member's node id to its directory
 * id, and reports what this node knows about the cluster. bootstrap.ts describes the protocol and its invariants.
 */

import { Writer } from '../../base/codec.js'
import { RefusedError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { protocol } from '../../base/protocol.js'
import type { BootstrapRecord } from '../../engine/storage/metadata/identity.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'
import type { Address } from '../../transport/transport.js'
import {
  type Agreement,
  BindResponse,
  type BootstrapRequest,
  decodeBootstrapRequest,
  encodeAgreement,
  otherClusterCode,
  otherDirectoryCode,
  otherListCode,
} from './bootstrap-messages.js'

/** The binding of a member that is active with an unknown directory id. No directory has this id. */
const unknownDirectoryId = 0

export interface BindingsOptions {
  readonly nodeId: NodeId
  /**
   * While this node waits for other initial members: its list id, its directory id, and the first member's directory id
   * (see `BootstrapProtocol.firstDirectoryId`). Null once the node is active.
   */
  readonly waiting: () => {
    readonly listId: string
    readonly directoryId: number
    readonly firstDirectoryId: number
  } | null
  /** Whether a change of this node's bootstrap state is being made durable. */
  readonly isPersisting: () => boolean
  /** Whether this node is joining and is not in the map yet. */
  readonly isJoining: () => boolean
  readonly clusterId: () => string
  /** The protocol version of the cluster in which this node is active. */
  readonly protocolVersion: () => number
  /** The list by which this node took part in the bootstrap; null if it joined or was recovered. */
  readonly bootstrapRecord: () => BootstrapRecord | null
  /** The id of the list with which this data directory was initialized, if there was one. */
  readonly listId: () => string
  /**
   * A node's directory id according to the map: 0 for an initial member that has not been replaced, and undefined for a
   * node that is not in the map.
   */
  readonly directoryIdOf: (nodeId: NodeId) => number | undefined
  readonly binding: (nodeId: NodeId) => number | undefined
  readonly bind: (nodeId: NodeId, directoryId: number) => Promise<void>
  /** The current cluster map, encoded, for a node that has to join. */
  readonly map: () => Uint8Array
  /** The other nodes, with their last known addresses. The requester's is the one at which it has responded, if any. */
  readonly nodes: (requester: NodeId) => readonly ClusterNode[]
  /** Called when another initial member has sent a request from this address. */
  readonly onPeerSeen: (nodeId: NodeId, address: Address) => void
  /** Returns whether a request's list differs from this waiting node's only by a backup, which both will then use. */
  readonly shareBackup: (request: BootstrapRequest) => boolean
  /** Called when a node with a different list has sent a request. */
  readonly onListMismatch: (from: Address, detail: string) => void
}

export class Bindings {
  readonly #options: BindingsOptions
  #queue: Promise<unknown> = Promise.resolve()
  #lastMismatch = ''

  constructor(options: BindingsOptions) {
    this.#options = options
  }

  /** Runs one task at a time, so that two directory ids are never bound concurrently. */
  #serialize<Result>(task: () => Promise<Result>): Promise<Result> {
    const result = this.#queue.then(task)
    this.#queue = result.catch(() => {})
    return result
  }

  /**
   * Sends this waiting node's own `agree` request with `ask`, and binds the directory that responds. Resolves to the
   * response, or to null if another directory was bound meanwhile, because either of the two may be the lost one.
   */
  async bindResponder(nodeId: NodeId, ask: () => Promise<Agreement>): Promise<Agreement | null> {
    const { binding, bind } = this.#options
    const before = binding(nodeId)
    const agreement = await ask()
    return this.#serialize(async () => {
      const known = binding(nodeId)
      // An active member does not report its directory id. It never sends `found` again, so any binding is sufficient.
      const directoryId = agreement.kind === 'waiting' ? agreement.directoryId : (known ?? unknownDirectoryId)
      if (known === directoryId) return agreement
      if (known !== before) return null
      await bind(nodeId, directoryId)
      return agreement
    })
  }

  /** Handles `found`. */
  handleFound(from: Address, request: Uint8Array): Promise<Uint8Array> {
    return this.#serialize(() => this.#bind(from, request))
  }

  async #bind(from: Address, request: Uint8Array): Promise<Uint8Array> {
    const { waiting, isJoining, bootstrapRecord, directoryIdOf, binding, bind, map } = this.#options
    const decoded = this.#read(from, request)
    const { nodeId, directoryId } = decoded
    const known = binding(nodeId)
    if (waiting() !== null && known !== undefined && known !== directoryId)
      throw new RefusedError(otherDirectoryCode, `The new data directory of node ${nodeId} is not confirmed yet`)
    const isInitialMember = bootstrapRecord() !== null && directoryIdOf(nodeId) === 0
    const mayBind = waiting() !== null || (isInitialMember && known === undefined)
    if (mayBind && known !== directoryId) await bind(nodeId, directoryId)
    if (mayBind || isJoining() || (isInitialMember && known === directoryId)) return Uint8Array.of(BindResponse.bound)
    return new Writer(256).u8(BindResponse.known).bytes(map()).finish()
  }

  /** Handles `agree`. */
  handleAgree(from: Address, request: Uint8Array): Uint8Array {
    const { waiting, clusterId, protocolVersion, bootstrapRecord, nodes } = this.#options
    const { nodeId } = this.#read(from, request)
    const own = waiting()
    const known = { nodes: nodes(nodeId) }
    if (own !== null)
      return encodeAgreement({
        kind: 'waiting',
        ...known,
        directoryId: own.directoryId,
        firstDirectoryId: own.firstDirectoryId,
        protocolVersion: protocol.latest,
      })
    const none = { listId: '', map: new Uint8Array(0) }
    return encodeAgreement({
      kind: 'active',
      ...known,
      clusterId: clusterId(),
      bootstrapRecord: bootstrapRecord() ?? none,
      protocolVersion: protocolVersion(),
    })
  }

  /**
   * Decodes and checks a request. Throws RefusedError if it is meant for another node, or if it comes from an unknown
   * node with a different list. Throws UnavailableError while this node's state is being made durable.
   */
  #read(from: Address, request: Uint8Array): BootstrapRequest {
    const { nodeId, waiting, isPersisting, listId, directoryIdOf, onPeerSeen, onListMismatch } = this.#options
    const decoded = decodeBootstrapRequest(request)
    if (isPersisting()) throw new UnavailableError(`Node ${nodeId} is saving its bootstrap state: retry shortly`)
    if (decoded.to !== nodeId)
      throw new RefusedError(
        'WRONG_NODE',
        `The request reached the wrong node: this is node ${nodeId}, not ${decoded.to}`,
      )
    const own = waiting()
    const isKnown = own === null && directoryIdOf(decoded.nodeId) !== undefined
    if (isKnown || decoded.listId === (own?.listId ?? listId())) {
      if (own !== null) onPeerSeen(decoded.nodeId, from)
      return decoded
    }
    if (this.#options.shareBackup(decoded))
      throw new UnavailableError(`Nodes ${nodeId} and ${decoded.nodeId} are agreeing on a backup: retry shortly`)
    const detail = `Node ${decoded.nodeId} was started with a different bootstrap list or different options than ${nodeId}`
    if (detail !== this.#lastMismatch) onListMismatch(from, detail)
    this.#lastMismatch = detail
    throw new RefusedError(own === null ? otherClusterCode : otherListCode, detail)
  }
}
