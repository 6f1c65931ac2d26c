/**
 * The checksum of a record in the state database. The stock LevelDB never verifies its own, and gives damaged records
 * valid ones when it compacts them.
 *
 * Invariant: every stored value ends with the CRC-32 of its database key and its preceding bytes, and no value is used
 * before that checksum has been verified. A valid value under the wrong key is therefore detected too.
 */

import { asBuffer, fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { crc32Of } from '../../../base/checksum.js'
import { Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { DatabaseBatch, DatabaseReader } from '../leveldb/database.js'
import { corruptRecord } from './corrupt-record.js'
import type { StateRecord } from './record-table.js'

export const checksumBytes = 4
/** The CRC-32 of any bytes that are followed by their own CRC-32, low byte first. */
const residue = 0x2144df1c

/** Adds records with their checksums to a batch. */
export class RecordBatch {
  readonly #batch: DatabaseBatch
  /** Holds the key and the value of one record, so that a single call computes the checksum. */
  readonly #writer = new Writer(4096)
  /** The size of the keys and values that were added. */
  bytes = 0

  constructor(batch: DatabaseBatch) {
    this.#batch = batch
  }

  /** `key` is the whole database key, as a latin1 string. */
  put(key: string, record: Pick<StateRecord, 'encode'> | Uint8Array): void {
    const writer = this.#writer
    writer.reset()
    writer.latin1(key)
    if (record instanceof Uint8Array) writer.raw(record)
    else record.encode(writer)
    const { length } = writer
    const bytes = asBuffer(writer.u32(0).view())
    bytes.writeUInt32LE(crc32Of(bytes, 0, length), length)
    this.#batch.put(bytes.subarray(0, key.length), bytes.subarray(key.length))
    this.bytes += bytes.length
  }

  del(key: string): void {
    this.#batch.del(fromLatin1(key))
    this.bytes += key.length
  }

  /** Writes the batch durably. `DatabaseBatch` describes `whileWaiting`. */
  write(whileWaiting?: () => void): Promise<void> {
    return this.#batch.write({ sync: true, ...(whileWaiting && { whileWaiting }) })
  }
}

/** Whether a stored value matches its checksum. */
export function isIntact(key: Uint8Array, stored: Uint8Array): boolean {
  return stored.length >= checksumBytes && crc32Of(stored, 0, stored.length, crc32Of(key)) === residue
}

/** Returns a stored value without its checksum. Throws CorruptionError if the checksum does not match. */
export function verified(key: Uint8Array, stored: Uint8Array): Uint8Array {
  if (!isIntact(key, stored)) throw corruptRecord(toLatin1(key), 'does not match its checksum')
  return stored.subarray(0, stored.length - checksumBytes)
}

/** Like `verified`, for a key from `start` to `keyEnd` of a page, which its stored value follows up to `end`. */
export function verifiedIn(page: Buffer, start: number, keyEnd: number, end: number): Uint8Array {
  const { buffer, byteOffset } = page
  if (end - keyEnd < checksumBytes || crc32Of(page, start, end) !== residue)
    throw corruptRecord(page.toString('latin1', start, keyEnd), 'does not match its checksum')
  return new Uint8Array(buffer, byteOffset + keyEnd, end - keyEnd - checksumBytes)
}

/** Reads and verifies the record with this database key, or returns undefined if there is none. */
export function readRecord(reader: DatabaseReader, key: string): Uint8Array | undefined {
  const bytes = fromLatin1(key)
  let stored: Uint8Array | undefined
  try {
    stored = reader.getSync(bytes)
  } catch (cause) {
    throw cause instanceof CorruptionError ? corruptRecord(key, `cannot be read: ${cause.message}`, cause) : cause
  }
  return stored && verified(bytes, stored)
}
