/** The records for expiry: a lease with its TTL, last renewal and attached keys, and an entry of the deadline index. */
import { toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export class LeaseRecord implements StateRecord {
  readonly ttlMs: number
  /** The log time of the last renewal. */
  sinceMs: number
  readonly #keys: Set<string>
  #keyBytes = 0

  constructor(ttlMs: number, sinceMs: number, keys: Iterable<string> = []) {
    this.ttlMs = ttlMs
    this.sinceMs = sinceMs
    this.#keys = new Set(keys)
    for (const key of this.#keys) this.#keyBytes += key.length
  }

  /** The attached keys as latin1 strings, in the order in which they were attached. */
  get keys(): Iterable<string> {
    return this.#keys
  }

  get count(): number {
    return this.#keys.size
  }

  get sizeBytes(): number {
    return 120 + this.#keys.size * 40 + this.#keyBytes
  }

  /** Returns a copy that may be mutated. */
  copy(): LeaseRecord {
    return new LeaseRecord(this.ttlMs, this.sinceMs, this.#keys)
  }

  add(key: string): void {
    const { size } = this.#keys
    if (this.#keys.add(key).size > size) this.#keyBytes += key.length
  }

  remove(key: string): void {
    if (this.#keys.delete(key)) this.#keyBytes -= key.length
  }

  static decode(reader: Reader): LeaseRecord {
    const ttlMs = reader.varint()
    const sinceMs = reader.varint()
    const keys: string[] = []
    for (let remaining = reader.count(1); remaining > 0; remaining--) keys.push(toLatin1(reader.bytes()))
    reader.end()
    return new LeaseRecord(ttlMs, sinceMs, keys)
  }

  encode(writer: Writer): void {
    writer.varint(this.ttlMs).varint(this.sinceMs).varint(this.#keys.size)
    for (const key of this.#keys) writer.varint(key.length).latin1(key)
  }
}

/** An entry in a shard's deadline index. The key holds all the information, so the value is empty. */
export class DeadlineRecord implements StateRecord {
  readonly sizeBytes = 0
  /** Only the expiry scan reads these records, in order, from the database. */
  readonly isRarelyRead = true
  readonly isShared = true

  static decode(reader: Reader): DeadlineRecord {
    reader.end()
    return deadline
  }

  encode(): void {}
}

export const deadline = new DeadlineRecord()
