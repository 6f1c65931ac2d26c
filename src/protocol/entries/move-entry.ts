/**
 * The log entries that move a shard from one group to another. machine/moves.ts explains what each does and why it is
 * safe.
 *
 * The format is in docs/internals/log-entries.md.
 */
import { toLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { readStamp } from './command.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
const moveEntryType = 7

export const MoveAction = {
  offer: 1,
  freeze: 2,
  resume: 3,
  release: 4,
  arrive: 5,
  fill: 6,
  install: 7,
  refuse: 8,
  purge: 9,
  purged: 10,
  close: 11,
} as const
export type MoveAction = (typeof MoveAction)[keyof typeof MoveAction]

/**
 * A record of a shard: its key without the shard prefix, as a Latin-1 string, and its bytes, or null if it was deleted.
 */
export type MovedRecord = readonly [key: string, value: Uint8Array | null]

/** A block of the shard's watch history. */
export interface MovedBlock {
  readonly first: number
  readonly last: number
  readonly bytes: number
}

/** The shard-wide state that moves with the records. All times are in the shard's own time. */
export interface MovedShard {
  readonly revision: number
  /** The expiry watermark: the latest session start among the sessions that have expired (machine/sessions.ts). */
  readonly expiryWatermark: number
  readonly forgottenMs: number
  readonly historyUntilMs: number
  /** The downtime that has been counted against the TTLs of its keys. */
  readonly downtimeMs: number
  /** The shard's current time. */
  readonly timeMs: number
  readonly blocks: readonly MovedBlock[]
}

export type MoveStep =
  | {
      readonly action:
        | typeof MoveAction.offer
        | typeof MoveAction.freeze
        | typeof MoveAction.arrive
        | typeof MoveAction.refuse
      /** The other group: the shard's destination or its source. */
      readonly group: number
    }
  | { readonly action: typeof MoveAction.resume | typeof MoveAction.release | typeof MoveAction.purged }
  | { readonly action: typeof MoveAction.fill; readonly part: number; readonly records: readonly MovedRecord[] }
  | {
      readonly action: typeof MoveAction.install
      readonly part: number
      readonly records: readonly MovedRecord[]
      readonly state: MovedShard
    }
  | { readonly action: typeof MoveAction.purge; readonly keys: readonly string[] }
  /** Applies to the whole group. `shards` are the shards that were assigned to it at bootstrap. */
  | { readonly action: typeof MoveAction.close; readonly shards: readonly number[] }

/** `epoch` is the epoch of the move. In an offer it is the shard's epoch, which is 0 if the shard has never moved. */
export type MoveEntry = MoveStep & { readonly stampMs: number; readonly shard: number; readonly epoch: number }

export function isMoveEntry(data: Uint8Array): boolean {
  return data[0] === moveEntryType
}

/** Encodes a move entry. The leader fills in the stamp. */
export function encodeMoveEntry(shard: number, epoch: number, step: MoveStep): Uint8Array {
  const writer = new Writer(64).u8(moveEntryType).u16(0).u32(0).u8(step.action).varint(shard).varint(epoch)
  switch (step.action) {
    case MoveAction.offer:
    case MoveAction.freeze:
    case MoveAction.arrive:
    case MoveAction.refuse:
      return writer.varint(step.group).finish()
    case MoveAction.resume:
    case MoveAction.release:
    case MoveAction.purged:
      return writer.finish()
    case MoveAction.fill:
      writeRecords(writer.varint(step.part), step.records)
      return writer.finish()
    case MoveAction.install: {
      const { revision, expiryWatermark, forgottenMs, historyUntilMs, downtimeMs, timeMs, blocks } = step.state
      writeRecords(writer.varint(step.part), step.records)
      writer.varint(revision).varint(expiryWatermark).varint(forgottenMs).varint(historyUntilMs).varint(timeMs)
      writer.varint(blocks.length)
      for (const { first, last, bytes } of blocks) writer.varint(first).varint(last).varint(bytes)
      if (downtimeMs > 0) writer.varint(downtimeMs)
      return writer.finish()
    }
    case MoveAction.purge:
      writer.varint(step.keys.length)
      for (const key of step.keys) writer.varint(key.length).latin1(key)
      return writer.finish()
    case MoveAction.close:
      writer.varint(step.shards.length)
      for (const each of step.shards) writer.varint(each)
      return writer.finish()
    default:
      return step satisfies never
  }
}

function writeRecords(writer: Writer, records: readonly MovedRecord[]): void {
  writer.varint(records.length)
  for (const [key, value] of records) {
    writer.varint(key.length).latin1(key)
    if (value === null) writer.varint(0)
    else writer.varint(value.length + 1).raw(value)
  }
}

/** Decodes a move entry. Throws CorruptionError `MALFORMED`. */
export function readMoveEntry(data: Uint8Array): MoveEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const action = reader.u8()
  if (action < MoveAction.offer || action > MoveAction.close)
    throw new CorruptionError(`Unknown step ${action} of a shard move`, 'MALFORMED')
  const shard = reader.varint()
  const epoch = reader.varint()
  const step = readStep(reader, action as MoveAction)
  reader.end()
  return { stampMs, shard, epoch, ...step }
}

function readStep(reader: Reader, action: MoveAction): MoveStep {
  switch (action) {
    case MoveAction.offer:
    case MoveAction.freeze:
    case MoveAction.arrive:
    case MoveAction.refuse:
      return { action, group: reader.varint() }
    case MoveAction.resume:
    case MoveAction.release:
    case MoveAction.purged:
      return { action }
    case MoveAction.fill:
      return { action, part: reader.varint(), records: readRecords(reader) }
    case MoveAction.install:
      return { action, part: reader.varint(), records: readRecords(reader), state: readState(reader) }
    case MoveAction.purge: {
      const keys: string[] = []
      for (let left = reader.count(2); left > 0; left--) keys.push(toLatin1(reader.bytes()))
      return { action, keys }
    }
    case MoveAction.close: {
      const shards: number[] = []
      for (let left = reader.count(1); left > 0; left--) shards.push(reader.varint())
      return { action, shards }
    }
    default:
      return action satisfies never
  }
}

function readRecords(reader: Reader): MovedRecord[] {
  const records: MovedRecord[] = []
  for (let left = reader.count(3); left > 0; left--) {
    const key = toLatin1(reader.bytes())
    const length = reader.varint()
    records.push([key, length === 0 ? null : reader.raw(length - 1)])
  }
  return records
}

function readState(reader: Reader): MovedShard {
  const [revision, expiryWatermark, forgottenMs] = [reader.varint(), reader.varint(), reader.varint()]
  const [historyUntilMs, timeMs] = [reader.varint(), reader.varint()]
  const blocks: MovedBlock[] = []
  for (let left = reader.count(3); left > 0; left--)
    blocks.push({ first: reader.varint(), last: reader.varint(), bytes: reader.varint() })
  const downtimeMs = reader.remaining > 0 ? reader.varint() : 0
  return { revision, expiryWatermark, forgottenMs, historyUntilMs, downtimeMs, timeMs, blocks }
}

/** Returns the approximate number of bytes that a record adds to an entry. */
export function movedBytes([key, value]: MovedRecord): number {
  return key.length + (value?.length ?? 0) + 6
}
