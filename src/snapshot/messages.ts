/**
 * Encodes the messages of a Raft snapshot transfer: the manifest and the chunks (docs/internals/wire-format.md).
 *
 * Invariants:
 * 1. A chunk's checksum covers its session, sequence number and records, so a chunk from another snapshot or position
 *    is never accepted in its place (hazard D6.50).
 * 2. The last chunk carries the totals and a running checksum over the manifest and all records, which prove that the
 *    assembled snapshot equals the one that was sent.
 */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../base/codec.js'
import { CorruptionError } from '../base/errors.js'
import { decodeConfiguration, encodeConfiguration } from '../raft/message-codec.js'
import type { Configuration } from '../raft/types.js'

export const RaftSnapshotMethod = { open: 'snapshot-open', chunk: 'snapshot-chunk', close: 'snapshot-close' } as const

/**
 * `none`: the node has no snapshot of the group that reaches the requested index. `gone`: the session is unknown, has
 * expired, or has passed the requested chunk.
 */
export const RaftSnapshotErrorCode = { none: 'NO_SNAPSHOT', gone: 'SNAPSHOT_GONE' } as const

const version = 1

export type TransferRecord = readonly [key: Uint8Array, value: Uint8Array]

/** Describes a snapshot. */
export interface RaftSnapshotManifest {
  /** Identifies the transfer to one receiver at the sender. */
  readonly session: number
  readonly group: number
  /** The index of the last log entry that the snapshot includes. */
  readonly index: number
  /** The term of that entry. */
  readonly term: number
  /** The configuration in effect at that entry. */
  readonly configuration: Configuration
}

/** The progress of a transfer. */
export interface RaftSnapshotTotals {
  readonly records: number
  readonly bytes: number
  /** The running checksum over the manifest and all records so far. */
  readonly checksum: number
}

export interface RaftSnapshotChunk {
  readonly sequence: number
  readonly records: readonly TransferRecord[]
  /** The totals up to and including this chunk, verified against the received data. */
  readonly totals: RaftSnapshotTotals
  readonly isLast: boolean
}

export function encodeOpen(group: number, minIndex: number): Uint8Array {
  return new Writer().u8(version).varint(group).varint(minIndex).finish()
}

export function decodeOpen(bytes: Uint8Array): { group: number; minIndex: number } {
  const reader = readVersioned(bytes)
  const open = { group: reader.varint(), minIndex: reader.varint() }
  reader.end()
  return open
}

export function encodeManifest({ session, group, index, term, configuration }: RaftSnapshotManifest): Uint8Array {
  return new Writer()
    .u8(version)
    .u32(session)
    .varint(group)
    .varint(index)
    .varint(term)
    .raw(encodeConfiguration(configuration))
    .finish()
}

export function decodeManifest(bytes: Uint8Array): RaftSnapshotManifest {
  const reader = readVersioned(bytes)
  const session = reader.u32()
  const group = reader.varint()
  const index = reader.varint()
  const term = reader.varint()
  return { session, group, index, term, configuration: decodeConfiguration(reader.raw(reader.remaining)) }
}

function readVersioned(bytes: Uint8Array): Reader {
  const reader = new Reader(bytes)
  const found = reader.u8()
  if (found !== version) throw new CorruptionError(`Unsupported state transfer message version ${found}`, 'MALFORMED')
  return reader
}

/** Returns the totals before the first chunk. */
export function initialTotals(manifest: RaftSnapshotManifest): RaftSnapshotTotals {
  return { records: 0, bytes: 0, checksum: crc32(encodeManifest(manifest)) }
}

/** Encodes a request for a chunk. With sequence number 0, it is also the request that closes a session. */
export function encodeChunkRequest(session: number, sequence: number): Uint8Array {
  return new Writer(16).u32(session).varint(sequence).finish()
}

export function decodeChunkRequest(bytes: Uint8Array): { session: number; sequence: number } {
  const reader = new Reader(bytes)
  const request = { session: reader.u32(), sequence: reader.varint() }
  reader.end()
  return request
}

/**
 * Encodes a chunk: u32 checksum of the rest, u32 session, varint sequence, u8 last flag, the totals (varint records,
 * varint bytes, u32 checksum), varint count, records.
 */
export function encodeChunk(
  session: number,
  sequence: number,
  records: readonly TransferRecord[],
  before: RaftSnapshotTotals,
  isLast: boolean,
): { bytes: Uint8Array; totals: RaftSnapshotTotals } {
  const content = new Writer(64 * 1024)
  let bytes = before.bytes
  for (const [key, value] of records) {
    content.bytes(key).bytes(value)
    bytes += key.length + value.length
  }
  const totals = { records: before.records + records.length, bytes, checksum: crc32(content.view(), before.checksum) }
  const writer = new Writer(content.length + 64).u32(0).u32(session).varint(sequence)
  writer
    .u8(isLast ? 1 : 0)
    .varint(totals.records)
    .varint(totals.bytes)
    .u32(totals.checksum)
    .varint(records.length)
    .raw(content.view())
  writer.patchU32(0, crc32(writer.view().subarray(4)))
  return { bytes: writer.finish(), totals }
}

/**
 * Decodes the requested chunk and verifies it against the preceding totals. Throws CorruptionError if it is a different
 * chunk or is corrupt.
 */
export function decodeChunk(
  bytes: Uint8Array,
  session: number,
  sequence: number,
  before: RaftSnapshotTotals,
): RaftSnapshotChunk {
  const reader = new Reader(bytes)
  if (reader.u32() !== crc32(bytes.subarray(4)))
    throw new CorruptionError(`State chunk ${sequence} has a wrong checksum`)
  if (reader.u32() !== session || reader.varint() !== sequence)
    throw new CorruptionError(
      `Expected state chunk ${sequence}, but received another chunk or a chunk of another transfer`,
    )
  const isLast = reader.u8() === 1
  const totals = { records: reader.varint(), bytes: reader.varint(), checksum: reader.u32() }
  const count = reader.count(2)
  const start = reader.position
  const records: TransferRecord[] = []
  let size = before.bytes
  for (let remaining = count; remaining > 0; remaining--) {
    const key = reader.bytes()
    const value = reader.bytes()
    records.push([key, value])
    size += key.length + value.length
  }
  reader.end()
  const checksum = crc32(bytes.subarray(start), before.checksum)
  if (totals.records !== before.records + count || totals.bytes !== size || totals.checksum !== checksum)
    throw new CorruptionError(`The totals of state chunk ${sequence} do not match the chunks received before it`)
  return { sequence, records, totals, isLast }
}
