/** TODO */

import { Writer } from '../../base/codec.js'
import { RefusedError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { FoundationRecord } from '../../engine/storage/directory/bootstrap-records.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'
import type { Address } from '../../transport/transport.js'
import {
  type BootstrapRequest,
  decodeBootstrapRequest,
  encodeAgreement,
  FoundAnswer,
  otherClusterCode,
  otherListCode,
} from './bootstrap-messages.js'

export interface BindingsOptions {
  readonly nodeId: NodeId
  /**
   * While this node waits for other founders: by which list, with which number, and what it knows of the first
   * founder's. Null once it takes part.
   */
  readonly waiting: () => { readonly listId: string; readonly incarnation: number; readonly first: number } | null
  /** It is about to take part, and that is not durable yet. */
  readonly isDeciding: () => boolean
  /** It has joined, and is not in the map yet. */
  readonly isJoining: () => boolean
  readonly clusterId: () => string
  /** The list by which this folder's node took part as a founder; null when it joined, or was recovered. */
  readonly foundation: () => FoundationRecord | null
  /** The list that this folder was made by, if any. */
  readonly listId: () => string
  /** A node's incarnation by the map: 0 for a founder that has not been replaced; undefined when it is not there. */
  readonly incarnationOf: (nodeId: NodeId) => number | undefined
  readonly binding: (nodeId: NodeId) => number | undefined
  readonly bind: (nodeId: NodeId, incarnation: number) => Promise<void>
  /** The cluster map as it is now, encoded, for whoever has to join. */
  readonly map: () => Uint8Array
  /** The other nodes, where they are as far as this one knows. */
  readonly nodes: () => readonly ClusterNode[]
  /** Another founder is there. */
  readonly onHeard: (nodeId: NodeId, address: Address) => void
  /** Somebody with another list asked. */
  readonly onStranger: (from: Address, detail: string) => void
}

/** The side that is asked. */
export class Bindings {
  readonly #options: BindingsOptions
  #busy: Promise<unknown> = Promise.resolve()
  #lastStranger = ''

  constructor(options: BindingsOptions) {
    this.#options = options
  }

  /** Answers `found`; one founder at a time, so that two numbers are not bound at once. */
  answer(from: Address, request: Uint8Array): Promise<Uint8Array> {
    const answer = this.#busy.then(() => this.#answer(from, request))
    this.#busy = answer.catch(() => {})
    return answer
  }

  async #answer(from: Address, request: Uint8Array): Promise<Uint8Array> {
    const { waiting, isJoining, foundation, incarnationOf, binding, bind, map } = this.#options
    const question = this.#read(from, request)
    const { nodeId, incarnation } = question
    const known = binding(nodeId)
    const isFounder = foundation() !== null && incarnationOf(nodeId) === 0
    const mayBind = waiting() !== null || (isFounder && known === undefined)
    if (mayBind && known !== incarnation) await bind(nodeId, incarnation)
    if (mayBind || isJoining() || (isFounder && known === incarnation)) return Uint8Array.of(FoundAnswer.bound)
    return new Writer(256).u8(FoundAnswer.known).bytes(map()).finish()
  }

  /** Answers `agree`. */
  agree(from: Address, request: Uint8Array): Uint8Array {
    const { waiting, clusterId, foundation, nodes } = this.#options
    this.#read(from, request)
    const own = waiting()
    const known = { nodes: nodes() }
    if (own !== null)
      return encodeAgreement({ kind: 'waiting', ...known, incarnation: own.incarnation, first: own.first })
    const none = { listId: '', map: new Uint8Array(0) }
    return encodeAgreement({ kind: 'takes-part', ...known, clusterId: clusterId(), foundation: foundation() ?? none })
  }

  /**
   * Throws RefusedError when the question is not for this node, or comes by another list and from nobody that it knows;
   * UnavailableError when the answer is being made durable.
   */
  #read(from: Address, request: Uint8Array): BootstrapRequest {
    const { nodeId, waiting, isDeciding, listId, incarnationOf, onHeard, onStranger } = this.#options
    const question = decodeBootstrapRequest(request)
    if (isDeciding()) throw new UnavailableError(`node ${nodeId} is about to take part`)
    if (question.to !== nodeId) throw new RefusedError('WRONG_NODE', `this is node ${nodeId}, not ${question.to}`)
    const own = waiting()
    const isKnown = own === null && incarnationOf(question.nodeId) !== undefined
    if (isKnown || question.listId === (own?.listId ?? listId())) {
      if (own !== null) onHeard(question.nodeId, from)
      return question
    }
    const detail = `node ${question.nodeId} was given another list of founders than ${nodeId}, or other options with it`
    if (detail !== this.#lastStranger) onStranger(from, detail)
    this.#lastStranger = detail
    throw new RefusedError(own === null ? otherClusterCode : otherListCode, detail)
  }
}
