/**
 * Encodes the keys and values of the log database: records, bases, hard states and corruption markers
 * (docs/internals/formats.md).
 *
 * Invariant: every value ends with a checksum of the preceding bytes. A mismatch throws CorruptionError, and the value
 * is never used.
 */
import { crc32 } from 'node:zlib'
import { Reader, type Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { decodeConfiguration, decodeEntries, encodeConfiguration, encodeEntries } from '../../../raft/message-codec.js'
import type { Configuration, Entry, HardState } from '../../../raft/types.js'
import { readU64 } from '../leveldb/u64.js'

const KeyType = { hardState: 0x01, record: 0x02, base: 0x03, corruption: 0x04 } as const
type GroupKeyType = Exclude<keyof typeof KeyType, 'record'>

const recordVersion = 1
const baseVersion = 1

/** The index just before the log's first entry, with its term and the configuration in effect at that index. */
export interface LogBase {
  readonly index: number
  readonly term: number
  readonly configuration: Configuration
}

/** Returns the key of a value that exists once per group. */
export function groupKey(type: GroupKeyType, group: number): Uint8Array {
  return Buffer.from([KeyType[type], group >> 8, group & 0xff])
}

export function recordKey(group: number, firstIndex: number): Uint8Array {
  const key = Buffer.alloc(11)
  key[0] = KeyType.record
  key.writeUInt16BE(group, 1)
  key.writeUInt32BE(Math.floor(firstIndex / 0x100000000), 3)
  key.writeUInt32BE(firstIndex % 0x100000000, 7)
  return key
}

/** Returns the exclusive upper bound of a group's record keys. */
export function recordsEnd(group: number): Uint8Array {
  return group === 0xffff ? Buffer.from([KeyType.record + 1]) : recordKey(group + 1, 0)
}

export function indexOfKey(key: Uint8Array): number {
  return readU64(new Reader(key, 3))
}

/** Returns the checksum stored in a value's last four bytes. */
export function checksumOf(value: Uint8Array): number {
  return new Reader(value, value.length - 4).u32()
}

/**
 * Appends the checksum to the writer's contents, and returns a view that is valid until the writer is reused. A view
 * suffices because batches copy their input, and allocating memory for large records would be the largest cost here.
 */
function seal(writer: Writer): Uint8Array {
  return writer.u32(crc32(writer.view())).view()
}

/** Verifies a value's checksum and returns a reader for its contents. `label` names the value in errors. */
function checkedReader(bytes: Uint8Array, label: string): Reader {
  const end = bytes.length - 4
  if (end < 0 || crc32(bytes.subarray(0, end)) !== checksumOf(bytes))
    throw new CorruptionError(`The ${label} has a wrong checksum`)
  return new Reader(bytes, 0, end)
}

export function encodeRecord(writer: Writer, previousChecksum: number, entries: readonly Entry[]): Uint8Array {
  writer.reset()
  writer.u8(recordVersion).u32(previousChecksum)
  encodeEntries(writer, entries)
  return seal(writer)
}

export interface LogRecord {
  readonly entries: readonly Entry[]
  readonly bytes: number
  readonly checksum: number
  readonly previousChecksum: number
}

export function decodeRecord(group: number, key: Uint8Array, value: Uint8Array): LogRecord {
  const label = `log record of group ${group} at index ${indexOfKey(key)}`
  const reader = checkedReader(value, label)
  const version = reader.u8()
  if (version !== recordVersion) throw new CorruptionError(`The ${label} has unknown version ${version}`)
  const previousChecksum = reader.u32()
  const entries = decodeEntries(reader)
  reader.end()
  // Verify the key too: a valid record under the wrong key is corruption (hazard d7).
  if (entries.length === 0 || entries[0]!.index !== indexOfKey(key))
    throw new CorruptionError(`The ${label} holds entries that do not start at that index`)
  return { entries, bytes: value.length, checksum: checksumOf(value), previousChecksum }
}

export function encodeHardState(writer: Writer, { term, vote }: HardState): Uint8Array {
  writer.reset()
  writer.varint(term).text(vote ?? '')
  return seal(writer)
}

export function decodeHardState(group: number, bytes: Uint8Array | undefined): HardState {
  if (bytes === undefined) return { term: 0, vote: null }
  const reader = checkedReader(bytes, `hard state of group ${group}`)
  const term = reader.varint()
  const vote = reader.text()
  reader.end()
  return { term, vote: vote === '' ? null : vote }
}

export interface StoredBase extends LogBase {
  /**
   * The first index of the record in which the log starts. Earlier records are leftovers from compactions. It is
   * greater than `index` if the log starts at a record boundary or has no records.
   */
  readonly recordsFrom: number
  /** The checksum that the first record stores for its predecessor. */
  readonly previousChecksum: number
}

export function encodeBase(
  writer: Writer,
  { index, term, configuration, recordsFrom, previousChecksum }: StoredBase,
): Uint8Array {
  writer.reset()
  writer
    .u8(baseVersion)
    .varint(index)
    .varint(term)
    .varint(recordsFrom)
    .u32(previousChecksum)
    .bytes(encodeConfiguration(configuration))
  return seal(writer)
}

export function decodeBase(group: number, bytes: Uint8Array): StoredBase {
  const label = `log base of group ${group}`
  const reader = checkedReader(bytes, label)
  const version = reader.u8()
  if (version !== baseVersion) throw new CorruptionError(`The ${label} has unknown version ${version}`)
  const index = reader.varint()
  const term = reader.varint()
  const recordsFrom = reader.varint()
  const previousChecksum = reader.u32()
  const configuration = decodeConfiguration(reader.bytes())
  reader.end()
  return { index, term, configuration, recordsFrom, previousChecksum }
}

export function encodeText(writer: Writer, text: string): Uint8Array {
  writer.reset()
  writer.text(text)
  return seal(writer)
}

export function decodeText(bytes: Uint8Array, label: string): string {
  const reader = checkedReader(bytes, label)
  const text = reader.text()
  reader.end()
  return text
}
