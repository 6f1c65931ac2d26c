/**
 * The anchor is the one record about the Raft log that is kept outside its files, in the log database. It says how far
 * the log is known to reach, which the files cannot say about themselves if the newest one is missing or old.
 *
 * Invariant: the anchor never runs ahead of the durable frames. It may lag behind them.
 */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../../../base/codec.js'
import type { Database, DatabaseBatch } from '../leveldb/database.js'
import { saltBytes } from './frames.js'

const anchorKey = Buffer.from([0x00, 0x07])

export interface Anchor {
  /** Random bytes that every frame of this log starts with. */
  readonly salt: Uint8Array
  /** The number of the newest segment, or 0 before the first. */
  readonly segment: number
  /** The id and the size of that segment's file. */
  readonly file: number
  readonly fileBytes: number
  /** The number of durable frames in that segment. */
  readonly frames: number
  /** The groups that have a record in the last of those frames. */
  readonly lastGroups: readonly number[]
}

/** Returns undefined if the anchor is missing or corrupt. */
export function readAnchor(database: Pick<Database, 'getSync'>): Anchor | undefined {
  const bytes = database.getSync(anchorKey)
  if (bytes === undefined || bytes.length < 4 + saltBytes) return undefined
  const reader = new Reader(bytes)
  if (reader.u32() !== crc32(bytes.subarray(4))) return undefined
  return {
    salt: reader.raw(saltBytes),
    segment: reader.varint(),
    file: reader.varint(),
    fileBytes: reader.varint(),
    frames: reader.varint(),
    lastGroups: Array.from({ length: reader.count() }, () => reader.varint()),
  }
}

export function putAnchor(batch: DatabaseBatch, { salt, segment, file, fileBytes, frames, lastGroups }: Anchor): void {
  const writer = new Writer().u32(0).raw(salt).varint(segment).varint(file).varint(fileBytes).varint(frames)
  writer.varint(lastGroups.length)
  for (const group of lastGroups) writer.varint(group)
  batch.put(anchorKey, writer.patchU32(0, crc32(writer.view().subarray(4))).view())
}

export async function writeAnchor(database: Database, anchor: Anchor): Promise<void> {
  const batch = database.batch()
  putAnchor(batch, anchor)
  await batch.write({ sync: true })
}
