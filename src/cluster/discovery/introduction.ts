/**
 * The message that two nodes exchange in an `introduce` request: each side's identity and address, and its cluster map
 * if that is newer than the other side's.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import type { Address } from '../../transport/transport.js'

export interface Introduction {
  /** Empty for a client. */
  readonly nodeId: string
  readonly directoryId: number
  /** The sender's advertised address. */
  readonly address: Address
  readonly epoch: number
  /** The encoded map; empty unless the other side's map is older. */
  readonly map: Uint8Array
}

export function encodeIntroduction({
  nodeId,
  directoryId: incarnation,
  address,
  epoch,
  map,
}: Introduction): Uint8Array {
  return new Writer(map.length + 96).text(nodeId).u32(incarnation).text(address).varint(epoch).bytes(map).finish()
}

/** Encodes an introduction that does not identify its sender. */
export function anonymousIntroduction({ epoch }: ClusterMap): Uint8Array {
  return encodeIntroduction({ nodeId: '', directoryId: 0, address: '', epoch, map: new Uint8Array(0) })
}

/** Throws CorruptionError `MALFORMED` for invalid bytes. */
export function decodeIntroduction(bytes: Uint8Array): Introduction {
  const reader = new Reader(bytes)
  const introduction: Introduction = {
    nodeId: reader.text(),
    directoryId: reader.u32(),
    address: reader.text(),
    epoch: reader.varint(),
    map: reader.bytes(),
  }
  reader.end()
  return introduction
}
