/** The requests, responses and refusal codes of the bootstrap protocol (bootstrap.ts), and their wire encoding. */

import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import { firstProtocolVersion } from '../../base/protocol.js'
import type { BootstrapRecord } from '../../engine/storage/metadata/identity.js'
import type { ClusterNode } from '../../shard/map/cluster-map.js'

export const BindResponse = { bound: 0, known: 1 } as const
const AgreeResponse = { waiting: 0, active: 1 } as const
/** The refusal code when both nodes are still waiting, but with different lists. */
export const otherListCode = 'OTHER_FOUNDERS'
/** The refusal code when the lists differ and the refusing node is active in a cluster already. */
export const otherClusterCode = 'WRONG_CLUSTER'
/** The refusal code of `found` while a waiting node has bound another directory of the sender. The sender retries. */
export const otherDirectoryCode = 'OTHER_DIRECTORY'

/** The payload of both `found` and `agree`. */
export interface BootstrapRequest {
  /** The intended recipient. Another node may have taken over its address. */
  readonly to: NodeId
  readonly listId: string
  readonly nodeId: NodeId
  readonly directoryId: number
  /** The id of the backup with which the sender's cluster is to start (initial-restore.ts). */
  readonly backupId?: string | undefined
}

/**
 * The response to `agree`. It carries the addresses that the responder knows, and one of two states:
 *
 * - `waiting`, with the responder's directory id and that of the first member (0 until it is ready for a decision).
 * - `active`, with the cluster in which the responder is active and its bootstrap list (empty if it joined).
 */
export type Agreement = {
  readonly nodes: readonly ClusterNode[]
  /** The latest version that a waiting responder supports, or the version of an active one's cluster. */
  readonly protocolVersion: number
} & (
  | { readonly kind: 'waiting'; readonly directoryId: number; readonly firstDirectoryId: number }
  | { readonly kind: 'active'; readonly clusterId: string; readonly bootstrapRecord: BootstrapRecord }
)

export function encodeBootstrapRequest({ to, listId, nodeId, directoryId, backupId }: BootstrapRequest): Uint8Array {
  const writer = new Writer(192).text(to).text(listId).text(nodeId).u32(directoryId)
  return (backupId === undefined ? writer : writer.text(backupId)).finish()
}

export function decodeBootstrapRequest(bytes: Uint8Array): BootstrapRequest {
  const reader = new Reader(bytes)
  const request = { to: reader.text(), listId: reader.text(), nodeId: reader.text(), directoryId: reader.u32() }
  const backup = reader.remaining > 0 && { backupId: reader.text() }
  reader.end()
  return { ...request, ...backup }
}

export function encodeAgreement(agreement: Agreement): Uint8Array {
  const writer = new Writer(512).varint(agreement.nodes.length)
  for (const { id, address } of agreement.nodes) writer.text(id).text(address)
  if (agreement.kind === 'waiting') {
    writer.u8(AgreeResponse.waiting).u32(agreement.directoryId).u32(agreement.firstDirectoryId)
  } else {
    const { clusterId, bootstrapRecord: record } = agreement
    writer.u8(AgreeResponse.active).text(clusterId).text(record.listId).bytes(record.map)
  }
  return writer.u8(agreement.protocolVersion).finish()
}

/** Ignores trailing bytes, as every release does, so that a later one can append fields. */
export function decodeAgreement(bytes: Uint8Array): Agreement {
  const reader = new Reader(bytes)
  const nodes: ClusterNode[] = []
  for (let remaining = reader.count(2); remaining > 0; remaining--)
    nodes.push({ id: reader.text(), address: reader.text() })
  const state =
    reader.u8() === AgreeResponse.waiting
      ? { kind: 'waiting' as const, directoryId: reader.u32(), firstDirectoryId: reader.u32() }
      : {
          kind: 'active' as const,
          clusterId: reader.text(),
          bootstrapRecord: { listId: reader.text(), map: Buffer.from(reader.bytes()) },
        }
  // A response without a version is decoded too, so that its sender can be refused by name.
  return { ...state, nodes, protocolVersion: reader.remaining > 0 ? reader.u8() : firstProtocolVersion }
}
