/** LeaseRecord: what a shard holds of a lease: since when and for how long it lasts, and the keys that last with it. */
import { toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export class LeaseRecord implements StateRecord {
  readonly ttlMs: number
  /** Log time of the last renewal. */
  sinceMs: number
  readonly #keys: Set<string>
  #keyBytes = 0

  constructor(ttlMs: number, sinceMs: number, keys: Iterable<string> = []) {
    this.ttlMs = ttlMs
    this.sinceMs = sinceMs
    this.#keys = new Set(keys)
    for (const key of this.#keys) this.#keyBytes += key.length
  }

  /** The keys, as text of one unit a byte, in the order in which they came. */
  get keys(): Iterable<string> {
    return this.#keys
  }

  get count(): number {
    return this.#keys.size
  }

  get sizeBytes(): number {
    return 120 + this.#keys.size * 40 + this.#keyBytes
  }

  /** A record that may be changed. */
  copy(): LeaseRecord {
    return new LeaseRecord(this.ttlMs, this.sinceMs, this.#keys)
  }

  add(key: string): void {
    if (this.#keys.has(key)) return
    this.#keys.add(key)
    this.#keyBytes += key.length
  }

  remove(key: string): void {
    if (this.#keys.delete(key)) this.#keyBytes -= key.length
  }

  static decode(reader: Reader): LeaseRecord {
    const ttlMs = reader.varint()
    const sinceMs = reader.varint()
    const keys: string[] = []
    for (let left = reader.count(1); left > 0; left--) keys.push(toLatin1(reader.bytes()))
    reader.end()
    return new LeaseRecord(ttlMs, sinceMs, keys)
  }

  encode(writer: Writer): void {
    writer.varint(this.ttlMs).varint(this.sinceMs).varint(this.#keys.size)
    for (const key of this.#keys) writer.varint(key.length).latin1(key)
  }
}

/** An entry in a shard's index of what ends when: the key says it all. */
export class DeadlineRecord implements StateRecord {
  readonly sizeBytes = 0
  /** Only the search for what is over reads it, in order, from the database. */
  readonly isSeldomRead = true

  static decode(reader: Reader): DeadlineRecord {
    reader.end()
    return deadline
  }

  encode(): void {}
}

export const deadline = new DeadlineRecord()
