/**
 * The requests of a transaction that do not go through the log: the validation of its reads, and the reservation with
 * which it queues after a conflict. The formats are in docs/internals/kv-protocol.md.
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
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
} from '../entries/commit-step.js'
import { type Access, isSum, type KeyRead, type RangeRead, type Ticket } from '../keys/footprint.js'

/** How long a leader lets a reservation wait before it responds that the client must ask again. */
export const reservationPollMs = 500
/**
 * How long a granted reservation holds back others: twice the duration of the call's last attempt, within these bounds.
 */
export const minReservationMs = 1000
export const maxReservationMs = 5000

/** Asks whether what a transaction has read in one group is unchanged. `index` is the applied index of each read. */
export interface Validation {
  /** The shards of the keys and ranges. */
  readonly shards: readonly number[]
  /** The attempt whose own locks are to be ignored, if it holds any. */
  readonly id: string | null
  readonly reads: readonly (KeyRead & { readonly index: number })[]
  readonly ranges: readonly RangeRead[]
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

/**
 * Reserves keys and ranges in one group. It replaces an earlier reservation with the same ticket and a lower `version`.
 */
export interface ReservationRequest extends Access {
  /** The shards of the keys and ranges. A request without shards releases the reservation. */
  readonly shards: readonly number[]
  readonly ticket: Ticket
  readonly version: number
  readonly holdMs: number
}

export function encodeReservation({
  shards,
  ticket,
  version,
  holdMs,
  reads,
  writes,
  ranges,
}: ReservationRequest): Uint8Array {
  const writer = writeTicket(writeNumbers(new Writer(128), shards), ticket)
  writer.varint(version).varint(holdMs)
  const writeKeys = (keys: Access['reads']) => {
    writer.varint(keys.length)
    for (const { name } of keys) writeName(writer, name)
  }
  writeKeys(reads)
  writeKeys(writes.filter((write) => !write.isSum))
  writer.varint(ranges.length)
  for (const range of ranges) writeRange(writer, range)
  if (writes.some(isSum)) writeKeys(writes.filter(isSum))
  return writer.view()
}

export function readReservation(bytes: Uint8Array): ReservationRequest {
  const reader = new Reader(bytes)
  const [shards, ticket, version, holdMs] = [readNumbers(reader), readTicket(reader), reader.varint(), reader.varint()]
  if (ticket === null || holdMs > maxReservationMs)
    throw new CorruptionError(`A reservation needs a ticket, and can last at most ${maxReservationMs} ms`, 'MALFORMED')
  const readKeys = () => readList(reader, 1, () => ({ name: readName(reader) }))
  const [reads, writes, ranges] = [readKeys(), readKeys(), readRanges(reader, () => readRange(reader))]
  const sums = reader.remaining === 0 ? [] : readKeys().map(({ name }) => ({ name, isSum: true }))
  reader.end()
  return { shards, ticket, version, holdMs, reads, writes: [...writes, ...sums], ranges }
}

/** `refused` means that the leader holds too many reservations. */
export const ReservationStatus = { granted: 0, waiting: 1, refused: 2 } as const

export interface ReservationResponse {
  readonly status: number
  /** The highest ticket number that the leader has seen. */
  readonly highestTicket: number
}

export function encodeReservationResponse({ status, highestTicket }: ReservationResponse): Uint8Array {
  return new Writer(10).u8(status).varint(highestTicket).view()
}

export function readReservationResponse(reader: Reader): ReservationResponse {
  return { status: reader.u8(), highestTicket: reader.varint() }
}
