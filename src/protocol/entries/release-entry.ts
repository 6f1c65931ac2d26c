/**
 * The log entry with which a leader lets all replicas delete the backlog of the watch history that no reader needs.
 *
 * Format (docs/internals/log-entries.md): u8 9, u48 stamp, varint count, and for each shard its number and a revision.
 */
import { Reader, Writer } from '../../base/codec.js'
import { readStamp, stampEntry } from './command.js'

const releaseEntryType = 9

export interface ReleaseEntry {
  readonly stampMs: number
  /** For each shard, the revision up to which no reader needs its events. */
  readonly revisions: ReadonlyMap<number, number>
}

export function isReleaseEntry(data: Uint8Array): boolean {
  return data[0] === releaseEntryType
}

export function encodeReleaseEntry({ stampMs, revisions }: ReleaseEntry): Uint8Array {
  const writer = new Writer(16 + revisions.size * 8).u8(releaseEntryType).u16(0).u32(0).varint(revisions.size)
  for (const [shard, revision] of revisions) writer.varint(shard).varint(revision)
  const entry = writer.finish()
  stampEntry(entry, stampMs)
  return entry
}

/** Throws CorruptionError `MALFORMED`. */
export function readReleaseEntry(data: Uint8Array): ReleaseEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const revisions = new Map<number, number>()
  for (let left = reader.count(2); left > 0; left--) revisions.set(reader.varint(), reader.varint())
  reader.end()
  return { stampMs, revisions }
}
