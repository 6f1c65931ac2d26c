/**
 * Access: what a client with rights of its own may ask of the store. (What else it may send: transport/rpc/messenger.ts.)
 *
 * Invariant: whatever is not known to be within the rights is refused, every key that a request names included:
 * conditions and fences tell of keys too.
 */

import { createHash } from 'node:crypto'
import { asBuffer, prefixEnd } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import type { Rights } from '../../transport/transport.js'
import { type Command, CommandType, metaShard, readBatch } from '../kv/codec/command.js'
import { type ReadKey, RequestKind, readReadKeys, readScanRequest } from '../kv/codec/kv-protocol.js'
import { readTransaction } from '../kv/codec/transaction.js'
import { readWatchRequest } from '../kv/codec/watch-protocol.js'

/**
 * Which parts of a request are refused, by their places in it: one client's turn is one request, and what is allowed in
 * it is not to fail with the rest. Throws CorruptionError when it is malformed.
 */
export function refusedParts({ readOnly, prefix }: Rights, kind: RequestKind, payload: Uint8Array): number[] {
  const beginning = asBuffer(prefix)
  const isAllowed = ({ shard, key }: ReadKey): boolean => shard !== metaShard && startsWith(key, beginning)
  switch (kind) {
    case RequestKind.time:
      return []
    case RequestKind.read:
    case RequestKind.lifetime:
      return placesOf(readReadKeys(new Reader(payload)), (key) => !isAllowed(key))
    case RequestKind.write:
      return placesOf(
        readBatch(payload).commands,
        (command) => readOnly || !keysOf(command).every((key) => isAllowed({ shard: command.shard, key })),
      )
    case RequestKind.scan:
      return isRangeWithin(beginning, readScanRequest(new Reader(payload))) ? [] : [0]
    case RequestKind.watch:
      // A range that a list has already was looked at when it came, by the same prefix (`withOwnList`).
      return readWatchRequest(new Reader(payload)).ranges.every((range) => isRangeWithin(beginning, range)) ? [] : [0]
    default:
      return kind satisfies never
  }
}

/**
 * A watch request whose list of ranges has a name of its own for each prefix. What a client began to watch with other
 * rights is unknown then: it is sent again, and looked at again.
 */
export function withOwnList({ prefix }: Rights, payload: Uint8Array): Uint8Array {
  const reader = new Reader(payload)
  const list = createHash('sha256').update(`${reader.varint()} `).update(prefix).digest().readUIntBE(0, 6)
  return new Writer(payload.length + 8).varint(list).raw(reader.raw(reader.remaining)).view()
}

function placesOf<Part>(parts: readonly Part[], isWanted: (part: Part) => boolean): number[] {
  return parts.flatMap((part, place) => (isWanted(part) ? [place] : []))
}

function keysOf(command: Command): Uint8Array[] {
  const { type, key, value, fence } = command
  const keys = fence === undefined ? [] : [fence.key]
  // A lease is named by an id that only who was given it knows.
  if (type === CommandType.lease) return keys
  if (type !== CommandType.transaction) return [...keys, key]
  const { compares, branches } = readTransaction(value!)
  return [...keys, ...[...compares, ...branches[0], ...branches[1]].map((part) => part.key)]
}

function startsWith(key: Uint8Array, prefix: Buffer): boolean {
  return prefix.equals(key.subarray(0, prefix.length))
}

/** Whether all keys in [gte, lt) begin with the prefix. */
function isRangeWithin(
  prefix: Buffer,
  { gte, lt }: { readonly gte: Uint8Array; readonly lt: Uint8Array | null },
): boolean {
  if (prefix.length === 0) return true
  if (!startsWith(gte, prefix) || lt === null) return false
  // The first key after all that begin so is the prefix with its last byte raised, which is where a scan of it ends.
  return startsWith(lt, prefix) || Buffer.compare(lt, prefixEnd(prefix) ?? Buffer.alloc(0)) <= 0
}
