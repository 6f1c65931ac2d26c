/**
 * Encodes and decodes watch cursors. A cursor is a string that an application can store to resume a watch. It holds the
 * watched range, and a revision and a run for each of its shards (docs/internals/kv-protocol.md).
 *
 * Invariant: a cursor is accepted only if it is complete, intact, from this cluster, and for a range that contains
 * the new one. Otherwise a watch could silently miss or repeat events.
 */
import { crc32 } from 'node:zlib'
import { toLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { readList } from '../../protocol/entries/commit-step.js'
import { noRun, readRun, runBytes, writeRun } from '../../protocol/entries/history-entries.js'
import { encloses, isEmptyRange, type TextRange } from '../../protocol/keys/footprint.js'
import { shardsOfRange } from '../../protocol/keys/sharding.js'
import type { Positions } from './watch-positions.js'

/** Version 2 added the skipped revisions, and version 3 the range and the runs. */
const cursorVersion = 3
const clusterIdBytes = 8
/** Longer strings are rejected without decoding. This is far more than the largest cluster and keys need. */
const maxCursorLength = 512 * 1024

/** The revisions after the positions whose events are not delivered, because a snapshot has shown them already. */
export type SkippedRevisions = readonly (readonly [shard: number, revision: number])[]

export function encodeCursor({ clusterId, shards, range, positions, runs, skipped }: Cursor): string {
  const ahead = skipped.filter(([shard, revision]) => revision > (positions.get(shard) ?? revision))
  const writer = new Writer(32 + positions.size * 6).u8(cursorVersion).raw(Buffer.from(clusterId, 'hex')).varint(shards)
  // The shards of a group mostly share a run, so each is listed once, and its number shares a varint with the shard.
  const ids = [...new Set(runs?.values()).difference(new Set([noRun]))].sort((left, right) => left - right)
  const numbers = new Map(ids.map((run, at) => [run, at + 1]))
  writeBounds(writer, range).varint(ids.length)
  for (const run of ids) writeRun(writer, run)
  writer.varint(positions.size)
  let previousShard = 0
  for (const [shard, revision] of [...positions].sort(([left], [right]) => left - right)) {
    const number = numbers.get(runs?.get(shard) ?? noRun) ?? 0
    writer.varint((shard - previousShard) * (ids.length + 1) + number).varint(revision)
    previousShard = shard
  }
  for (const [shard, revision] of ahead) writer.varint(shard).varint(revision)
  writer.u32(crc32(writer.view()))
  return Buffer.from(writer.view()).toString('base64url')
}

/** The bounds usually differ only in their last bytes, so their common prefix is written once. */
function writeBounds(writer: Writer, { gte, lt }: TextRange): Writer {
  writer.varint(gte.length).latin1(gte)
  if (lt === null) return writer.varint(0)
  let common = 0
  while (common < lt.length && lt[common] === gte[common]) common++
  return writer
    .varint(common + 1)
    .varint(lt.length - common)
    .latin1(lt.slice(common))
}

function readBounds(reader: Reader): TextRange {
  const readString = () => toLatin1(reader.raw(reader.varint()))
  const gte = readString()
  const common = reader.varint() - 1
  return { gte, lt: common < 0 ? null : gte.slice(0, common) + readString() }
}

export interface Cursor {
  /** The id of the cluster that issued the cursor, in hexadecimal. */
  readonly clusterId: string
  /** That cluster's number of shards. */
  readonly shards: number
  /** The keys for which the positions hold. A cursor before version 3 does not say, and counts as one of all keys. */
  readonly range: TextRange
  /** For each shard, the revision up to which all events have been delivered. */
  readonly positions: ReadonlyMap<number, number>
  /** The runs that vouch for the positions and the skipped revisions. A shard without one cannot be checked. */
  readonly runs?: ReadonlyMap<number, number>
  readonly skipped: SkippedRevisions
}

/** Returns the positions at which a watch resumes. */
export function positionsOf({ positions, runs, skipped }: Cursor): Positions {
  const seen = new Map(skipped.toSorted(([, left], [, right]) => left - right))
  return new Map(
    positions
      .entries()
      .map(([shard, revision]) => [shard, { revision, run: runs?.get(shard) ?? noRun, seen: seen.get(shard) }]),
  )
}

/** Throws InvalidArgumentError with the code `BAD_CURSOR` unless this cluster issued the cursor. */
export function checkIssuer(cursor: Cursor, clusterId: string, shards: number): void {
  if (cursor.clusterId !== clusterId) throw badCursor(`it belongs to cluster ${cursor.clusterId}`)
  if (cursor.shards !== shards) throw badCursor(`it is for a different number of shards than this cluster's ${shards}`)
}

/**
 * Throws InvalidArgumentError with the code `BAD_CURSOR` unless a watch of this range can resume from the cursor. The
 * positions have moved past the events of all other keys without delivering them.
 */
export function checkCovers({ shards, range, positions }: Cursor, wanted: TextRange): void {
  const isWithin = isEmptyRange(wanted) || encloses(range, wanted)
  if (!isWithin || !shardsOfRange(wanted, shards).every((shard) => positions.has(shard)))
    throw badCursor('it was created for a range that does not contain this one. Start again without a cursor')
}

/** Throws InvalidArgumentError, with the code `BAD_CURSOR` if the string is not a valid cursor. */
export function decodeCursor(cursor: string): Cursor {
  if (typeof cursor !== 'string')
    throw new InvalidArgumentError(`Expected a cursor of type string, got ${typeof cursor}`)
  if (cursor.length > maxCursorLength || !/^[\w-]+$/.test(cursor)) throw badCursor('it is not a watch cursor')
  const bytes = Buffer.from(cursor, 'base64url')
  const end = bytes.length - 4
  if (end < 1 || bytes.readUInt32BE(end) !== crc32(bytes.subarray(0, end)) || bytes.toString('base64url') !== cursor)
    throw badCursor('it is corrupt')
  try {
    const reader = new Reader(bytes, 0, end)
    const version = reader.u8()
    if (version < 1 || version > cursorVersion)
      throw badCursor(`its version is ${version}, but this release supports versions up to ${cursorVersion}`)
    const clusterId = Buffer.from(reader.raw(clusterIdBytes)).toString('hex')
    const shards = reader.varint()
    const range = version < 3 ? { gte: '', lt: null } : readBounds(reader)
    const ids = [noRun, ...(version < 3 ? [] : readList(reader, runBytes, () => readRun(reader)))]
    const positions = new Map<number, number>()
    const runs = new Map<number, number>()
    let shard = 0
    for (let left = reader.count(2); left > 0; left--) {
      const packed = reader.varint()
      shard += Math.floor(packed / ids.length)
      runs.set(shard, ids[packed % ids.length]!)
      positions.set(shard, reader.varint())
    }
    const skipped: [number, number][] = []
    while (version > 1 && reader.remaining > 0) skipped.push([reader.varint(), reader.varint()])
    reader.end()
    return { clusterId, shards, range, positions, runs, skipped }
  } catch (cause) {
    throw cause instanceof InvalidArgumentError ? cause : badCursor('it is corrupt', cause)
  }
}

function badCursor(reason: string, cause?: unknown): InvalidArgumentError {
  return new InvalidArgumentError(`The cursor cannot be used here: ${reason}`, 'BAD_CURSOR', { cause })
}
