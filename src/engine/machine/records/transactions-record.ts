/**
 * TransactionsRecord holds a shard's unfinished transactions: its prepared parts, the commit records of which it is the
 * home, and its generation. It is one record, so that the shard's locks can be rebuilt with one synchronous read. It
 * names shards and never groups, so it stays valid when it moves with its shard.
 */

import type { Reader, Writer } from '../../../base/codec.js'
import {
  readFootprint,
  readId,
  readList,
  readNumbers,
  writeFootprint,
  writeNumbers,
} from '../../../protocol/entries/commit-step.js'
import type { CommitRecord, PreparedPart } from '../../../protocol/entries/unfinished-transactions.js'
import type { Footprint } from '../../../protocol/keys/footprint.js'
import type { StateRecord } from '../../storage/state/record-table.js'

const entryBytes = 96

export class TransactionsRecord implements StateRecord {
  /** Raising it aborts every undecided transaction of which this shard is the home. */
  generation = 0
  readonly commits = new Map<string, CommitRecord>()
  readonly #parts = new Map<string, PreparedPart>()
  #partBytes = 0

  get parts(): ReadonlyMap<string, PreparedPart> {
    return this.#parts
  }

  /** The approximate size of the prepared parts. */
  get partBytes(): number {
    return this.#partBytes
  }

  get sizeBytes(): number {
    return 200 + this.#partBytes + this.commits.size * entryBytes
  }

  /** Whether it says no more than an absent record does. */
  get isEmpty(): boolean {
    return this.generation === 0 && this.#parts.size === 0 && this.commits.size === 0
  }

  addPart(part: PreparedPart): void {
    this.#parts.set(part.id, part)
    this.#partBytes += bytesOf(part)
  }

  removePart(part: PreparedPart): void {
    this.#parts.delete(part.id)
    this.#partBytes -= bytesOf(part)
  }

  /** Returns a copy that may be mutated. */
  copy(): TransactionsRecord {
    const copy = new TransactionsRecord()
    copy.generation = this.generation
    for (const part of this.#parts.values()) copy.addPart(part)
    for (const commit of this.commits.values()) copy.commits.set(commit.id, commit)
    return copy
  }

  static decode(reader: Reader): TransactionsRecord {
    const record = new TransactionsRecord()
    record.generation = reader.varint()
    const readHead = () => ({ id: readId(reader), dueMs: reader.varint() })
    const readPart = () => ({
      ...readHead(),
      home: reader.varint(),
      generation: reader.varint(),
      ...readFootprint(reader),
    })
    for (const part of readList(reader, 22, readPart)) record.addPart(part)
    for (const commit of readList(reader, 18, () => ({ ...readHead(), shards: readNumbers(reader) })))
      record.commits.set(commit.id, commit)
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.varint(this.generation).varint(this.#parts.size)
    for (const part of this.#parts.values())
      writeFootprint(writer.latin1(part.id).varint(part.dueMs).varint(part.home).varint(part.generation), part)
    writer.varint(this.commits.size)
    for (const { id, dueMs, shards } of this.commits.values()) writeNumbers(writer.latin1(id).varint(dueMs), shards)
  }
}

export function bytesOf({ reads, writes, ranges }: Footprint): number {
  let bytes = entryBytes
  for (const { name } of reads) bytes += name.length + 16
  for (const { name, value } of writes) bytes += name.length + (value?.length ?? 0) + 32
  for (const { gte, lt } of ranges) bytes += gte.length + (lt?.length ?? 0) + 16
  return bytes
}
