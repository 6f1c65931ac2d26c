/**
 * Journal: a file of fixed size in front of a database, which makes small writes durable where they stand: an fsync of
 * a file that grows costs three times as much.
 *
 * Invariants:
 * 1. `append` resolves when the record is durable. At most one is under way, and none follows one that failed: of the
 *    records only the last can be torn, and that was never acknowledged.
 * 2. The file has two halves that take turns. The owner calls `turnOver` only when all records of the other half are in
 *    the database.
 * 3. Records start at blocks, so writing one never touches the bytes of another. Each carries the salt of this life of
 *    the journal: what is left of earlier ones, or what a client put into a value, is never taken for a record.
 *
 * Layout: docs/formats.md.
 */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { readU64, writeU64 } from './u64.js'

/** One put, or with a null value one delete. */
export interface Change {
  readonly key: Uint8Array
  readonly value: Uint8Array | null
}

export interface JournalFile {
  /** All that is in the file. */
  read(): Promise<Uint8Array>
  /** Overwrites or extends; durable when it resolves. */
  write(bytes: Uint8Array, position: number): Promise<void>
  close(): Promise<void>
}

const blockBytes = 4096
/** The file is extended by so much at a time, so that hardly any write has to. */
export const extensionBytes = 1024 * 1024
export const saltBytes = 8

export interface JournalOptions {
  readonly file: JournalFile
  /** Bytes that the file has. */
  readonly fileBytes: number
  readonly halfBytes: number
  /** Eight random bytes, new in each life. */
  readonly salt: Uint8Array
}

export class Journal {
  readonly #file: JournalFile
  readonly #halfBytes: number
  readonly #salt: Uint8Array
  readonly #writer = new Writer(64 * 1024)
  #fileBytes: number
  #sequence = 0
  /** Where the next record goes, and where the half ends that it lies in. */
  #position = 0
  #end: number

  constructor({ file, fileBytes, halfBytes, salt }: JournalOptions) {
    this.#file = file
    this.#fileBytes = fileBytes
    this.#halfBytes = halfBytes
    this.#salt = salt
    this.#end = halfBytes
  }

  /** How many records there were in this life. */
  get sequence(): number {
    return this.#sequence
  }

  /** Whether there is room for a record in this half. */
  fits(changes: readonly Change[]): boolean {
    return this.#position + recordBytes(changes) <= this.#end
  }

  /** Goes on at the start of the other half. */
  turnOver(): void {
    this.#position = this.#end === this.#halfBytes ? this.#halfBytes : 0
    this.#end = this.#position + this.#halfBytes
  }

  /** Counts a write that goes past the journal, so that it would be missed. */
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

/** Salt, sequence (8 bytes), length of the changes. */
const headerBytes = saltBytes + 12
const checksumBytes = 4

/** What a record takes of the file. */
export function recordBytes(changes: readonly Change[]): number {
  let bytes = headerBytes + checksumBytes
  // A length is at most 8 bytes.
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
 * What the records after a sequence changed, in their order. Throws CorruptionError when one is damaged that was
 * acknowledged: a later one is there. (Damage to the last one looks like a write that a crash cut short, and is taken
 * for one.)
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
      throw new CorruptionError(`record ${after + 1 + number} of the journal is damaged or missing`)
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
