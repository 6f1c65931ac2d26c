/**
 * Reads the log files of a damaged LevelDB, which hold its most recent write batches.
 *
 * Invariants:
 * 1. A batch is used whole or not at all.
 * 2. Batches have consecutive sequence numbers, so every missing batch that a readable one follows is noticed.
 * 3. Only a last record that the end of the file cuts short is taken for an unacknowledged write.
 */
import { closeSync, fstatSync, openSync } from 'node:fs'
import { basename } from 'node:path'
import { toLatin1 } from '../../../../base/bytes.js'
import { Reader } from '../../../../base/codec.js'
import { checkOrRepair, checksumOf } from '../checksum.js'
import { blockBytes, headerBytes, salvageRecords } from '../record-format.js'
import { readTolerantly, succeeds } from './damaged-table.js'
import { compare, type SalvageContext, type Version } from './items.js'

/** Batches whose keys are unknown. They had sequence numbers below `before`. */
export interface LostWrites {
  readonly before: number
  /** What is wrong, as a clause. */
  readonly cause: string
}

export interface LogContent {
  /** The newest version of each key, in key order. */
  readonly versions: readonly Version[]
  /** The most recent loss. */
  readonly lost: LostWrites | undefined
}

/**
 * `paths` are in the order of their numbers. The logs are known to start at or before the sequence number that follows
 * `lastSequence`, which is undefined without a MANIFEST.
 */
export function readLogs(
  paths: readonly string[],
  lastSequence: number | undefined,
  context: SalvageContext,
): LogContent {
  const versions = new Map<string, Version>()
  let lost: LostWrites | undefined
  let next = lastSequence === undefined ? undefined : lastSequence + 1
  /** Damage that no readable batch has followed yet. */
  let openCause: string | undefined
  for (const path of paths) {
    const name = basename(path)
    const bytes = readFile(path)
    const cutAt = repairFragments(bytes, name, context)
    let tail: number | undefined
    for (const record of salvageRecords(bytes)) {
      const batch = record instanceof Uint8Array ? decodeBatch(record) : undefined
      if (tail !== undefined) openCause = `the log ${name} is corrupt at offset ${tail}`
      tail = batch !== undefined ? undefined : 'lostAt' in record ? record.lostAt : 0
      if (batch === undefined) continue
      if (next !== undefined && batch.sequence > next)
        openCause ??= `writes are missing before the end of the log ${name}`
      if (openCause !== undefined) {
        context.onDamage(openCause)
        lost = { before: batch.sequence, cause: openCause }
      }
      openCause = undefined
      next = batch.sequence + batch.versions.length
      for (const version of batch.versions) versions.set(version.key, version)
    }
    if (tail === undefined) continue
    if (cutAt !== tail) openCause = `the log ${name} is corrupt at offset ${tail}`
    else context.onDamage(`the log ${name} ends in the middle of a write, as after a crash before its acknowledgment`)
  }
  if (paths.length === 0) openCause = 'the log file is missing'
  if (versions.size > 0 && next! <= (lastSequence ?? 0)) openCause ??= 'the end of the log is missing'
  if (openCause !== undefined) {
    context.onDamage(openCause)
    lost = { before: Number.POSITIVE_INFINITY, cause: openCause }
  }
  return { versions: [...versions.values()].sort(compare), lost }
}

function readFile(path: string): Buffer {
  const descriptor = openSync(path, 'r')
  try {
    return readTolerantly(descriptor, 0, fstatSync(descriptor).size)
  } finally {
    closeSync(descriptor)
  }
}

/** The types of the fragments that end a record. */
const lastTypes = [1, 4]

/**
 * Corrects single flipped bits in place. If the file ends in the middle of a record that is intact until then, it
 * returns the offset of that record.
 */
function repairFragments(bytes: Buffer, name: string, context: SalvageContext): number | undefined {
  /** The start of the current record, or -1 after a corrupt fragment. */
  let record = 0
  const skipPadding = (at: number) => (blockBytes - (at % blockBytes) < headerBytes ? blockEndOf(at) : at)
  for (let at = 0; at + headerBytes <= bytes.length;) {
    const checksum = bytes.readUInt32LE(at)
    const endOf = () => at + headerBytes + bytes.readUInt16LE(at + 4)
    const fits = () => endOf() <= Math.min(bytes.length, blockEndOf(at))
    let state = fits() ? checkOrRepair(bytes.subarray(at + 6, endOf()), checksum) : 'corrupt'
    // The checksum does not cover the length.
    for (let bit = 0; bit < 16 && state === 'corrupt'; bit++) {
      bytes[at + 4 + (bit >> 3)]! ^= 1 << (bit & 7)
      if (fits() && checksumOf(bytes, at + 6, endOf()) === checksum) state = 'repaired'
      else bytes[at + 4 + (bit >> 3)]! ^= 1 << (bit & 7)
    }
    if (state === 'corrupt') {
      const type = bytes[at + 6]!
      if (endOf() > bytes.length && endOf() <= blockEndOf(at) && type >= 1 && type <= 4) break
      record = -1
      at = blockEndOf(at)
      continue
    }
    if (state === 'repaired') {
      bytes.writeUInt32LE(checksumOf(bytes, at + 6, endOf()), at)
      context.onDamage(`a flipped bit in the record at offset ${at} of ${name} was corrected`)
    }
    const endsRecord = lastTypes.includes(bytes[at + 6]!)
    at = skipPadding(endOf())
    if (endsRecord) record = at
  }
  return record < 0 ? undefined : record
}

const blockEndOf = (at: number) => at - (at % blockBytes) + blockBytes

/** Decodes a write batch (`db/write_batch.cc`). Returns undefined if it is malformed. */
function decodeBatch(record: Uint8Array): { readonly sequence: number; readonly versions: Version[] } | undefined {
  if (record.length < 12) return undefined
  const head = Buffer.from(record.subarray(0, 12))
  const sequence = Number(head.readBigUInt64LE(0))
  const versions: Version[] = []
  const isParsed = succeeds(() => {
    for (const reader = new Reader(record, 12); reader.remaining > 0;) {
      const isPut = reader.u8() === 1
      const key = toLatin1(reader.bytes())
      const value = isPut ? reader.bytes() : null
      versions.push({ key, sequence: sequence + versions.length, value, rank: Number.NEGATIVE_INFINITY })
    }
  })
  return isParsed && versions.length === head.readUInt32LE(8) ? { sequence, versions } : undefined
}
