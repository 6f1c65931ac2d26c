/** TODO */

import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import type { FoundationRecord } from '../../engine/storage/directory/bootstrap-records.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'

export const FoundAnswer = { bound: 0, known: 1 } as const
const AgreeAnswer = { waiting: 0, takesPart: 1 } as const
/** Code of a refusal: both wait, and not for the same founders. */
export const otherListCode = 'OTHER_FOUNDERS'
/** … and of one that takes part already. */
export const otherClusterCode = 'WRONG_CLUSTER'

/** What a founder asks. */
export interface BootstrapRequest {
  /** Whom it means: another node may be at that address by now. */
  readonly to: NodeId
  readonly listId: string
  readonly nodeId: NodeId
  readonly incarnation: number
}

/**
 * What a founder says of the cluster, and where it knows others to be: that it waits, with its own number and that of
 * the first founder (0: not known yet); or which one it takes part in, and by which list (empty: it joined).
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
