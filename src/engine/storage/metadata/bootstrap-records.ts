/**
 * The records in which a data directory stores how its cluster was bootstrapped, and its node's advertised address.
 *
 * Both are in the log database, next to the identity (identity.ts). Directories of 0.1.0-preview have neither.
 */
import { Reader, Writer } from '../../../base/codec.js'
import type { Database, DatabaseBatch } from '../leveldb/database.js'

const bootstrapKey = Buffer.from([0x00, 0x05])
const advertisedAddressKey = Buffer.from([0x00, 0x06])

/**
 * The list of initial members with which this node bootstrapped. Members that were configured with the same list and
 * start later bootstrap from it too.
 */
export interface BootstrapRecord {
  readonly listId: string
  /** The encoded initial cluster map. */
  readonly map: Uint8Array
}

/** The address that a node advertised at its last start, and the candidates from which it was chosen. */
export interface AdvertisedAddressRecord {
  /** The node's own address in the list of initial members, or an empty string if it has none. */
  readonly listed: string
  /** The address that the transport reported. */
  readonly transport: string
  /** The address that was advertised: one of the other two, or one from an earlier start. */
  readonly address: string
}

export function readBootstrapRecord(log: Database): BootstrapRecord | undefined {
  const bytes = log.getSync(bootstrapKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { listId: reader.text(), map: Buffer.from(reader.bytes()) }
}

export function putBootstrapRecord(batch: DatabaseBatch, { listId, map }: BootstrapRecord): void {
  batch.put(bootstrapKey, new Writer(map.length + 32).text(listId).bytes(map).finish())
}

export function readAdvertisedAddress(log: Database): AdvertisedAddressRecord | undefined {
  const bytes = log.getSync(advertisedAddressKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { listed: reader.text(), transport: reader.text(), address: reader.text() }
}

export function putAdvertisedAddress(
  batch: DatabaseBatch,
  { listed, transport, address }: AdvertisedAddressRecord,
): void {
  batch.put(advertisedAddressKey, new Writer(128).text(listed).text(transport).text(address).finish())
}
