/**
 * The messages of watches: a poll, which waits at the leader until something in the ranges of its client is written,
 * and the page that answers it. Formats: docs/formats.md.
 *
 * Invariant: a page holds, of each shard that it names, every event of the ranges after the poll's position up to
 * `position`; transactions are never cut.
 */
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { type Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { KeyRange } from './range-index.js'

/** One write of one key. */
export interface HistoryEvent {
  /** The shard's revision that the write made. */
  readonly revision: number
  /** The user's key in latin1. */
  readonly key: string
  /** Null: the key was deleted. */
  readonly value: Uint8Array | null
  readonly valueBytes: number
  /** The key's version; 0 when it was deleted. */
  readonly version: number
}

/** Where the watches of a client stand in one shard. */
export interface WatchPosition {
  readonly shard: number
  /** All of them have every event up to this revision. Null: it is asked where the shard is now. */
  readonly after: number | null
  /** Where the foremost one stands; absent: there too. */
  readonly foremost?: number
}

/** A poll for writes of keys in the ranges of a client's list (engine/machine/watch/watch-lists.ts). */
export interface WatchRequest {
  /** Names the list. */
  readonly list: number
  /** How many ranges of the list must be heeded. */
  readonly length: number
  /** Those that the node lacks, it seems, and the number of the first one. */
  readonly ranges: readonly KeyRange[]
  readonly from: number
  /** In the order in which they are to be looked at. */
  readonly positions: readonly WatchPosition[]
  /** A page is ended when it holds so much. */
  readonly maxBytes: number
  /** How long to wait for an event. */
  readonly waitMs: number
}

export interface WatchSection {
  readonly shard: number
  readonly events: readonly HistoryEvent[]
  readonly position: number
}

/** Shards whose position is as before may be left out. */
export interface WatchPage {
  /** Names the life of the node that answers. */
  readonly node: number
  /** How many ranges of the list it knows: with fewer than were to be heeded there are no sections. */
  readonly known: number
  readonly sections: readonly WatchSection[]
}

/** The oldest position from which a shard can be read, and the latest one. */
export interface OldestPosition {
  readonly shard: number
  readonly after: number
  readonly latest: number
}

const noEndFlag = 2
const EventKind = { put: 1, delete: 2 } as const

export function writeWatchRequest(
  writer: Writer,
  { list, length, from, ranges, positions, maxBytes, waitMs }: WatchRequest,
): void {
  writer.varint(list).varint(length).varint(from).varint(ranges.length)
  for (const { gte, lt } of ranges) {
    writer.u8(lt === null ? noEndFlag : 0).bytes(gte)
    if (lt !== null) writer.bytes(lt)
  }
  writer.varint(maxBytes).varint(waitMs).varint(positions.length)
  for (const { shard, after, foremost } of positions) {
    writer.varint(shard).varint(after === null ? 0 : after + 1)
    if (after !== null) writer.varint((foremost ?? after) - after)
  }
}

/** Throws CorruptionError `MALFORMED`. */
export function readWatchRequest(reader: Reader): WatchRequest {
  const list = reader.varint()
  const length = reader.varint()
  const from = reader.varint()
  const ranges = Array.from({ length: reader.count(2) }, () => readRange(reader))
  const maxBytes = reader.varint()
  const waitMs = reader.varint()
  const positions: WatchPosition[] = []
  for (let left = reader.count(2); left > 0; left--) {
    const shard = reader.varint()
    const next = reader.varint()
    if (next === 0) positions.push({ shard, after: null })
    else positions.push({ shard, after: next - 1, foremost: next - 1 + reader.varint() })
  }
  reader.end()
  if (positions.length === 0) throw new CorruptionError('a watch of no shard', 'MALFORMED')
  if (new Set(positions.map(({ shard }) => shard)).size < positions.length)
    throw new CorruptionError('a watch that names a shard twice', 'MALFORMED')
  return { list, length, from, ranges, positions, maxBytes, waitMs }
}

function readRange(reader: Reader): KeyRange {
  const flags = reader.u8()
  if (flags !== 0 && flags !== noEndFlag) throw new CorruptionError(`unknown watch flags ${flags}`, 'MALFORMED')
  return { gte: reader.bytes(), lt: flags === noEndFlag ? null : reader.bytes() }
}

export function encodeWatchPage({ node, known, sections }: WatchPage): Uint8Array {
  const writer = new Writer(1024).varint(node).varint(known).varint(sections.length)
  for (const { shard, position, events } of sections) {
    writer.varint(shard).varint(position).varint(events.length)
    for (const { revision, key, value, version } of events) {
      writer
        .varint(position - revision)
        .u8(value === null ? EventKind.delete : EventKind.put)
        .bytes(fromLatin1(key))
      if (value !== null) writer.varint(version).bytes(value)
    }
  }
  return writer.finish()
}

export function readWatchPage(reader: Reader): WatchPage {
  const node = reader.varint()
  const known = reader.varint()
  const sections: WatchSection[] = []
  for (let left = reader.count(3); left > 0; left--) {
    const shard = reader.varint()
    const position = reader.varint()
    const events: HistoryEvent[] = []
    for (let more = reader.count(3); more > 0; more--) {
      const revision = position - reader.varint()
      if (revision < (events.at(-1)?.revision ?? 1)) throw new CorruptionError('events out of order', 'MALFORMED')
      const kind = reader.u8()
      if (kind !== EventKind.put && kind !== EventKind.delete)
        throw new CorruptionError(`unknown kind of event ${kind}`, 'MALFORMED')
      const key = toLatin1(reader.bytes())
      const isPut = kind === EventKind.put
      const version = isPut ? reader.varint() : 0
      const value = isPut ? reader.bytes() : null
      events.push({ revision, key, version, value, valueBytes: value?.length ?? 0 })
    }
    sections.push({ shard, position, events })
  }
  reader.end()
  return { node, known, sections }
}

export function encodeOldest(oldest: readonly OldestPosition[]): Uint8Array {
  const writer = new Writer(64).varint(oldest.length)
  for (const { shard, after, latest } of oldest) writer.varint(shard).varint(after).varint(latest)
  return writer.finish()
}

export function readOldest(reader: Reader): OldestPosition[] {
  const oldest: OldestPosition[] = []
  for (let left = reader.count(3); left > 0; left--)
    oldest.push({ shard: reader.varint(), after: reader.varint(), latest: reader.varint() })
  reader.end()
  return oldest
}

/** A poll was refused: what it asks for is not kept any more. */
export class HistoryMissingError extends Error {
  readonly oldest: readonly OldestPosition[]

  constructor(oldest: readonly OldestPosition[]) {
    super('the history does not reach back to where the watch stands')
    this.oldest = oldest
  }
}
