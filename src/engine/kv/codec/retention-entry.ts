/**
 * The log entry by which a leader has all replicas keep the history of shards that somebody watches, up to a log time.
 * A shard that nobody watches has no history, and pays for none.
 *
 * Format (docs/formats.md): u8 4, u48 stamp, varint until, varint count, varint shard each.
 */
import { Reader, Writer } from '../../../base/codec.js'
import { readStamp, stampEntry } from './command.js'

/** The first byte of such an entry, where a batch of commands has its version. */
export const keepEntryType = 4

export interface KeepEntry {
  readonly stampMs: number
  /** The log time until which every write of the shards goes into their history. */
  readonly untilMs: number
  readonly shards: readonly number[]
}

export function isKeepEntry(data: Uint8Array): boolean {
  return data[0] === keepEntryType
}

export function encodeKeepEntry({ stampMs, untilMs, shards }: KeepEntry): Uint8Array {
  const writer = new Writer(24 + shards.length * 2)
    .u8(keepEntryType)
    .u16(0)
    .u32(0)
    .varint(untilMs)
    .varint(shards.length)
  for (const shard of shards) writer.varint(shard)
  const entry = writer.finish()
  stampEntry(entry, stampMs)
  return entry
}

/** Throws CorruptionError `MALFORMED`. */
export function readKeepEntry(data: Uint8Array): KeepEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const untilMs = reader.varint()
  const shards: number[] = []
  for (let left = reader.count(1); left > 0; left--) shards.push(reader.varint())
  reader.end()
  return { stampMs, untilMs, shards }
}
