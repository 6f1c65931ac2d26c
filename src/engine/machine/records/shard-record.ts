/** The records that `ShardStates` saves at each flush: a shard's metadata, and the log time of the group's state. */
import type { Reader, Writer } from '../../../base/codec.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export class ShardRecord implements StateRecord {
  /** The number of commands that have changed the shard. */
  readonly revision: number
  /** The latest session start of the sessions that have expired in this shard. */
  readonly expiryWatermark: number
  /** One more than the log time of the last request of any session that expired for being idle, or 0 if none has. */
  readonly forgottenMs: number
  /** The log time until which the shard's history is retained, or 0 if it has no history. */
  readonly historyUntilMs: number
  /** The total downtime that has been counted against the TTLs of the shard's keys. */
  readonly downtimeMs: number

  constructor(revision: number, expiryWatermark: number, forgottenMs: number, historyUntilMs: number, downtimeMs = 0) {
    this.revision = revision
    this.expiryWatermark = expiryWatermark
    this.forgottenMs = forgottenMs
    this.historyUntilMs = historyUntilMs
    this.downtimeMs = downtimeMs
  }

  get sizeBytes(): number {
    return 40
  }

  static decode(reader: Reader): ShardRecord {
    const fields = [reader.varint(), reader.varint(), reader.varint(), reader.varint()] as const
    const record = new ShardRecord(...fields, reader.remaining > 0 ? reader.varint() : 0)
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.varint(this.revision).varint(this.expiryWatermark).varint(this.forgottenMs).varint(this.historyUntilMs)
    if (this.downtimeMs > 0) writer.varint(this.downtimeMs)
  }
}

export class TimeRecord implements StateRecord {
  readonly timeMs: number

  constructor(timeMs: number) {
    this.timeMs = timeMs
  }

  get sizeBytes(): number {
    return 16
  }

  static decode(reader: Reader): TimeRecord {
    const record = new TimeRecord(reader.varint())
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writer.varint(this.timeMs)
  }
}
