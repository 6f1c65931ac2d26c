/** ViewRecords turns each entry of a split (entries.ts) into one record, with the key and the value of a view. */
import { asBuffer } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import { printableKey } from '../../base/printable.js'
import type { ViewFormat } from '../../view/format.js'
import type { InputRecord } from '../api/job.js'
import type { RecordSource } from './entries.js'
import type { MapRecord } from './records.js'

type Format = ViewFormat<unknown, unknown>

/** The key is decoded on demand, because that costs more than most jobs do for a record. */
class DecodedRecord implements InputRecord {
  readonly offset = 0
  readonly isDecoded = true
  readonly keyBytes: Uint8Array
  readonly bytes: Uint8Array
  readonly value: unknown
  readonly #format: Format
  #key: unknown

  constructor(format: Format, keyBytes: Uint8Array, bytes: Uint8Array) {
    this.#format = format
    this.keyBytes = keyBytes
    this.bytes = bytes
    this.value = format.decodeValue(keyBytes, bytes)
  }

  /** A job that declares `reads` sees the type of the view's keys. */
  get key(): string {
    this.#key ??= this.#format.relativeKey(this.keyBytes)
    return this.#key as string
  }

  get text(): string {
    return asBuffer(this.bytes).toString()
  }
}

export class ViewRecords implements RecordSource {
  readonly #entries: Reader
  readonly #format: Format
  #key: Uint8Array | undefined
  records = 0
  maySkip: RecordSource['maySkip'] = () => false

  constructor(split: Uint8Array, format: Format) {
    this.#entries = new Reader(asBuffer(split))
    this.#format = format
  }

  async each(map: MapRecord): Promise<void> {
    const entries = this.#entries
    while (entries.remaining > 0) {
      this.#key = entries.bytes()
      // This skips the entry's offset, which only a piece of a file needs.
      entries.varint()
      const value = entries.bytes()
      let record: InputRecord
      try {
        record = new DecodedRecord(this.#format, this.#key, value)
      } catch (error) {
        if (this.maySkip(error)) continue
        throw error
      }
      this.records++
      const pending = map(record)
      if (pending !== undefined) await pending
    }
    this.#key = undefined
  }

  positionOf(): string | undefined {
    try {
      return this.#key && this.#format.describeKey(this.#key)
    } catch {
      return printableKey(this.#key!)
    }
  }
}
