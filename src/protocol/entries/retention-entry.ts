/**
 * The log entry with which a leader makes all replicas retain the history of watched shards until a given log time. A
 * shard that is not watched has no history and pays nothing for it.
 *
 * Format (docs/internals/log-entries.md): u8 4, u48 stamp, varint until, varint count, and a varint per shard.
 */
import { Reader, Writer } from '../../base/codec.js'
import { readStamp, stampEntry } from './command.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
export const retentionEntryType = 4

export interface RetentionEntry {
  readonly stampMs: number
  /** The log time until which every write to the shards is recorded in their history. */
  readonly untilMs: number
  readonly shards: readonly number[]
}

export function isRetentionEntry(data: Uint8Array): boolean {
  return data[0] === retentionEntryType
}

export function encodeRetentionEntry({ stampMs, untilMs, shards }: RetentionEntry): Uint8Array {
  const writer = new Writer(24 + shards.length * 2)
    .u8(retentionEntryType)
    .u16(0)
    .u32(0)
    .varint(untilMs)
    .varint(shards.length)
  for (const shard of shards) writer.varint(shard)
  const entry = writer.finish()
  stampEntry(entry, stampMs)
  return entry
}

/** Decodes a retention entry. Throws CorruptionError `MALFORMED`. */
export function readRetentionEntry(data: Uint8Array): RetentionEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const untilMs = reader.varint()
  const shards: number[] = []
  for (let left = reader.count(1); left > 0; left--) shards.push(reader.varint())
  reader.end()
  return { stampMs, untilMs, shards }
}
