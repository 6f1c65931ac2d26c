/**
 * Admits the KV requests from the network, whether this node serves or relays them, and enforces the permissions of
 * restricted clients. transport/rpc/messenger.ts controls which other messages such a client may send.
 *
 * Invariants:
 * 1. Anything that is not known to be permitted is refused. This covers every key that a request names, because
 *    conditions and fences also reveal information about keys.
 * 2. No restricted client writes the record of a job, whatever its prefix.
 * 3. A transaction without a put or a delete in either branch is a read, although it goes through the log.
 * 4. A read-only client can neither lock nor reserve. It delays writers only by its share of holds (pin-service.ts).
 * 5. A client's prefix also covers the indexes of the views under that prefix.
 */
import { createHash } from 'node:crypto'
import { fromLatin1, prefixEnd } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { Channel, type MessengerFace, type Sender } from '../../transport/rpc/messenger-types.js'
import type { Rights } from '../../transport/transport.js'
import { type Command, CommandType, metaShard, readBatch } from '../entries/command.js'
import { partsOf, readStep, StepAction } from '../entries/commit-step.js'
import { readTransaction, StepKind } from '../entries/transaction.js'
import { type Access, isEmptyRange, type TextRange, textRangeOf } from '../keys/footprint.js'
import type { KeyRange } from '../keys/range-index.js'
import { indexPrefix, jobRecordPrefix, totalsPrefix } from '../keys/reserved-keys.js'
import {
  encodePartIndexes,
  type ReadKey,
  ReplyStatus,
  type RequestHead,
  RequestKind,
  readReadKeys,
  readRequestHead,
  readScanRequest,
} from './kv-protocol.js'
import { encodePinStep, readPinnedRead, readPinStep } from './pin-protocol.js'
import { type ReplyTo, replyWriter } from './replies.js'
import { readReservation, readValidation } from './transaction-protocol.js'
import { readWatchRequest } from './watch-protocol.js'

const jobRecords = Buffer.from(jobRecordPrefix)
const derivedPrefixes = ['', indexPrefix, totalsPrefix].map((each) => Buffer.from(each))

/**
 * Returns the indexes of the parts of a request that are not permitted. A request batches all operations of one client
 * tick, and the permitted ones must not fail with the others. Throws CorruptionError if the request is malformed.
 */
export function refusedParts({ readOnly, prefix }: Rights, kind: RequestKind, payload: Uint8Array): number[] {
  const prefixes = prefixesOf(prefix)
  const isKeyAllowed = (key: Uint8Array) => prefixes.some((allowed) => startsWith(key, allowed))
  const isRangeAllowed = (range: KeyRange) => prefixes.some((allowed) => isRangeWithin(allowed, range))
  const isAllowed = ({ shard, key }: ReadKey): boolean => shard !== metaShard && isKeyAllowed(key)
  const isAccessAllowed = ({ reads, writes, ranges }: Access): boolean =>
    [...reads, ...writes].every(({ name }) => isKeyAllowed(fromLatin1(name))) &&
    !writes.some(({ name }) => name.startsWith(jobRecordPrefix)) &&
    ranges.every(({ gte, lt }) => isRangeAllowed({ gte: fromLatin1(gte), lt: lt === null ? null : fromLatin1(lt) }))
  switch (kind) {
    // The ranges of a pin are cut to the prefix instead (`scopedPayload`).
    case RequestKind.pin:
    case RequestKind.time:
      return []
    case RequestKind.archive:
      return [0]
    case RequestKind.pinnedRead: {
      const { keys, page } = readPinnedRead(payload)
      return (page === null ? keys.every(isAllowed) : isRangeAllowed(page)) ? [] : [0]
    }
    case RequestKind.read:
    case RequestKind.ttl:
      return indexesWhere(readReadKeys(new Reader(payload)), (key) => !isAllowed(key))
    case RequestKind.write:
      return indexesWhere(readBatch(payload).commands, (command) => {
        if (command.type === CommandType.step) {
          const step = readStep(command.value!)
          // An inquiry aborts the transactions of other clients, so only nodes may send one.
          if (readOnly || step.action === StepAction.inquire) return true
          return !partsOf(step, command.shard).every(({ footprint }) => isAccessAllowed(footprint))
        }
        const { read, written } = keysOf(command)
        if (readOnly && (written.length > 0 || command.type === CommandType.lease)) return true
        if (written.some((key) => startsWith(key, jobRecords))) return true
        return ![...read, ...written].every((key) => isAllowed({ shard: command.shard, key }))
      })
    case RequestKind.scan:
      return isRangeAllowed(readScanRequest(new Reader(payload))) ? [] : [0]
    case RequestKind.validate:
      return isAccessAllowed({ ...readValidation(payload), writes: [] }) ? [] : [0]
    case RequestKind.reserve:
      return !readOnly && isAccessAllowed(readReservation(payload)) ? [] : [0]
    case RequestKind.watch:
      // Ranges that are already in the list were checked against the same prefix when they were added
      // (`withScopedList`).
      return readWatchRequest(new Reader(payload)).ranges.every(isRangeAllowed) ? [] : [0]
    default:
      return kind satisfies never
  }
}

/** Rewrites a permitted request whose meaning depends on the client's prefix. */
export function scopedPayload(rights: Rights, kind: RequestKind, payload: Uint8Array): Uint8Array {
  if (kind === RequestKind.watch) return withScopedList(rights, payload)
  if (kind !== RequestKind.pin) return payload
  // A client does not know its prefix, and must not make the replicas keep old versions of other keys.
  const allowed = prefixesOf(rights.prefix).map((gte) => textRangeOf({ gte, lt: prefixEnd(gte) ?? null }))
  const cut = ({ gte, lt }: TextRange) =>
    allowed.map((own) => ({
      gte: gte > own.gte ? gte : own.gte,
      lt: lt === null || (own.lt !== null && own.lt < lt) ? own.lt : lt,
    }))
  const step = readPinStep(payload)
  const pins = step.pins.map(({ id, ranges }) => ({
    id,
    ranges: ranges.flatMap(cut).filter((each) => !isEmptyRange(each)),
  }))
  return encodePinStep({ ...step, pins })
}

const prefixesOf = (prefix: Uint8Array): Buffer[] => derivedPrefixes.map((each) => Buffer.concat([each, prefix]))

/**
 * Rewrites a watch request so that the id of its range list depends on the permitted prefix. Ranges that the client
 * registered under other permissions are then unknown, so it sends them again and they are checked again.
 */
export function withScopedList({ prefix }: Rights, payload: Uint8Array): Uint8Array {
  const reader = new Reader(payload)
  const list = createHash('sha256').update(`${reader.varint()} `).update(prefix).digest().readUIntBE(0, 6)
  return new Writer(payload.length + 8).varint(list).raw(reader.raw(reader.remaining)).view()
}

function indexesWhere<Part>(parts: readonly Part[], matches: (part: Part) => boolean): number[] {
  return parts.flatMap((part, index) => (matches(part) ? [index] : []))
}

/** Returns the keys that a command only reads, and those that it may write. */
function keysOf({ type, key, value, fence }: Command): { read: Uint8Array[]; written: Uint8Array[] } {
  const read = fence === undefined ? [] : [fence.key]
  // The key of a lease command is the lease's id, which only its holder knows.
  if (type === CommandType.lease) return { read, written: [] }
  if (type !== CommandType.transaction) return { read, written: [key] }
  const { compares, branches } = readTransaction(value!)
  const written: Uint8Array[] = []
  for (const compare of compares) read.push(compare.key)
  for (const step of branches.flat()) (step.kind === StepKind.get ? read : written).push(step.key)
  return { read, written }
}

function startsWith(key: Uint8Array, prefix: Buffer): boolean {
  return prefix.equals(key.subarray(0, prefix.length))
}

/** Whether all keys in [gte, lt) start with the prefix. */
function isRangeWithin(prefix: Buffer, { gte, lt }: KeyRange): boolean {
  if (prefix.length === 0) return true
  if (!startsWith(gte, prefix) || lt === null) return false
  // A scan of the whole prefix ends at `prefixEnd`, which does not itself start with the prefix.
  return startsWith(lt, prefix) || Buffer.compare(lt, prefixEnd(prefix) ?? Buffer.alloc(0)) <= 0
}

/**
 * Decodes a request, and enforces its sender's permissions. Returns null if it has refused the request. Throws
 * CorruptionError if the request is malformed.
 */
export function admitRequest(
  messenger: MessengerFace,
  from: Sender,
  reader: Reader,
): { readonly head: RequestHead; readonly payload: Uint8Array; readonly reply: ReplyTo } | null {
  const head = readRequestHead(reader, from.nodeId)
  const reply: ReplyTo = (status, body) => {
    replyWriter.reset()
    replyWriter.varint(head.requestId).u8(status)
    const written = typeof body === 'function' ? body(replyWriter) : replyWriter.raw(body)
    messenger.send(from.address, Channel.kvReply, written.view())
  }
  const payload = reader.raw(reader.remaining)
  const permissions = from.identity?.rights
  if (permissions === undefined) return { head, payload, reply }
  const refused = refusedParts(permissions, head.kind, payload)
  if (refused.length === 0) return { head, payload: scopedPayload(permissions, head.kind, payload), reply }
  reply(ReplyStatus.notAllowed, encodePartIndexes(refused))
  return null
}
