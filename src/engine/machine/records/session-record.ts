/**
 * SessionRecord holds a client's deduplication records in one shard, which make its writes take effect exactly once.
 * sessions.ts explains the protocol.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import { lowerBound } from '../../../base/sorted-keys.js'
import { type CommandResult, CommandStatus, readResult, writeResult } from '../../../protocol/entries/command.js'
import { invariant } from '../../../raft/invariant.js'
import type { StateRecord } from '../../storage/state/record-table.js'

const identity = (sequence: number) => sequence
const staleResult: CommandResult = { status: CommandStatus.stale, version: 0, revision: 0 }

/** The results of a session's requests in one shard, from its low-water mark on. */
export class SessionRecord implements StateRecord {
  /** The shard's expiry watermark at the record's creation. Every request here has a later session start. */
  readonly floor: number
  /** The latest session start of the requests recorded here. */
  sessionStart: number
  /** The log time of the last request recorded here. */
  touchedMs: number
  #lowWater: number
  /**
   * The results in ascending sequence order, as two parallel arrays that are valid from `#first` on. Arrays suffice
   * because a client has few results at a time, and they change with every write.
   */
  #sequences: number[] = []
  #results: CommandResult[] = []
  #first = 0
  #bodyBytes = 0

  constructor(floor: number, lowWater: number) {
    this.floor = floor
    this.sessionStart = floor
    this.touchedMs = 0
    this.#lowWater = lowWater
  }

  get sizeBytes(): number {
    return 88 + (this.#sequences.length - this.#first) * 64 + this.#bodyBytes
  }

  /** The total size of the stored results' bodies. */
  get bodyBytes(): number {
    return this.#bodyBytes
  }

  /** Returns the array index of a sequence number, or its insertion point. */
  #indexOf(sequence: number): number {
    const sequences = this.#sequences
    const count = sequences.length
    // New sequence numbers usually go at the end.
    return count === this.#first || sequences[count - 1]! < sequence
      ? count
      : lowerBound(sequences, sequence, identity, this.#first)
  }

  /** Returns a request's original result, `stale` if it is below the low-water mark, or undefined if it is new. */
  find(sequence: number): CommandResult | undefined {
    if (sequence < this.#lowWater) return staleResult
    const index = this.#indexOf(sequence)
    return this.#sequences[index] === sequence ? this.#results[index] : undefined
  }

  /** Returns a mutable copy without the results below the new low-water mark. */
  trimmedCopy(lowWater: number): SessionRecord {
    const copy = new SessionRecord(this.floor, this.#lowWater)
    copy.#sequences = this.#sequences.slice(this.#first)
    copy.#results = this.#results.slice(this.#first)
    copy.#bodyBytes = this.#bodyBytes
    copy.sessionStart = this.sessionStart
    copy.touchedMs = this.touchedMs
    copy.trim(lowWater)
    return copy
  }

  /** Drops the results below the low-water mark, in place. */
  trim(lowWater: number): void {
    if (lowWater <= this.#lowWater) return
    this.#lowWater = lowWater
    const count = this.#sequences.length
    while (this.#first < count && this.#sequences[this.#first]! < lowWater) {
      const { body } = this.#results[this.#first]!
      if (body !== undefined) this.#bodyBytes -= body.length
      this.#results[this.#first++] = staleResult
    }
    if (this.#first < 16 || this.#first * 2 < count) return
    this.#sequences = this.#sequences.slice(this.#first)
    this.#results = this.#results.slice(this.#first)
    this.#first = 0
  }

  /** Stores the result of a request with this session start, applied at log time `timeMs`. */
  complete(sequence: number, result: CommandResult, sessionStart: number, timeMs: number): void {
    this.assertNew(sequence)
    if (sessionStart > this.sessionStart) this.sessionStart = sessionStart
    this.touchedMs = timeMs
    this.#insert(sequence, result)
  }

  /** Throws InvariantError if a request has a result here, or may have had one that was dropped. */
  assertNew(sequence: number): void {
    invariant(
      sequence >= this.#lowWater && this.#sequences[this.#indexOf(sequence)] !== sequence,
      'A request must not be executed twice',
    )
  }

  #insert(sequence: number, result: CommandResult): void {
    const index = this.#indexOf(sequence)
    if (this.#sequences.length === 0) {
      // Most sessions write to a shard only once, and `push` would allocate capacity for many elements.
      this.#sequences = [sequence]
      this.#results = [result]
    } else if (index === this.#sequences.length) {
      this.#sequences.push(sequence)
      this.#results.push(result)
    } else {
      this.#sequences.splice(index, 0, sequence)
      this.#results.splice(index, 0, result)
    }
    if (result.body !== undefined) this.#bodyBytes += result.body.length
  }

  static decode(reader: Reader): SessionRecord {
    const floor = reader.varint()
    const sessionStart = floor + reader.varint()
    const touchedMs = reader.varint()
    const lowWater = reader.varint()
    const record = new SessionRecord(floor, lowWater)
    for (let remaining = reader.count(4); remaining > 0; remaining--)
      record.#insert(lowWater + reader.varint(), readResult(reader))
    reader.end()
    record.sessionStart = sessionStart
    record.touchedMs = touchedMs
    return record
  }

  encode(writer: Writer): void {
    const count = this.#sequences.length
    writer
      .varint(this.floor)
      .varint(this.sessionStart - this.floor)
      .varint(this.touchedMs)
      .varint(this.#lowWater)
      .varint(count - this.#first)
    for (let at = this.#first; at < count; at++) {
      writer.varint(this.#sequences[at]! - this.#lowWater)
      writeResult(writer, this.#results[at]!)
    }
  }
}
