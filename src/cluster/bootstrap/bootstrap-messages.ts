/** The requests, responses and refusal codes of the bootstrap protocol (bootstrap.ts), and their wire encoding. */

import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { FoundationRecord } from '../../engine/storage/directory/bootstrap-records.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'

export const FoundAnswer = { bound: 0, known: 1 } as const
const AgreeAnswer = { waiting: 0, takesPart: 1 } as const
/** The refusal code when both nodes are still waiting, but with different lists. */
export const otherListCode = 'OTHER_FOUNDERS'
/** The refusal code when the lists differ and the refusing node is active in a cluster already. */
export const otherClusterCode = 'WRONG_CLUSTER'

/** The payload of both `found` and `agree`. */
export interface BootstrapRequest {
  /** The intended recipient. Another node may have taken over its address. */
  readonly to: NodeId
  readonly listId: string
  readonly nodeId: NodeId
  readonly incarnation: number
}

/**
 * The response to `agree`. It carries the addresses that the responder knows, and one of two states:
 *
 * - `waiting`, with the responder's directory id and that of the first member (0 if not known yet).
 * - `takes-part`, with the cluster in which the responder is active and its bootstrap list (empty if it joined).
 */
export type Agreement = { readonly nodes: readonly ClusterNode[] } & (
  | { readonly kind: 'waiting'; readonly incarnation: number; readonly first: number }
  | { readonly kind: 'takes-part'; readonly clusterId: string; readonly foundation: FoundationRecord }
)

export function encodeBootstrapRequest({ to, listId, nodeId, incarnation }: BootstrapRequest): Uint8Array {
  return new Writer(192).text(to).text(listId).text(nodeId).u32(incarnation).finish()
}

export function decodeBootstrapRequest(bytes: Uint8Array): BootstrapRequest {
  const reader = new Reader(bytes)
  const question = { to: reader.text(), listId: reader.text(), nodeId: reader.text(), incarnation: reader.u32() }
  reader.end()
  return question
}

export function encodeAgreement(agreement: Agreement): Uint8Array {
  const writer = new Writer(512).varint(agreement.nodes.length)
  for (const { id, address } of agreement.nodes) writer.text(id).text(address)
  if (agreement.kind === 'waiting')
    return writer.u8(AgreeAnswer.waiting).u32(agreement.incarnation).u32(agreement.first).finish()
  const { clusterId, foundation } = agreement
  return writer.u8(AgreeAnswer.takesPart).text(clusterId).text(foundation.listId).bytes(foundation.map).finish()
}

export function decodeAgreement(bytes: Uint8Array): Agreement {
  const reader = new Reader(bytes)
  const nodes: ClusterNode[] = []
  for (let left = reader.count(2); left > 0; left--) nodes.push({ id: reader.text(), address: reader.text() })
  if (reader.u8() === AgreeAnswer.waiting)
    return { kind: 'waiting', nodes, incarnation: reader.u32(), first: reader.u32() }
  return {
    kind: 'takes-part',
    nodes,
    clusterId: reader.text(),
    foundation: { listId: reader.text(), map: Buffer.from(reader.bytes()) },
  }
}
