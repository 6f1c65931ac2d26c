/** ClocksRecord stores what a group's last downtime entry has saved (protocol/entries/downtime-entry.ts). */
import type { Reader, Writer } from '../../../base/codec.js'
import { readClocks, type SavedClocks, writeClocks } from '../../../protocol/entries/downtime-entry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

export class ClocksRecord implements StateRecord {
  readonly clocks: SavedClocks
  /** Whether the entry has counted downtime, so that keys may remain which expired during it. */
  readonly hasOverdueKeys: boolean
  /** All downtime that the group has counted. In a local store, this is the downtime of every shard. */
  readonly downtimeMs: number

  constructor(clocks: SavedClocks, hasOverdueKeys: boolean, downtimeMs: number) {
    this.downtimeMs = downtimeMs
    this.clocks = clocks
    this.hasOverdueKeys = hasOverdueKeys
  }

  get sizeBytes(): number {
    return 64 + this.clocks.size * 96
  }

  /** Returns the time of day that a majority of the saved clocks showed at a log time, at the latest. */
  wallClockMsAt(logTimeMs: number): number {
    const sorted = [...this.clocks.values()].sort((one, other) => one - other)
    return logTimeMs + sorted[sorted.length >> 1]!
  }

  static decode(reader: Reader): ClocksRecord {
    const hasOverdueKeys = reader.u8() === 1
    const downtimeMs = reader.varint()
    const record = new ClocksRecord(readClocks(reader), hasOverdueKeys, downtimeMs)
    reader.end()
    return record
  }

  encode(writer: Writer): void {
    writeClocks(writer.u8(this.hasOverdueKeys ? 1 : 0).varint(this.downtimeMs), this.clocks)
  }
}
