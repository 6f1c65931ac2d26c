/**
 * The messages between a KV client and a group's replica. One request contains the operations that a client produced
 * for one group in one event loop tick. The formats are in docs/internals/kv-protocol.md.
 *
 * Request: request id, kind + 16 * consistency (+ 64 if an assent follows), group, assent, payload. Reply: request id,
 * status, payload. Replies to reads and scans end with the applied index that they reflect.
 */

import { type Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { incarnationOf, memberId, type NodeId } from '../../base/node-id.js'
import type { Assent } from '../../raft/types.js'
import { type CommandResult, readResult, writeResult } from '../entries/command.js'

/**
 * `time` requests the group's log time from its leader. `ttl` requests a key's remaining time to live. `validate` and
 * `reserve` belong to transactions (transaction-protocol.ts), the next two to snapshots (pin-protocol.ts), and the last
 * to continuous backup (archive-protocol.ts).
 */
export const RequestKind = {
  write: 1,
  read: 2,
  scan: 3,
  watch: 4,
  time: 5,
  ttl: 6,
  validate: 7,
  reserve: 8,
  pin: 9,
  pinnedRead: 10,
  archive: 11,
} as const
export type RequestKind = (typeof RequestKind)[keyof typeof RequestKind]

export const ReplyStatus = {
  done: 0,
  /** The request had no effect. The payload names the leader, or is empty. */
  notLeader: 1,
  /** The request had no effect, because a queue is full. */
  overloaded: 2,
  /** Leadership was lost after the request entered the log, so it may still take effect. */
  lost: 3,
  /** The request had no effect, because the replica has stopped. */
  stopped: 4,
  /** The request had no effect, because it violates the protocol or a limit. The payload describes how. */
  malformed: 5,
  /** The request had no effect, because the group does not own the shard or has no replica on this node. */
  wrongGroup: 6,
  /** A watch requested events that are no longer retained. The payload lists the oldest positions that are. */
  compacted: 7,
  /**
   * The request had no effect, because the client lacks permission for parts of it. The payload lists them
   * (`readPartIndexes`).
   */
  notAllowed: 8,
  /**
   * Other groups own some of the request's shards, and the payload lists them (`readOwners`). For a read, the results
   * for the remaining keys follow. Any other request had no effect.
   */
  moved: 9,
} as const
export type ReplyStatus = (typeof ReplyStatus)[keyof typeof ReplyStatus]

/**
 * Why a proposal or a read has no result. After `lost` it may still take effect; after any other refusal it certainly
 * does not.
 */
export type Refusal = 'not-leader' | 'overloaded' | 'lost' | 'stopped'

/** `tracked` is the linearizable read of a transaction, after which the leader notes writes for its validation. */
export const Consistency = { linearizable: 0, lease: 1, stale: 2, tracked: 3 } as const
export type Consistency = (typeof Consistency)[keyof typeof Consistency]
const withAssent = 64
const withExpiry = 128

export interface RequestHead {
  readonly requestId: number
  readonly kind: RequestKind
  readonly consistency?: Consistency | undefined
  readonly group: number
  /** For a read, the confirmation of its term by the group's member on the requesting node. */
  readonly assent?: Assent | undefined
  /** For a read, whether the reply is to say which of the keys are permanent. */
  readonly asksExpiry?: boolean | undefined
}

export function writeRequestHead(
  writer: Writer,
  { requestId, kind, consistency = Consistency.linearizable, group, assent, asksExpiry }: RequestHead,
): void {
  writer
    .varint(requestId)
    .u8(kind + 16 * consistency + (assent === undefined ? 0 : withAssent) + (asksExpiry ? withExpiry : 0))
    .varint(group)
  if (assent !== undefined) writer.varint(incarnationOf(assent.from)).varint(assent.term)
}

/** Decodes the header of a request that came from the node `from`. */
export function readRequestHead(
  reader: Reader,
  from: NodeId,
): Required<RequestHead> & { readonly consistency: Consistency } {
  const requestId = reader.varint()
  const whole = reader.u8()
  const kind = whole & 15
  const asksExpiry = kind === RequestKind.read && whole >= withExpiry
  const byte = asksExpiry ? whole - withExpiry : whole
  const consistency = (byte >> 4) & 3
  const isKnown = kind >= RequestKind.write && kind <= RequestKind.archive && byte < 2 * withAssent
  const hasConsistency =
    kind === RequestKind.read ||
    kind === RequestKind.scan ||
    kind === RequestKind.ttl ||
    kind === RequestKind.pinnedRead
  const flags = kind === RequestKind.validate ? byte & ~withAssent : byte
  if (!isKnown || (!hasConsistency && flags > 15))
    throw new CorruptionError(`Unknown request kind ${byte}`, 'MALFORMED')
  const group = reader.varint()
  const assent = byte < withAssent ? undefined : { from: memberId(from, reader.varint()), term: reader.varint() }
  return { requestId, kind: kind as RequestKind, consistency: consistency as Consistency, group, assent, asksExpiry }
}

export function encodePartIndexes(indexes: readonly number[]): Uint8Array {
  const writer = new Writer(64).varint(indexes.length)
  for (const index of indexes) writer.varint(index)
  return writer.finish()
}

export function readPartIndexes(reader: Reader): number[] {
  const indexes: number[] = []
  for (let left = reader.count(1); left > 0; left--) indexes.push(reader.varint())
  reader.end()
  return indexes
}

/** The owner of each shard. */
export type ShardOwners = ReadonlyMap<number, ShardOwner>

/** The group that owns a shard, and the epoch since which it has owned it. A later epoch supersedes an earlier one. */
export interface ShardOwner {
  readonly group: number
  readonly epoch: number
}

export function writeOwners(writer: Writer, owners: ShardOwners): Writer {
  writer.varint(owners.size)
  for (const [shard, { group, epoch }] of owners) writer.varint(shard).varint(epoch).varint(group)
  return writer
}

export function readOwners(reader: Reader): ShardOwners {
  const owners = new Map<number, ShardOwner>()
  for (let left = reader.count(3); left > 0; left--) {
    const shard = reader.varint()
    const epoch = reader.varint()
    owners.set(shard, { group: reader.varint(), epoch })
  }
  return owners
}

export interface ReadKey {
  readonly shard: number
  readonly key: Uint8Array
}

export function writeReadKeys(writer: Writer, keys: readonly ReadKey[]): void {
  writer.varint(keys.length)
  for (const { shard, key } of keys) writer.varint(shard).bytes(key)
}

export function readReadKeys(reader: Reader): ReadKey[] {
  const keys: ReadKey[] = []
  for (let left = reader.count(2); left > 0; left--) keys.push({ shard: reader.varint(), key: reader.bytes() })
  reader.end()
  return keys
}

/** The result of reading a key that exists. An absent key is represented by undefined. */
export interface ReadResult {
  readonly version: number
  readonly revision: number
  readonly value: Uint8Array
}

/** The result of a read request. `isPermanent` is false if the key expires, or if the reply does not say. */
export interface KeyResult extends ReadResult {
  isPermanent?: boolean
}

export function writeReadResult(writer: Writer, result: ReadResult | undefined): void {
  if (result === undefined) writer.varint(0)
  else writer.varint(result.version).varint(result.revision).bytes(result.value)
}

export function readReadResult(reader: Reader): KeyResult | undefined {
  const version = reader.varint()
  if (version === 0) return undefined
  return { version, revision: reader.varint(), value: reader.bytes() }
}

/**
 * A key's remaining time to live in milliseconds (Infinity without expiry, undefined for an absent key), and the
 * applied index at which it was read.
 */
export interface TimeLeft {
  readonly leftMs: number | undefined
  readonly appliedIndex: number
}

export function encodeTimeLeft({ leftMs, appliedIndex }: TimeLeft): Uint8Array {
  return new Writer(16)
    .varint(leftMs === undefined ? 0 : leftMs === Number.POSITIVE_INFINITY ? 1 : leftMs + 2)
    .varint(appliedIndex)
    .finish()
}

export function readTimeLeft(reader: Reader): TimeLeft {
  const code = reader.varint()
  const appliedIndex = reader.varint()
  reader.end()
  return { leftMs: code === 0 ? undefined : code === 1 ? Number.POSITIVE_INFINITY : code - 2, appliedIndex }
}

/** What a scan returns: whole entries, only keys, or only their number. */
export const ScanForm = { entries: 0, keys: 1, count: 2 } as const
export type ScanForm = (typeof ScanForm)[keyof typeof ScanForm]

/** A request for one page of the keys in [gte, lt). A null `lt` means no upper bound. */
export interface ScanRequest {
  readonly gte: Uint8Array
  readonly lt: Uint8Array | null
  readonly reverse: boolean
  readonly form: ScanForm
  readonly maxEntries: number
  readonly maxBytes: number
  /** The shards to scan. If absent, all shards of the group are scanned. */
  readonly shards?: readonly number[] | undefined
  /** Whether the page may have `isPermanent`. It needs the protocol version `expiryRuleVersion`. */
  readonly asksExpiry?: boolean | undefined
}

const shardsFlag = 16
const asksExpiryFlag = 32
const moreFlag = 1
const permanentFlag = 2

/** Encodes a set of shards as a bitmap. */
function toBits(shards: readonly number[]): Uint8Array {
  const bits = new Uint8Array(shards.length === 0 ? 0 : (Math.max(...shards) >> 3) + 1)
  for (const shard of shards) bits[shard >> 3]! |= 1 << (shard & 7)
  return bits
}

function fromBits(bits: Uint8Array): number[] {
  const shards: number[] = []
  for (let shard = 0; shard < bits.length * 8; shard++) if (bits[shard >> 3]! & (1 << (shard & 7))) shards.push(shard)
  return shards
}

export function writeScanRequest(writer: Writer, request: ScanRequest): void {
  const { shards } = request
  const extras = (shards ? shardsFlag : 0) | (request.asksExpiry ? asksExpiryFlag : 0)
  writer.u8((request.reverse ? 1 : 0) | (request.lt === null ? 2 : 0) | (request.form << 2) | extras).bytes(request.gte)
  if (request.lt !== null) writer.bytes(request.lt)
  writer.varint(request.maxEntries).varint(request.maxBytes)
  if (shards !== undefined) writer.bytes(toBits(shards))
}

export function readScanRequest(reader: Reader): ScanRequest {
  const flags = reader.u8()
  const form = (flags >> 2) & 3
  if (form > ScanForm.count || flags >= 2 * asksExpiryFlag)
    throw new CorruptionError(`Unknown scan flags ${flags}`, 'MALFORMED')
  const gte = reader.bytes()
  const lt = flags & 2 ? null : reader.bytes()
  const maxEntries = reader.varint()
  const maxBytes = reader.varint()
  const shards = flags & shardsFlag ? fromBits(reader.bytes()) : undefined
  reader.end()
  const asksExpiry = (flags & asksExpiryFlag) !== 0
  return { gte, lt, reverse: (flags & 1) !== 0, form: form as ScanForm, maxEntries, maxBytes, shards, asksExpiry }
}

export interface ScanEntry extends ReadResult {
  readonly key: Uint8Array
}

export interface ScanPage {
  /**
   * The entries. Their values are empty if only keys were requested, and the list is empty if a count was requested.
   */
  readonly entries: readonly ScanEntry[]
  /** The number of entries that the page covers. `last` is the key of the last one, or null if there is none. */
  readonly count: number
  readonly last: Uint8Array | null
  /** Whether more keys of the range may follow the last entry. */
  readonly more: boolean
  /** True only if the request has asked, and none of the entries expires. */
  readonly isPermanent?: boolean | undefined
  /** The applied index of the state that the page reflects. */
  readonly appliedIndex: number
}

/** A page as a replica has read it, with its entries in the form of a reply. */
export interface EncodedPage extends Pick<ScanPage, 'count' | 'last' | 'more' | 'isPermanent'> {
  /** Returns the entries, which the next page that is read may overwrite. It can be called only once. */
  readonly takeEntries: () => Uint8Array
}

export function writeScanPage(
  writer: Writer,
  page: EncodedPage | Omit<ScanPage, 'appliedIndex'>,
  appliedIndex: number,
): Writer {
  const { count, last, more } = page
  const entries = 'entries' in page ? page.entries : page.takeEntries()
  writer
    .u8((more ? moreFlag : 0) | (page.isPermanent ? permanentFlag : 0))
    .varint(count)
    .varint(entries.length === 0 ? 0 : count)
  if (entries instanceof Uint8Array) writer.raw(entries)
  else for (const entry of entries) writeReadResult(writer.bytes(entry.key), entry)
  if (entries.length === 0 && count > 0) writer.bytes(last!)
  return writer.varint(appliedIndex)
}

/** The keys and values are copies, which an application may keep and change. */
export function readScanEntries(reader: Reader, count: number): ScanEntry[] {
  const entries: ScanEntry[] = []
  while (entries.length < count) {
    const key = reader.copiedBytes()
    const version = reader.varint()
    if (version === 0) throw new CorruptionError('A scan page contains an absent entry', 'MALFORMED')
    const revision = reader.varint()
    entries.push({ key, value: reader.copiedBytes(), version, revision })
  }
  return entries
}

/** The page keeps nothing of the reader's bytes. */
export function readScanPage(reader: Reader): ScanPage {
  const flags = reader.u8()
  const count = reader.varint()
  const entries = readScanEntries(reader, reader.count(4))
  const last = entries.length < count ? reader.copiedBytes() : (entries.at(-1)?.key ?? null)
  const appliedIndex = reader.varint()
  reader.end()
  return {
    entries,
    count,
    last,
    more: (flags & moreFlag) !== 0,
    isPermanent: (flags & permanentFlag) !== 0,
    appliedIndex,
  }
}

/**
 * The response to a write request: the result of each command, or of as many leading commands as fit in a response, and
 * the log time by which they were applied.
 */
export interface WriteResults {
  readonly results: readonly CommandResult[]
  readonly timeMs: number
}

/** Writes as many leading results as fit in about `maxBytes`, but at least one. */
export function writeResults(
  writer: Writer,
  { results, timeMs }: WriteResults,
  maxBytes = Number.POSITIVE_INFINITY,
): void {
  let count = 0
  for (let bytes = 0; count < results.length && (count === 0 || bytes <= maxBytes); count++)
    bytes += results[count]!.body?.length ?? 0
  writer.varint(count)
  for (let at = 0; at < count; at++) writeResult(writer, results[at]!)
  writer.varint(timeMs)
}

export function readResults(reader: Reader): WriteResults {
  const results: CommandResult[] = []
  for (let left = reader.count(3); left > 0; left--) results.push(readResult(reader))
  const timeMs = reader.varint()
  reader.end()
  return { results, timeMs }
}
