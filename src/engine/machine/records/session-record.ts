/**
 * SessionRecord: what makes a client's writes exactly once: its completion records in one shard. What the numbers are
 * for: sessions.ts.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import { lowerBound } from '../../../base/sorted-keys.js'
import { type CommandResult, CommandStatus, readResult, writeResult } from '../../kv/codec/command.js'
import type { StateRecord } from '../../storage/state/record-table.js'

const itself = (sequence: number) => sequence
const forgotten: CommandResult = { status: CommandStatus.stale, version: 0, revision: 0 }

/** What a session's requests in one shard were answered, from its low-water mark on. */
export class SessionRecord implements StateRecord {
  /** The shard's horizon when the record was made: a request of no later birth was never answered here. */
  readonly floor: number
  /** The latest birth of the requests that were answered here. */
  birth: number
  /** Log time of the last request that was answered here. */
  touchedMs: number
  #lowWater: number
  /**
   * The answers by sequence, ascending, in two arrays from `#first` on: a client has few at a time, and they come and
   * go with every write.
   */
  #sequences: number[] = []
  #results: CommandResult[] = []
  #first = 0
  #bodyBytes = 0

  constructor(floor: number, lowWater: number) {
    this.floor = floor
    this.birth = floor
    this.touchedMs = 0
    this.#lowWater = lowWater
  }

  get sizeBytes(): number {
    return 88 + (this.#sequences.length - this.#first) * 64 + this.#bodyBytes
  }

  /** Bytes of the bodies of the answers that are kept. */
  get bodyBytes(): number {
    return this.#bodyBytes
  }

  /** Where a sequence is, or would be. */
  #placeOf(sequence: number): number {
    const sequences = this.#sequences
    const count = sequences.length
    // New ones come last.
    return count === this.#first || sequences[count - 1]! < sequence
      ? count
      : lowerBound(sequences, sequence, itself, this.#first)
  }

  /** The first answer to a request, or undefined when it was not yet made. */
  find(sequence: number): CommandResult | undefined {
    if (sequence < this.#lowWater) return forgotten
    const place = this.#placeOf(sequence)
    return this.#sequences[place] === sequence ? this.#results[place] : undefined
  }

  /** A record that may be changed: this one's content above the new low-water mark. */
  raise(lowWater: number): SessionRecord {
    const raised = new SessionRecord(this.floor, this.#lowWater)
    raised.#sequences = this.#sequences.slice(this.#first)
    raised.#results = this.#results.slice(this.#first)
    raised.#bodyBytes = this.#bodyBytes
    raised.birth = this.birth
    raised.touchedMs = this.touchedMs
    raised.trim(lowWater)
    return raised
  }

  /** Drops what is below the mark, in place. */
  trim(lowWater: number): void {
    if (lowWater <= this.#lowWater) return
    this.#lowWater = lowWater
    const count = this.#sequences.length
    while (this.#first < count && this.#sequences[this.#first]! < lowWater) {
      const { body } = this.#results[this.#first]!
      if (body !== undefined) this.#bodyBytes -= body.length
      this.#results[this.#first++] = forgotten
    }
    if (this.#first < 16 || this.#first * 2 < count) return
    this.#sequences = this.#sequences.slice(this.#first)
    this.#results = this.#results.slice(this.#first)
    this.#first = 0
  }

  /** Keeps the answer to a request of this birth, given at this log time. */
  complete(sequence: number, result: CommandResult, birth: number, timeMs: number): void {
    if (birth > this.birth) this.birth = birth
    this.touchedMs = timeMs
    this.#keep(sequence, result)
  }

  #keep(sequence: number, result: CommandResult): void {
    const place = this.#placeOf(sequence)
    if (this.#sequences.length === 0) {
      // Most sessions write once in a shard: an array that is pushed to has room for many.
      this.#sequences = [sequence]
      this.#results = [result]
    } else if (place === this.#sequences.length) {
      this.#sequences.push(sequence)
      this.#results.push(result)
    } else {
      this.#sequences.splice(place, 0, sequence)
      this.#results.splice(place, 0, result)
    }
    if (result.body !== undefined) this.#bodyBytes += result.body.length
  }

  static decode(reader: Reader): SessionRecord {
    const floor = reader.varint()
    const birth = floor + reader.varint()
    const touchedMs = reader.varint()
    const lowWater = reader.varint()
    const record = new SessionRecord(floor, lowWater)
    for (let left = reader.count(4); left > 0; left--) record.#keep(lowWater + reader.varint(), readResult(reader))
    reader.end()
    record.birth = birth
    record.touchedMs = touchedMs
    return record
  }

  encode(writer: Writer): void {
    const count = this.#sequences.length
    writer
      .varint(this.floor)
      .varint(this.birth - this.floor)
      .varint(this.touchedMs)
      .varint(this.#lowWater)
      .varint(count - this.#first)
    for (let at = this.#first; at < count; at++) {
      writer.varint(this.#sequences[at]! - this.#lowWater)
      writeResult(writer, this.#results[at]!)
    }
  }
}
