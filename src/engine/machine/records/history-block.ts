/**
 * HistoryBlock stores consecutive write events of one shard, in revision order, as one state record.
 *
 * Invariants:
 * 1. All events of one revision (a transaction) are in the same block.
 * 2. A block holds every event from revision `first` to `last`, and blocks follow each other without gaps.
 * 3. A block is sealed before it is passed to the state store. To extend it, a longer block replaces it.
 *
 * Events are encoded as they are applied. Bytes cost the garbage collector nothing, whereas one object per event, with
 * the records that it would retain, costs a third of the put throughput. A reader decodes from the last mark before the
 * events that it wants.
 */

import { copyOf, fromKept, type KeptBytes, toKept } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { maxVarintBytes } from '../../../base/varint.js'
import { ChangeKind, putKindOf, readChange, skipChange, writeChangeHead } from '../../../protocol/entries/change.js'
import type { HistoryEvent } from '../../../protocol/messages/watch-protocol.js'
import type { StateRecord } from '../../storage/state/record-table.js'
import type { ValueRecord } from './value-record.js'

/** Receives one event, and returns false to stop reading. */
export type EventVisitor = (event: HistoryEvent) => boolean

const formatVersion = 1
/** The length of the shard and type prefix in a record's key. */
const prefixLength = 3
/** The number of events between two marks. */
const eventsPerMark = 32
const minMarkedBytes = 2048

/** A seek point between two events. */
interface Mark {
  /** The revision of the preceding event. */
  readonly before: number
  readonly offset: number
}

export class HistoryBlock implements StateRecord {
  readonly isRarelyRead = true
  readonly first: number
  #last: number
  /** A writer until the block is sealed. */
  #encoded: Writer | KeptBytes
  /** Sorted by offset. The start of the block needs no mark. */
  #marks: Mark[] = []
  #sinceMark = 0

  constructor(first: number, last = first, encoded: Writer | KeptBytes = new Writer(512)) {
    this.first = first
    this.#last = last
    this.#encoded = encoded
  }

  static decode(reader: Reader): HistoryBlock {
    const version = reader.u8()
    if (version !== formatVersion) throw new CorruptionError(`A history block has unknown version ${version}`)
    const first = reader.varint()
    const last = reader.varint()
    if (last < first) throw new CorruptionError(`A history block has an invalid revision range, ${first} to ${last}`)
    return new HistoryBlock(first, last, toKept(copyOf(reader.raw(reader.remaining))))
  }

  /** The revision of the last event. */
  get last(): number {
    return this.#last
  }

  get sizeBytes(): number {
    return this.#encoded.length + 64
  }

  get #bytes(): Uint8Array {
    return this.#encoded instanceof Writer ? this.#encoded.view() : fromKept(this.#encoded)
  }

  /** Ends the block, and gives up the writer's memory, which is pooled or has room to spare. */
  seal(): this {
    if (this.#encoded instanceof Writer) this.#encoded = toKept(this.#encoded.view())
    return this
  }

  /** Appends an event to a block that is not sealed. */
  add(key: string, record: ValueRecord | null, revision: number, withExpiry = false): void {
    const encoded = this.#encoded as Writer
    if (this.#sinceMark++ === eventsPerMark) {
      this.#marks.push({ before: this.#last, offset: encoded.length })
      this.#sinceMark = 1
    }
    const kind = record === null ? ChangeKind.delete : withExpiry ? putKindOf(record.expiry) : ChangeKind.legacyPut
    writeChangeHead(encoded.varint(revision - this.#last), kind, key.slice(prefixLength), record)
    this.#last = revision
    record?.writeValue(encoded.varint(record.valueBytes))
  }

  /** Returns a new block with this block's events followed by those of `next`. */
  followedBy(next: HistoryBlock): HistoryBlock {
    if (next.first !== this.#last + 1)
      throw new CorruptionError(
        `The history block from revision ${next.first} cannot follow one that ends at revision ${this.#last}`,
      )
    const bytes = this.#bytes
    const writer = new Writer(bytes.length + next.#encoded.length + maxVarintBytes).raw(bytes)
    const joined = new HistoryBlock(this.first, next.#last, writer)
    const reader = new Reader(next.#bytes)
    // The first event's revision was relative to the start of its block. Re-encode it relative to the preceding event.
    writer.varint(next.first + reader.varint() - this.#last)
    const shift = writer.length - reader.position
    writer.raw(reader.raw(reader.remaining))
    // A local store extends a block with each flush, and would otherwise give every event a mark.
    if (writer.length < minMarkedBytes) return joined
    joined.#marks = [
      ...this.#marks,
      { before: this.#last, offset: bytes.length },
      ...next.#marks.map(({ before, offset }) => ({ before, offset: offset + shift })),
    ]
    return joined
  }

  encode(writer: Writer): void {
    writer.u8(formatVersion).varint(this.first).varint(this.#last).raw(this.#bytes)
  }

  /** Visits the events after revision `after`, in order. Returns false if the visitor stopped. */
  visit(after: number, visitor: EventVisitor): boolean {
    return this.#walk(this.#bytes, after, (revision, reader) => {
      const { key, value, version } = readChange(reader)
      return visitor({ revision, key, value, valueBytes: value?.length ?? 0, version })
    })
  }

  /** Like `visit`, but passes each event as an encoded change. */
  visitEncoded(after: number, visitor: (revision: number, change: Uint8Array) => boolean): boolean {
    const bytes = this.#bytes
    return this.#walk(bytes, after, (revision, reader) => {
      const start = reader.position
      skipChange(reader)
      return visitor(revision, bytes.subarray(start, reader.position))
    })
  }

  /** `consume` must read one change. */
  #walk(bytes: Uint8Array, after: number, consume: (revision: number, reader: Reader) => boolean): boolean {
    const mark = this.#markBefore(after)
    const reader = new Reader(bytes, mark?.offset ?? 0)
    let revision = mark?.before ?? this.first
    while (reader.remaining > 0) {
      revision += reader.varint()
      if (revision <= after) skipChange(reader)
      else if (!consume(revision, reader)) return false
    }
    return true
  }

  /** Returns the last mark that is not preceded by any event after revision `after`. */
  #markBefore(after: number): Mark | undefined {
    let low = 0
    let high = this.#marks.length
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#marks[middle]!.before <= after) low = middle + 1
      else high = middle
    }
    return this.#marks[low - 1]
  }
}
