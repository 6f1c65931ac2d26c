/**
 * The messages behind `kv.snapshot()`. A pin is one group's part of a snapshot: a position in its log at which some
 * ranges stay readable. docs/internals/pins.md has the protocol and the formats.
 *
 * Invariant: a step has the same bytes as a request and as a log entry, apart from the leader's stamp.
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { readStamp } from '../entries/command.js'
import { readId, readList, readNumbers, readRange, writeNumbers, writeRange } from '../entries/commit-step.js'
import type { TextRange } from '../keys/footprint.js'
import { type ReadKey, readReadKeys, readScanRequest, type ScanRequest } from './kv-protocol.js'

const pinEntryType = 8
/** The size of the id of a pin, and of a holder. */
export const pinIdBytes = 16
export const maxPinsPerStep = 128
/** The longest time for which a leader holds its responses for one snapshot. */
export const maxHoldMs = 500
/** A holder that has not renewed its pin for this long is presumed dead. */
export const pinGraceMs = 60_000
/** A job has one range for each of its inputs, and `getMany` has several around its keys. Others have up to four. */
export const maxRangesPerPin = 16

export const PinAction = { begin: 1, confirm: 2, renew: 3, release: 4 } as const

/**
 * What pins are for: to be read, to be read and then watched from their cursor, or only to establish a point in time.
 */
export const PinPurpose = { read: 0, watch: 1, point: 2 } as const
export type PinPurpose = (typeof PinPurpose)[keyof typeof PinPurpose]

export interface PinStep {
  readonly action: (typeof PinAction)[keyof typeof PinAction]
  /** The reader that keeps the pins open. */
  readonly holder: string
  /** Only `begin` has ranges. */
  readonly pins: readonly { readonly id: string; readonly ranges: readonly TextRange[] }[]
  readonly shards?: readonly number[]
  /** For `begin`, how long responses may be held. For `confirm`, not 0 if they must have been held until now. */
  readonly holdMs?: number
  readonly purpose?: PinPurpose
  /** For `confirm`, the index at which the pins began. */
  readonly index?: number
  /** For `confirm`, the short ids of the prepared transactions that belong to the snapshot. */
  readonly committed?: readonly string[]
}

/** What a group knows about the position of some pins. It is sent as JSON. */
export interface PinReport {
  readonly index: number
  readonly revisions: readonly (readonly [shard: number, revision: number])[]
  /** Only for the purpose `watch`. */
  readonly runs?: readonly (readonly [shard: number, run: number])[]
  /** The own time of each shard in `revisions`. */
  readonly timesMs: readonly number[]
  /** The short ids of the commit records at that position. */
  readonly commits: readonly string[]
  /** The prepared parts that must be decided or resolved before the pins can be read. */
  readonly parts: readonly { readonly id: string; readonly home: number }[]
  /** The later revisions that belong to the snapshot, because they resolved one of its transactions. */
  readonly resolved: readonly (readonly [shard: number, revision: number])[]
}

/** `reason` follows "group <id>" in an error message. */
export interface PinRefusal {
  readonly reason: string
  readonly waitMs: number
}

export function isPinEntry(data: Uint8Array): boolean {
  return data[0] === pinEntryType
}

export function encodePinStep(step: PinStep): Uint8Array {
  const { pins, shards = [], holdMs = 0, purpose = PinPurpose.read, index = 0, committed = [] } = step
  const writer = new Writer().u8(pinEntryType).u16(0).u32(0).u8(step.action).latin1(step.holder).varint(pins.length)
  for (const { id, ranges } of pins) {
    writer.latin1(id).varint(ranges.length)
    for (const range of ranges) writeRange(writer, range)
  }
  writeNumbers(writer, shards).varint(holdMs).u8(purpose).varint(index).varint(committed.length)
  for (const id of committed) writer.text(id)
  return writer.finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readPinStep(data: Uint8Array): Required<PinStep> & { readonly stampMs: number } {
  if (!isPinEntry(data)) throw malformed()
  const reader = new Reader(data, 1)
  const readPin = () => ({ id: readId(reader), ranges: readList(reader, 2, () => readRange(reader)) })
  const step = {
    stampMs: readStamp(reader),
    action: reader.u8() as PinStep['action'],
    holder: readId(reader),
    pins: readList(reader, pinIdBytes, readPin),
    shards: readNumbers(reader),
    holdMs: reader.varint(),
    purpose: reader.u8() as PinPurpose,
    index: reader.varint(),
    committed: readList(reader, 1, () => reader.text()),
  }
  reader.end()
  const { action, pins, holdMs, purpose } = step
  if (action < PinAction.begin || action > PinAction.release) throw malformed()
  if (holdMs > maxHoldMs || purpose > PinPurpose.point) throw malformed()
  if (pins.length === 0 || pins.length > maxPinsPerStep || pins.some(({ ranges }) => ranges.length > maxRangesPerPin))
    throw malformed()
  return step
}

/** A read of `values` without keys only asks whether a replica has the pin. */
export const PinnedForm = { values: 1, expiries: 2, page: 3 } as const
export type PinnedForm = (typeof PinnedForm)[keyof typeof PinnedForm]

/**
 * The first byte of the reply to a pinned read. The replica is `behind` the pin or its transactions, or has passed it
 * but finds it `unknown`, or knows why it has `ended`.
 */
export const PinnedOutcome = { served: 0, behind: 1, unknown: 2, ended: 3 } as const

export interface PinnedRead {
  readonly id: string
  readonly index: number
  readonly form: PinnedForm
  readonly keys: readonly ReadKey[]
  readonly page: ScanRequest | null
}

/** Starts a pinned read. The keys or the scan request must follow. */
export function writePinnedHead(id: string, index: number, form: PinnedForm): Writer {
  return new Writer().latin1(id).varint(index).u8(form)
}

/** Throws CorruptionError `MALFORMED`. */
export function readPinnedRead(payload: Uint8Array): PinnedRead {
  const reader = new Reader(payload)
  const [id, index, form] = [readId(reader), reader.varint(), reader.u8()]
  if (form === PinnedForm.page) return { id, index, form, keys: [], page: readScanRequest(reader) }
  if (form !== PinnedForm.values && form !== PinnedForm.expiries) throw malformed()
  return { id, index, form, keys: readReadKeys(reader), page: null }
}

/** The time that a key had left at the snapshot. It is Infinity for a key without expiry. */
export interface KeyExpiry {
  readonly ttlMs: number
  readonly isLeased: boolean
}

export function writeKeyExpiry(writer: Writer, expiry: KeyExpiry | undefined): void {
  if (expiry === undefined) writer.u8(0)
  else if (expiry.ttlMs === Number.POSITIVE_INFINITY) writer.u8(1)
  else writer.u8(expiry.isLeased ? 3 : 2).varint(expiry.ttlMs)
}

export function readKeyExpiry(reader: Reader): KeyExpiry | undefined {
  const kind = reader.u8()
  if (kind === 0) return undefined
  return { ttlMs: kind === 1 ? Number.POSITIVE_INFINITY : reader.varint(), isLeased: kind === 3 }
}

const malformed = () => new CorruptionError('The snapshot request is not valid', 'MALFORMED')
