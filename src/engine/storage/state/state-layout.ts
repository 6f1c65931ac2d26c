/**
 * Where a group's values are stored, and the records that are derived from them (docs/internals/state-format.md).
 *
 * Values are stored in the order of their keys, whatever their shard, so that a scan needs one iterator. Each also has
 * an empty *index entry* under its shard's prefix, through which a single shard is read. A *size record* counts each
 * shard's keys and bytes.
 *
 * Invariants:
 * 1. A value exists if and only if its index entry does. Both are written in the same batch.
 * 2. Other nodes see neither index entries nor size records. In the *transfer form*, which Raft snapshots, moves and
 *    backups use, a value has the key of its index entry. Directories of releases before 0.2.0 are stored in that form.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import type { StateRecord } from './record-table.js'

/** The length of the shard and the type, with which the key of every record starts. */
export const recordPrefixLength = 3
/** The type of an index entry, and of a value in the transfer form. */
export const indexType = 1
/** The type of a size record. It sorts after a shard's other records. */
export const sizeType = 0xfe
/** The prefix of all values. They are in shard ffff, after the group's own records. */
export const valuePrefix = '\xff\xffv'
/** A key that is greater than that of every value. */
export const valuesEnd = '\xff\xffw'

/** An index entry's key holds all its information, so its value is empty. */
export const indexEntry: StateRecord = { encode: () => {}, sizeBytes: 0, isRarelyRead: true, isShared: true }

export function isIndexKey(key: string): boolean {
  return key.charCodeAt(2) === indexType
}

/** Converts the key of an index entry to the key of its value. */
export function valueKeyOf(indexKey: string): string {
  return valuePrefix + indexKey.slice(recordPrefixLength)
}

export function shardOfRecord(key: string): number {
  return key.charCodeAt(0) * 256 + key.charCodeAt(1)
}

export function sizeKey(shard: number): string {
  return String.fromCharCode(shard >> 8, shard & 0xff, sizeType)
}

/** How much a shard holds. */
export interface ShardSize {
  readonly keys: number
  /** The total length of the keys and their values. */
  readonly bytes: number
}

export class SizeRecord implements StateRecord, ShardSize {
  readonly keys: number
  readonly bytes: number
  readonly sizeBytes = 24

  constructor({ keys, bytes }: ShardSize) {
    this.keys = keys
    this.bytes = bytes
  }

  static decode(reader: Reader): SizeRecord {
    const record = new SizeRecord({ keys: reader.varint(), bytes: reader.varint() })
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.varint(this.keys).varint(this.bytes)
  }
}

/**
 * Returns the length of the user's value in an encoded value record (machine/records/value-record.ts). It does not
 * validate the record, so that one malformed record cannot stop a migration.
 */
export function valueLengthOf(record: Uint8Array): number {
  const afterVarint = (start: number): number => {
    let at = start
    while (record[at]! >= 0x80) at++
    return at + 1
  }
  let at = afterVarint(afterVarint(0))
  // An odd first number announces an expiry: a lease id with its length, or a zero and a time.
  if (record[0]! % 2 === 1) at = record[at] === 0 ? afterVarint(at + 1) : at + 1 + (record[at] ?? 0)
  return Math.max(record.length - at, 0)
}
