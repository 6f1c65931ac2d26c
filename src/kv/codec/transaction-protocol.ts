/**
 * The requests of a transaction that do not go through the log: the validation of its reads, and the claim with which
 * it queues after a conflict. The formats are in docs/internals/kv-protocol.md.
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { Access, KeyRead, TextRange, Ticket } from '../footprint.js'
import {
  readFlag,
  readId,
  readList,
  readName,
  readNumbers,
  readRange,
  readRanges,
  readTicket,
  writeName,
  writeNumbers,
  writeRange,
  writeTicket,
} from './commit-step.js'

/** How long a leader lets a claim wait before it responds that the client must ask again. */
export const claimPollMs = 500
/** How long a granted claim holds back others: twice the duration of the call's last attempt, within these bounds. */
export const minClaimMs = 1000
export const maxClaimMs = 5000

/** Asks whether what a transaction has read in one group is unchanged. `index` is the applied index of each read. */
export interface Validation {
  /** The shards of the keys and ranges. */
  readonly shards: readonly number[]
  /** The attempt whose own locks are to be ignored, if it holds any. */
  readonly id: string | null
  readonly reads: readonly (KeyRead & { readonly index: number })[]
  readonly ranges: readonly (TextRange & { readonly index: number })[]
}

export function encodeValidation({ shards, id, reads, ranges }: Validation): Uint8Array {
  const writer = writeNumbers(new Writer(128), shards).u8(id === null ? 0 : 1)
  writer.latin1(id ?? '').varint(reads.length)
  for (const { name, revision, index } of reads) writeName(writer, name).varint(revision).varint(index)
  writer.varint(ranges.length)
  for (const range of ranges) writeRange(writer, range).varint(range.index)
  return writer.view()
}

export function readValidation(bytes: Uint8Array): Validation {
  const reader = new Reader(bytes)
  const shards = readNumbers(reader)
  const id = readFlag(reader) ? readId(reader) : null
  const reads = readList(reader, 3, () => ({
    name: readName(reader),
    revision: reader.varint(),
    index: reader.varint(),
  }))
  const ranges = readRanges(reader, () => ({ ...readRange(reader), index: reader.varint() }))
  reader.end()
  return { shards, id, reads, ranges }
}

/** Encodes the response to a validation: null if it passed, and otherwise the key, which is empty if it is unknown. */
export function encodeVerdict(conflict: string | null): Uint8Array {
  return (conflict === null ? new Writer(1).u8(0) : writeName(new Writer(64).u8(1), conflict)).view()
}

export function readVerdict(reader: Reader): string | null {
  return readFlag(reader) ? readName(reader) : null
}

/** Claims keys and ranges in one group. It replaces an earlier claim with the same ticket and a lower `attempt`. */
export interface ClaimRequest extends Access {
  /** The shards of the keys and ranges. A request without shards releases the claim. */
  readonly shards: readonly number[]
  readonly ticket: Ticket
  readonly attempt: number
  readonly holdMs: number
}

export function encodeClaim({ shards, ticket, attempt, holdMs, reads, writes, ranges }: ClaimRequest): Uint8Array {
  const writer = writeTicket(writeNumbers(new Writer(128), shards), ticket)
  writer.varint(attempt).varint(holdMs)
  for (const keys of [reads, writes]) {
    writer.varint(keys.length)
    for (const { name } of keys) writeName(writer, name)
  }
  writer.varint(ranges.length)
  for (const range of ranges) writeRange(writer, range)
  return writer.view()
}

export function readClaim(bytes: Uint8Array): ClaimRequest {
  const reader = new Reader(bytes)
  const [shards, ticket, attempt, holdMs] = [readNumbers(reader), readTicket(reader), reader.varint(), reader.varint()]
  if (ticket === null || holdMs > maxClaimMs)
    throw new CorruptionError(`A claim needs a ticket, and can last at most ${maxClaimMs} ms`, 'MALFORMED')
  const readKeys = () => readList(reader, 1, () => ({ name: readName(reader) }))
  const [reads, writes, ranges] = [readKeys(), readKeys(), readRanges(reader, () => readRange(reader))]
  reader.end()
  return { shards, ticket, attempt, holdMs, reads, writes, ranges }
}

/** `refused` means that the leader holds too many claims. */
export const ClaimStatus = { granted: 0, waiting: 1, refused: 2 } as const

export interface ClaimResponse {
  readonly status: number
  /** The highest ticket number that the leader has seen. */
  readonly highestTicket: number
}

export function encodeClaimResponse({ status, highestTicket }: ClaimResponse): Uint8Array {
  return new Writer(10).u8(status).varint(highestTicket).view()
}

export function readClaimResponse(reader: Reader): ClaimResponse {
  return { status: reader.u8(), highestTicket: reader.varint() }
}
