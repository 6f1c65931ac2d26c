/**
 * The messages of watches: a poll, which waits at the leader until a key in one of the client's ranges is written, and
 * the page that is its response. The formats are in docs/internals/kv-protocol.md.
 *
 * Invariant: for each shard that it names, a page contains every event in the ranges from after the poll's position up
 * to `position`. A transaction is never split across pages.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { type Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { readList } from '../entries/commit-step.js'
import { readRun, runBytes, writeRun } from '../entries/history-entries.js'
import type { KeyRange } from '../keys/range-index.js'

/** How long the poll of an idle client with few groups waits. Its loss cannot be noticed any sooner. */
export const idlePollWaitMs = 1000
/** The longest time that a poll waits for an event. */
export const maxPollWaitMs = 30_000
/** For this long after a poll, a group keeps the events that its sender needs. */
export const readerGraceMs = 30_000

/** One write of one key. */
export interface HistoryEvent {
  /** The shard's revision at the write. */
  readonly revision: number
  /** The application's key, as a Latin-1 string. */
  readonly key: string
  /** The new value; null if the key was deleted. */
  readonly value: Uint8Array | null
  readonly valueBytes: number
  /** The key's version; 0 when it was deleted. */
  readonly version: number
}

/** The position of a client's watches in one shard. */
export interface WatchPosition {
  readonly shard: number
  /** All watches have received every event up to this revision. Null requests the shard's current revision. */
  readonly after: number | null
  /** The position of the watch that is highest ahead. Default: `after`. */
  readonly highest?: number
  /** The position of the watch that is furthest behind, even if it takes no events now. Default: `after`. */
  readonly needed?: number | undefined
}

/** States that a client has seen a shard up to a revision, for which a run vouches (engine/machine/watch/runs.ts). */
export interface RunClaim {
  readonly shard: number
  readonly run: number
  readonly revision: number
}

/** The last revision that a shard's history shares with a run. It is null if the shard does not know the run. */
export interface RunLimit {
  readonly run: number
  readonly lastRevision: number | null
}

/** A poll for writes to the ranges in a client's list (engine/machine/watch/watch-lists.ts). */
export interface WatchRequest {
  /** The id of the list. */
  readonly list: number
  /** The number of ranges in the list that the response must cover. */
  readonly length: number
  /** The ranges that the node appears to lack. `from` is the index of the first one in the list. */
  readonly ranges: readonly KeyRange[]
  readonly from: number
  /** The shards' positions, in the order in which they should be read. */
  readonly positions: readonly WatchPosition[]
  /** A page ends when it reaches this size. */
  readonly maxBytes: number
  /** How long to wait for an event. */
  readonly waitMs: number
  /** Identifies the client. Without it, the request has the format of protocol 1, which lacks `needed` and `isSync`. */
  readonly reader?: number | undefined
  /** The response must follow the transactions that are prepared in the ranges, because they may have committed. */
  readonly isSync?: boolean
  /** What the history must contain. With this list, even an empty one, the response names runs. */
  readonly claims?: readonly RunClaim[] | undefined
}

export interface WatchSection {
  readonly shard: number
  readonly events: readonly HistoryEvent[]
  readonly position: number
  /** Vouches for the position, and for the request's claims. */
  readonly run?: number
}

/** The response to a poll. Shards whose position has not changed may be omitted. */
export interface WatchPage {
  /** Identifies the responding node. It changes whenever that node restarts. */
  readonly node: number
  /**
   * The number of the list's ranges that the node knows. If it is less than the poll's `length`, there are no sections.
   */
  readonly known: number
  readonly sections: readonly WatchSection[]
}

/** The oldest position from which a shard's history can be read, and its latest position. */
export interface OldestPosition {
  readonly shard: number
  readonly after: number
  readonly latest: number
  /** Vouches for both positions. */
  readonly run?: number
  /** The limits that claims of the request have exceeded. */
  readonly limits?: readonly RunLimit[]
}

const noEndFlag = 2
const syncFlag = 1
const claimsFlag = 2
const EventKind = { put: 1, delete: 2 } as const

export function writeWatchRequest(
  writer: Writer,
  { list, length, from, ranges, positions, maxBytes, waitMs, reader, isSync, claims }: WatchRequest,
): void {
  writer.varint(list).varint(length).varint(from).varint(ranges.length)
  for (const { gte, lt } of ranges) {
    writer.u8(lt === null ? noEndFlag : 0).bytes(gte)
    if (lt !== null) writer.bytes(lt)
  }
  writer.varint(maxBytes).varint(waitMs).varint(positions.length)
  for (const { shard, after, highest } of positions) {
    writer.varint(shard).varint(after === null ? 0 : after + 1)
    if (after !== null) writer.varint((highest ?? after) - after)
  }
  if (reader === undefined) return
  writer.varint(reader).u8((isSync ? syncFlag : 0) | (claims ? claimsFlag : 0))
  for (const { needed = -1 } of positions) writer.varint(needed + 1)
  if (claims === undefined) return
  writer.varint(claims.length)
  for (const { shard, run, revision } of claims) writeRun(writer.varint(shard), run).varint(revision)
}

/** Decodes a poll. Throws CorruptionError `MALFORMED`. */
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
    else positions.push({ shard, after: next - 1, highest: next - 1 + reader.varint() })
  }
  const needs = reader.remaining > 0 ? readNeeds(reader, positions) : {}
  reader.end()
  if (positions.length === 0) throw new CorruptionError('The watch names no shard', 'MALFORMED')
  const shards = new Set(positions.map(({ shard }) => shard))
  if (shards.size < positions.length) throw new CorruptionError('The watch names a shard twice', 'MALFORMED')
  if (needs.claims?.some(({ shard }) => !shards.has(shard)))
    throw new CorruptionError('The watch has a claim for a shard that it does not name', 'MALFORMED')
  return { list, length, from, ranges, positions, maxBytes, waitMs, ...needs }
}

function readNeeds(reader: Reader, positions: readonly WatchPosition[]): Partial<WatchRequest> {
  const id = reader.varint()
  const flags = reader.u8()
  if (flags > (syncFlag | claimsFlag)) throw new CorruptionError(`Unknown poll flags ${flags}`, 'MALFORMED')
  const withNeed = (position: WatchPosition) => {
    const next = reader.varint()
    return next === 0 ? position : { ...position, needed: next - 1 }
  }
  const needs = { reader: id, isSync: (flags & syncFlag) !== 0, positions: positions.map(withNeed) }
  if ((flags & claimsFlag) === 0) return needs
  const readClaim = () => ({ shard: reader.varint(), run: readRun(reader), revision: reader.varint() })
  return { ...needs, claims: readList(reader, runBytes + 2, readClaim) }
}

function readRange(reader: Reader): KeyRange {
  const flags = reader.u8()
  if (flags !== 0 && flags !== noEndFlag) throw new CorruptionError(`Unknown watch flags ${flags}`, 'MALFORMED')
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
  for (const { run } of sections) if (run !== undefined) writeRun(writer, run)
  return writer.finish()
}

export function readWatchPage(reader: Reader): WatchPage {
  const node = reader.varint()
  const known = reader.varint()
  let sections: WatchSection[] = []
  for (let left = reader.count(3); left > 0; left--) {
    const shard = reader.varint()
    const position = reader.varint()
    const events: HistoryEvent[] = []
    for (let more = reader.count(3); more > 0; more--) {
      const revision = position - reader.varint()
      if (revision < (events.at(-1)?.revision ?? 1))
        throw new CorruptionError(`Watch events are out of order at revision ${revision}`, 'MALFORMED')
      const kind = reader.u8()
      if (kind !== EventKind.put && kind !== EventKind.delete)
        throw new CorruptionError(`Unknown kind of event ${kind}`, 'MALFORMED')
      const key = toLatin1(reader.bytes())
      const isPut = kind === EventKind.put
      const version = isPut ? reader.varint() : 0
      const value = isPut ? reader.bytes() : null
      events.push({ revision, key, version, value, valueBytes: value?.length ?? 0 })
    }
    sections.push({ shard, position, events })
  }
  if (reader.remaining > 0)
    sections = sections.map(({ shard, position, events }) => ({ shard, position, events, run: readRun(reader) }))
  reader.end()
  return { node, known, sections }
}

export function encodeOldest(oldest: readonly OldestPosition[]): Uint8Array {
  const writer = new Writer(64).varint(oldest.length)
  for (const { shard, after, latest } of oldest) writer.varint(shard).varint(after).varint(latest)
  for (const { run, limits = [] } of oldest) {
    if (run === undefined) continue
    writeRun(writer, run).varint(limits.length)
    for (const limit of limits) writeRun(writer, limit.run).varint((limit.lastRevision ?? -1) + 1)
  }
  return writer.finish()
}

export function readOldest(reader: Reader): OldestPosition[] {
  let oldest: OldestPosition[] = []
  for (let left = reader.count(3); left > 0; left--)
    oldest.push({ shard: reader.varint(), after: reader.varint(), latest: reader.varint() })
  const readLimit = (): RunLimit => {
    const [run, next] = [readRun(reader), reader.varint()]
    return { run, lastRevision: next === 0 ? null : next - 1 }
  }
  if (reader.remaining > 0)
    oldest = oldest.map((each) => ({
      ...each,
      run: readRun(reader),
      limits: readList(reader, runBytes + 1, readLimit),
    }))
  reader.end()
  return oldest
}

/** A poll was refused because the events that it requests are no longer retained, or belong to another history. */
export class HistoryMissingError extends Error {
  readonly oldest: readonly OldestPosition[]

  constructor(oldest: readonly OldestPosition[]) {
    super('The history does not reach back to the position of the watch')
    this.oldest = oldest
  }
}
