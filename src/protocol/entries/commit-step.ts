/**
 * The encoding of the steps with which a transaction over any keys commits (docs/internals/transactions.md). A step is
 * the value of a command, so it is routed, retried and deduplicated like any write. The format is in
 * docs/internals/log-entries.md.
 *
 * Invariant: a step that `readStep` accepts can be applied to any state.
 */
import { createHash } from 'node:crypto'
import { toLatin1 } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import {
  type Footprint,
  type KeyRead,
  type KeyWrite,
  keepExpiry,
  maxRanges,
  type RangeRead,
  type TextRange,
  type Ticket,
} from '../keys/footprint.js'
import { readExpiry, writeExpiry } from './expiry.js'
import { parseInteger } from './integer.js'

/** The length of an attempt's id, and of the owner of a ticket. Both are random, and only their client knows them. */
export const transactionIdBytes = 16
/** How long a prepared part, and a commit record, are left to their client before a leader finishes the transaction. */
export const recoveryDelayMs = 1000
/** A client whose commits are slow may ask for a delay of up to this. */
export const maxRecoveryDelayMs = 8000

const maxFingerprintBytes = 64
const CommitFlag = { prepared: 1, scanned: 2, predicted: 4 } as const

export const StepAction = { prepare: 1, commit: 2, resolve: 3, inquire: 4, forget: 5 } as const

/**
 * What the leader knew about a step when it proposed it. It is the step's first byte. The state machine acts on it only
 * after deduplication, because an earlier copy of the step may have succeeded.
 */
export const StepMark = {
  none: 0,
  /** A call with an earlier ticket has reserved one of the keys, or a scanned range has changed. */
  conflict: 1,
  /** The step names a shard that the group never had, or has scanned in another group. */
  foreign: 2,
} as const

/** The outcome of a step. It is returned in the `version` of a result with the status `ok`. */
export const StepOutcome = {
  /**
   * For a commit, `revision` is the home's, and the body lists the revisions of the reads that have a fingerprint. For
   * an inquiry, it means that the transaction has committed.
   */
  done: 0,
  /** A key has changed, is locked or is reserved. The body is the key, if it is known. */
  conflict: 1,
  /** The home has another generation, which is in `revision`. For an inquiry, the transaction will never commit. */
  aborted: 2,
  /** One of a commit's shards is in another group. */
  moved: 3,
  /** The shard holds as many prepared parts or commit records as it may. */
  full: 4,
  leaseLost: 5,
  leaseFull: 6,
  /** The key of a sum, which is the body, holds no integer, or the result would be out of range. */
  sumRefused: 7,
} as const
export type StepOutcome = (typeof StepOutcome)[keyof typeof StepOutcome]

/** Checks the footprint in the command's shard, and locks it. */
export interface PrepareStep {
  readonly action: typeof StepAction.prepare
  readonly id: string
  readonly ticket: Ticket | null
  /** The shard whose log decides the transaction, and its generation as the client knows it. */
  readonly home: number
  readonly generation: number
  readonly recoveryDelayMs: number
  readonly footprint: Footprint
}

export interface ShardFootprint {
  readonly shard: number
  readonly footprint: Footprint
}

/** Decides the transaction in its home, the command's shard, and applies its parts in the home's group. */
export interface CommitStep {
  readonly action: typeof StepAction.commit
  readonly ticket: Ticket | null
  /** Null if nothing was prepared. `shards` are those whose prepared parts have writes. */
  readonly prepared: { readonly id: string; readonly generation: number; readonly shards: readonly number[] } | null
  readonly parts: readonly ShardFootprint[]
  /** The ranges that the leader must check before it proposes the step, and the group that served them. */
  readonly scanned?: { readonly group: number; readonly ranges: readonly RangeRead[] } | undefined
}

export type Step =
  | PrepareStep
  | CommitStep
  /** Applies or discards a prepared part, and unlocks it. */
  | { readonly action: typeof StepAction.resolve; readonly id: string; readonly isCommitted: boolean }
  /** Asks the home for the decision, and aborts the transaction if there is none. */
  | { readonly action: typeof StepAction.inquire; readonly id: string; readonly generation: number }
  /** Deletes the commit records of transactions whose parts have all been resolved. */
  | { readonly action: typeof StepAction.forget; readonly ids: readonly string[] }

export function encodeStep(step: Step): Uint8Array {
  const writer = new Writer(128).u8(StepMark.none).u8(step.action)
  switch (step.action) {
    case StepAction.prepare:
      writeTicket(writer.latin1(step.id), step.ticket)
      writeFootprint(writer.varint(step.home).varint(step.generation).varint(step.recoveryDelayMs), step.footprint, {
        respectsGuards: true,
      })
      break
    case StepAction.commit:
      writeCommit(writer, step)
      break
    case StepAction.resolve:
      writer.latin1(step.id).u8(step.isCommitted ? 1 : 0)
      break
    case StepAction.inquire:
      writer.latin1(step.id).varint(step.generation)
      break
    default:
      writeIds(writer, step.ids)
  }
  return writer.view()
}

const hasFingerprint = ({ footprint }: ShardFootprint) => footprint.reads.some(({ fingerprint }) => fingerprint)

function writeCommit(writer: Writer, { ticket, prepared, parts, scanned }: CommitStep): void {
  const isPredicted = parts.some(hasFingerprint)
  writeTicket(writer, ticket).u8(
    (prepared ? CommitFlag.prepared : 0) |
      (scanned ? CommitFlag.scanned : 0) |
      (isPredicted ? CommitFlag.predicted : 0),
  )
  if (prepared !== null) writeNumbers(writer.latin1(prepared.id).varint(prepared.generation), prepared.shards)
  writer.varint(parts.length)
  for (const { shard, footprint } of parts)
    writeFootprint(writer.varint(shard), footprint, { isPredicted, respectsGuards: true })
  if (scanned === undefined) return
  writer.varint(scanned.group).varint(scanned.ranges.length)
  for (const range of scanned.ranges) writeRange(writer, range).varint(range.index)
}

function readCommit(reader: Reader): CommitStep {
  const ticket = readTicket(reader)
  const flags = reader.u8()
  if (flags >= 2 * CommitFlag.predicted) throw malformed(`Unknown flags ${flags} of a commit`)
  const prepared =
    flags & CommitFlag.prepared
      ? { id: readId(reader), generation: reader.varint(), shards: readNumbers(reader) }
      : null
  const isPredicted = (flags & CommitFlag.predicted) !== 0
  const parts = readList(reader, 4, () => ({ shard: reader.varint(), footprint: readFootprint(reader, isPredicted) }))
  if (isPredicted && !parts.some(hasFingerprint)) throw malformed('A commit with predictions has none')
  const action = StepAction.commit
  if (!(flags & CommitFlag.scanned)) return { action, ticket, prepared, parts }
  const readScan = () => ({ gte: readName(reader), lt: readName(reader) || null, index: reader.varint() })
  return { action, ticket, prepared, parts, scanned: { group: reader.varint(), ranges: readRanges(reader, readScan) } }
}

/** Returns the action of an encoded step. */
export function actionOf(step: Uint8Array): number | undefined {
  return step[1]
}

/** Decodes a step. Its values are views of `bytes`. Throws CorruptionError `MALFORMED`. */
export function readStep(bytes: Uint8Array): Step {
  const reader = new Reader(bytes)
  if (reader.u8() > StepMark.foreign) throw malformed(`Unknown mark ${bytes[0]} of a commit step`)
  const step = readAction(reader, reader.u8())
  reader.end()
  return step
}

function readAction(reader: Reader, action: number): Step {
  switch (action) {
    case StepAction.prepare: {
      const [id, ticket, home, generation] = [readId(reader), readTicket(reader), reader.varint(), reader.varint()]
      const delayMs = reader.varint()
      if (delayMs > maxRecoveryDelayMs) throw malformed(`A recovery delay of ${delayMs} ms is too long`)
      return { action, id, ticket, home, generation, recoveryDelayMs: delayMs, footprint: readFootprint(reader) }
    }
    case StepAction.commit:
      return readCommit(reader)
    case StepAction.resolve:
      return { action, id: readId(reader), isCommitted: readFlag(reader) }
    case StepAction.inquire:
      return { action, id: readId(reader), generation: reader.varint() }
    case StepAction.forget:
      return { action, ids: readIds(reader) }
    default:
      throw malformed(`Unknown commit step ${action}`)
  }
}

/** Returns the keys and ranges that a step names, by shard. `shard` is that of its command. */
export function partsOf(step: Step, shard: number): readonly ShardFootprint[] {
  if (step.action === StepAction.prepare) return [{ shard, footprint: step.footprint }]
  if (step.action !== StepAction.commit) return []
  const { parts, scanned } = step
  return scanned ? [...parts, { shard, footprint: { reads: [], writes: [], ranges: scanned.ranges } }] : parts
}

const WriteKind = { delete: 0, put: 1, putExpiring: 2, putKeepingExpiry: 3 } as const
/** A flag on the kind of a put: its `viewLength` follows. */
const viewLengthFlag = 4
/** A flag on the kind of a put: it is a sum. */
const sumFlag = 8

/** With `respectsGuards`, each put has a `viewLength`. A part that has been prepared needs none. */
export function writeFootprint(
  writer: Writer,
  { reads, writes, ranges }: Footprint,
  { isPredicted = false, respectsGuards = false } = {},
): void {
  writer.varint(reads.length)
  for (const { name, revision, fingerprint = '' } of reads) {
    writeName(writer, name).varint(revision)
    if (isPredicted) writeName(writer, fingerprint)
  }
  writer.varint(writes.length)
  for (const write of writes) writeWrite(writeName(writer, write.name), write, respectsGuards)
  writer.varint(ranges.length)
  for (const range of ranges) writeRange(writer, range)
}

export function readFootprint(reader: Reader, isPredicted = false): Footprint {
  const reads = readList(reader, 2, (): KeyRead => {
    const name = readName(reader)
    const revision = reader.varint()
    const fingerprint = isPredicted ? readName(reader) : ''
    if (fingerprint.length > maxFingerprintBytes) throw malformed(`A fingerprint has ${fingerprint.length} bytes`)
    return fingerprint === '' ? { name, revision } : { name, revision, fingerprint }
  })
  const writes = readList(reader, 2, () => readWrite(reader))
  return { reads, writes, ranges: readRanges(reader, () => readRange(reader)) }
}

function writeWrite(writer: Writer, { value, expiry, viewLength = 0, isSum }: KeyWrite, respectsGuards: boolean): void {
  if (value === null) return void writer.u8(WriteKind.delete)
  const kind =
    expiry === undefined ? WriteKind.put : expiry === keepExpiry ? WriteKind.putKeepingExpiry : WriteKind.putExpiring
  writer.u8(kind | (respectsGuards ? viewLengthFlag : 0) | (isSum ? sumFlag : 0))
  if (respectsGuards) writer.varint(viewLength)
  writer.bytes(value)
  if (expiry !== undefined && expiry !== keepExpiry) writeExpiry(writer, expiry)
}

function readWrite(reader: Reader): KeyWrite {
  const name = readName(reader)
  const head = reader.u8()
  const kind = head & ~(viewLengthFlag | sumFlag)
  if (kind > WriteKind.putKeepingExpiry || (kind === WriteKind.delete && head !== kind))
    throw malformed(`Unknown write ${head} in a transaction`)
  const viewLength = head & viewLengthFlag ? reader.varint() : undefined
  const value = kind === WriteKind.delete ? null : reader.bytes()
  const expiry =
    kind === WriteKind.putExpiring ? readExpiry(reader) : kind === WriteKind.putKeepingExpiry ? keepExpiry : undefined
  const write: KeyWrite = viewLength === undefined ? { name, value, expiry } : { name, value, expiry, viewLength }
  if (!(head & sumFlag)) return write
  if (parseInteger(value!) === null) throw malformed('The amount of a sum is not an integer of at most 64 bits')
  return { ...write, isSum: true }
}

/** An empty upper bound stands for none, because a range that ends there would be empty. */
export function writeRange(writer: Writer, { gte, lt }: TextRange): Writer {
  return writeName(writeName(writer, gte), lt ?? '')
}

export function readRange(reader: Reader): TextRange {
  return { gte: readName(reader), lt: readName(reader) || null }
}

export function readRanges<Range>(reader: Reader, readItem: () => Range): Range[] {
  const ranges = readList(reader, 2, readItem)
  if (ranges.length > maxRanges) throw malformed(`A transaction has ${ranges.length} ranges, the limit is ${maxRanges}`)
  return ranges
}

export function writeTicket(writer: Writer, ticket: Ticket | null): Writer {
  return ticket === null ? writer.varint(0) : writer.varint(ticket.number).latin1(ticket.owner)
}

export function readTicket(reader: Reader): Ticket | null {
  const number = reader.varint()
  return number === 0 ? null : { number, owner: readId(reader) }
}

export function writeName(writer: Writer, name: string): Writer {
  return writer.varint(name.length).latin1(name)
}

export function readName(reader: Reader): string {
  return reader.latin1()
}

export function readId(reader: Reader): string {
  return toLatin1(reader.raw(transactionIdBytes))
}

export function writeIds(writer: Writer, ids: readonly string[]): Writer {
  return writer.varint(ids.length).latin1(ids.join(''))
}

export function readIds(reader: Reader): string[] {
  return readList(reader, transactionIdBytes, () => readId(reader))
}

export function writeNumbers(writer: Writer, numbers: readonly number[]): Writer {
  writer.varint(numbers.length)
  for (const number of numbers) writer.varint(number)
  return writer
}

export function readNumbers(reader: Reader): number[] {
  return readList(reader, 1, () => reader.varint())
}

export function readFlag(reader: Reader): boolean {
  const flag = reader.u8()
  if (flag > 1) throw malformed(`Expected a flag of 0 or 1, got ${flag}`)
  return flag === 1
}

/** Reads a count, and then that many items of at least `minBytes` each. */
export function readList<Item>(reader: Reader, minBytes: number, readItem: () => Item): Item[] {
  const items: Item[] = []
  for (let left = reader.count(minBytes); left > 0; left--) items.push(readItem())
  return items
}

function malformed(message: string): CorruptionError {
  return new CorruptionError(message, 'MALFORMED')
}

const digestBytes = 32

/** Identifies the content of a key in at most `maxFingerprintBytes` Latin-1 characters. */
export function fingerprintOf({ version, value }: { readonly version: number; readonly value: Uint8Array }): string {
  if (value.length <= digestBytes) return `${version}=${toLatin1(value)}`
  return `${version}#${toLatin1(createHash('sha256').update(value).digest())}`
}
