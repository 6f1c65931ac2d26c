/**
 * What a data folder remembers of how its cluster was founded, and of where its node was reached.
 *
 * Both are in the log database, beside the identity (identity.ts). Folders of earlier versions have neither.
 */
import { Reader, Writer } from '../../../base/codec.js'
import type { Database, DatabaseBatch } from '../leveldb/database.js'

const foundationKey = Buffer.from([0x00, 0x05])
const whereaboutsKey = Buffer.from([0x00, 0x06])

/** The founders' list by which a founder takes part: who else was given it, and has not come yet, founds by it too. */
export interface FoundationRecord {
  readonly listId: string
  /** The first cluster map, encoded. */
  readonly map: Uint8Array
}

/** Where a node said that it was at its last start, and by what. */
export interface Whereabouts {
  /** Its own entry in the founders' list; empty without one. */
  readonly listed: string
  /** What the transport called its address. */
  readonly transport: string
  /** Which of them counted, or one from before. */
  readonly address: string
}

export function readFoundation(log: Database): FoundationRecord | undefined {
  const bytes = log.getSync(foundationKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { listId: reader.text(), map: Buffer.from(reader.bytes()) }
}

export function putFoundation(batch: DatabaseBatch, { listId, map }: FoundationRecord): void {
  batch.put(foundationKey, new Writer(map.length + 32).text(listId).bytes(map).finish())
}

export function readWhereabouts(log: Database): Whereabouts | undefined {
  const bytes = log.getSync(whereaboutsKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { listed: reader.text(), transport: reader.text(), address: reader.text() }
}

export function putWhereabouts(batch: DatabaseBatch, { listed, transport, address }: Whereabouts): void {
  batch.put(whereaboutsKey, new Writer(128).text(listed).text(transport).text(address).finish())
}
