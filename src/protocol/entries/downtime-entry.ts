/**
 * The log entry with which a leader saves the wall clocks of its group's members, and counts downtime against the TTLs
 * of keys (engine/service/downtime.ts).
 *
 * Format (docs/internals/log-entries.md): u8 10, u48 stamp, varint downtime, varint count and a varint per shard, and
 * the saved clocks.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import { readStamp, stampEntry } from './command.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
const downtimeEntryType = 10

/** For each node, its wall clock minus the group's log time, in milliseconds. */
export type SavedClocks = ReadonlyMap<NodeId, number>

export interface DowntimeEntry {
  readonly stampMs: number
  /** The time that is added to the downtime of each of the shards. */
  readonly downtimeMs: number
  readonly shards: readonly number[]
  /** Replaces the clocks that were saved earlier. */
  readonly clocks: SavedClocks
}

/** A clock that is wrong by more than 70,000 years is saved as this, so that it can still be encoded. */
const maxClockMs = 2 ** 51

/** Rounds a clock down, and limits it to the range that can be saved. */
export const toSavable = (clockMs: number): number => Math.min(Math.max(Math.floor(clockMs), -maxClockMs), maxClockMs)

export function isDowntimeEntry(data: Uint8Array): boolean {
  return data[0] === downtimeEntryType
}

export function encodeDowntimeEntry({ stampMs, downtimeMs, shards, clocks }: DowntimeEntry): Uint8Array {
  const writer = new Writer(128).u8(downtimeEntryType).u16(0).u32(0).varint(downtimeMs).varint(shards.length)
  for (const shard of shards) writer.varint(shard)
  const entry = writeClocks(writer, clocks).finish()
  stampEntry(entry, stampMs)
  return entry
}

/** Decodes a downtime entry. Throws CorruptionError `MALFORMED`. */
export function readDowntimeEntry(data: Uint8Array): DowntimeEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const downtimeMs = reader.varint()
  const shards: number[] = []
  for (let left = reader.count(1); left > 0; left--) shards.push(reader.varint())
  const clocks = readClocks(reader)
  reader.end()
  return { stampMs, downtimeMs, shards, clocks }
}

export function writeClocks(writer: Writer, clocks: SavedClocks): Writer {
  writer.varint(clocks.size)
  for (const [node, clockMs] of clocks) writer.text(node).varint(clockMs >= 0 ? 2 * clockMs : -2 * clockMs - 1)
  return writer
}

export function readClocks(reader: Reader): SavedClocks {
  const clocks = new Map<NodeId, number>()
  for (let left = reader.count(2); left > 0; left--) {
    const node = reader.text()
    const encoded = reader.varint()
    clocks.set(node, encoded % 2 === 0 ? encoded / 2 : -(encoded + 1) / 2)
  }
  return clocks
}
