/**
 * The write-ahead log (WAL): a fixed-size file in front of a database. It makes small writes durable by overwriting the
 * file in place, because an fsync of a growing file costs three times as much.
 *
 * Invariants:
 * 1. `append` resolves when the record is durable. At most one append is in flight, and none follows a failed one. Only
 *    the last record can therefore be torn, and that record was never acknowledged.
 * 2. The file has two halves, which are used alternately. The owner calls `switchHalf` only when the database holds all
 *    records of the other half.
 * 3. Records start at block boundaries, so writing one never touches another. Each record carries a salt that changes
 *    whenever the WAL is opened, so neither old records nor a client's values are ever mistaken for current records.
 *
 * The layout is described in docs/internals/formats.md.
 */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { readU64, writeU64 } from './u64.js'

/** A put, or a delete if `value` is null. */
export interface Change {
  readonly key: Uint8Array
  readonly value: Uint8Array | null
}

export interface WalFile {
  /** Reads the whole file. */
  read(): Promise<Uint8Array>
  /** Overwrites or extends the file. The data is durable when the promise resolves. */
  write(bytes: Uint8Array, position: number): Promise<void>
  close(): Promise<void>
}

const blockBytes = 4096
/** The file grows in steps of this size, so that few writes have to extend it. */
export const extensionBytes = 1024 * 1024
export const saltBytes = 8

export interface WalOptions {
  readonly file: WalFile
  /** The current size of the file. */
  readonly fileBytes: number
  readonly halfBytes: number
  /** Eight random bytes, generated each time the WAL is opened. */
  readonly salt: Uint8Array
}

export class Wal {
  readonly #file: WalFile
  readonly #halfBytes: number
  readonly #salt: Uint8Array
  readonly #writer = new Writer(64 * 1024)
  #fileBytes: number
  #sequence = 0
  /** The offset of the next record. `#end` is the end of the half that contains it. */
  #position = 0
  #end: number

  constructor({ file, fileBytes, halfBytes, salt }: WalOptions) {
    this.#file = file
    this.#fileBytes = fileBytes
    this.#halfBytes = halfBytes
    this.#salt = salt
    this.#end = halfBytes
  }

  /** The sequence number of the last record since the WAL was opened, or 0. */
  get sequence(): number {
    return this.#sequence
  }

  /** Whether a record with these changes fits into the current half. */
  fits(changes: readonly Change[]): boolean {
    return this.#position + recordBytes(changes) <= this.#end
  }

  /** Continues at the start of the other half. */
  switchHalf(): void {
    this.#position = this.#end === this.#halfBytes ? this.#halfBytes : 0
    this.#end = this.#position + this.#halfBytes
  }

  /** Uses up a sequence number for a write that bypasses the WAL, so that recovery detects the loss of that write. */
  skip(): void {
    this.#sequence++
  }

  async append(changes: readonly Change[]): Promise<void> {
    const sequence = ++this.#sequence
    encodeRecord(this.#writer, this.#salt, sequence, changes)
    const record = this.#writer.view()
    const position = this.#position
    this.#position += record.length
    while (this.#fileBytes < this.#position) {
      await this.#file.write(new Uint8Array(extensionBytes), this.#fileBytes)
      this.#fileBytes += extensionBytes
    }
    await this.#file.write(record, position)
  }
}

/** The header holds the salt, the sequence number (8 bytes) and the length of the changes (4 bytes). */
const headerBytes = saltBytes + 12
const checksumBytes = 4

/** Returns an upper bound for the space that a record with these changes occupies in the file. */
export function recordBytes(changes: readonly Change[]): number {
  let bytes = headerBytes + checksumBytes
  // Each of the two lengths takes at most 8 bytes.
  for (const { key, value } of changes) bytes += 16 + key.length + (value?.length ?? 0)
  return Math.ceil(bytes / blockBytes) * blockBytes
}

const padding = new Uint8Array(blockBytes)

function encodeRecord(writer: Writer, salt: Uint8Array, sequence: number, changes: readonly Change[]): void {
  writer.reset()
  writeU64(writer.raw(salt), sequence).u32(0)
  for (const { key, value } of changes) {
    writer.bytes(key)
    if (value === null) writer.varint(0)
    else writer.varint(value.length + 1).raw(value)
  }
  writer.patchU32(headerBytes - 4, writer.length - headerBytes)
  writer.u32(crc32(writer.view()))
  writer.raw(padding.subarray(0, -writer.length & (blockBytes - 1)))
}

/**
 * Returns the changes of all records with a sequence number above `after`, in order. Throws CorruptionError if an
 * acknowledged record is corrupt, which is known when a later record exists. A corrupt last record looks like a write
 * torn by a crash, and is treated as one.
 */
export function recoverChanges(bytes: Uint8Array, salt: Uint8Array, after: number): Change[] {
  const records: { sequence: number; changes: Change[] }[] = []
  for (let at = 0; at + headerBytes + checksumBytes <= bytes.length; at += blockBytes) {
    if (Buffer.compare(bytes.subarray(at, at + saltBytes), salt) !== 0) continue
    const header = new Reader(bytes, at + saltBytes)
    const sequence = readU64(header)
    const start = at + headerBytes
    const end = start + header.u32()
    if (sequence <= after || end + checksumBytes > bytes.length) continue
    if (crc32(bytes.subarray(at, end)) !== new Reader(bytes, end).u32()) continue
    records.push({ sequence, changes: decodeChanges(new Reader(bytes, start, end)) })
  }
  records.sort((left, right) => left.sequence - right.sequence)
  for (const [number, { sequence }] of records.entries())
    if (sequence !== after + 1 + number)
      throw new CorruptionError(
        `Record ${after + 1 + number} of the write-ahead log (the file "journal") is corrupt or missing`,
      )
  return records.flatMap(({ changes }) => changes)
}

function decodeChanges(reader: Reader): Change[] {
  const changes: Change[] = []
  while (reader.remaining > 0) {
    const key = reader.bytes()
    const length = reader.varint()
    changes.push({ key, value: length === 0 ? null : reader.raw(length - 1) })
  }
  return changes
}
