/**
 * The log entries that control the history of watches (docs/internals/log-entries.md). The first byte of each is its
 * type, where a batch of commands has its version.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { Runtime } from '../../base/runtime.js'
import { readStamp, stampEntry } from './command.js'

/**
 * The log entry with which a leader makes all replicas retain the history of watched shards until a given log time. A
 * shard that is not watched has no history and pays nothing for it.
 *
 * Format: u8 4, u48 stamp, varint until, varint count, and a varint per shard.
 */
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

/**
 * The log entry with which a leader lets all replicas delete the backlog of the watch history that no reader needs.
 *
 * Format: u8 9, u48 stamp, varint count, and for each shard its number and a revision.
 */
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

/**
 * The log entry that precedes a leader's first proposal, and names the writes after it (engine/machine/watch/runs.ts).
 *
 * Format: u8 11, u48 the run's id.
 */
const runEntryType = 11

/** Stands for the run of a position that a release or a cluster without runs has issued. */
export const noRun = 0
export const runBytes = 6

export function newRun(runtime: Runtime): number {
  return Buffer.from(runtime.randomBytes(runBytes)).readUIntBE(0, runBytes) || 1
}

export const writeRun = (writer: Writer, run: number): Writer => writer.u16(Math.floor(run / 2 ** 32)).u32(run >>> 0)

export const readRun = (reader: Reader): number => reader.u16() * 2 ** 32 + reader.u32()

export function isRunEntry(data: Uint8Array): boolean {
  return data[0] === runEntryType
}

export function encodeRunEntry(run: number): Uint8Array {
  return writeRun(new Writer(1 + runBytes).u8(runEntryType), run).finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readRunEntry(data: Uint8Array): number {
  const reader = new Reader(data, 1)
  const run = readRun(reader)
  reader.end()
  return run
}
