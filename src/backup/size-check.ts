/**
 * SizeCheck compares the entries of a backup with the size records of their shards. A compaction can copy damage into a
 * table with valid checksums, and a lost or outdated key then shows only in these totals.
 */
import { Reader } from '../base/codec.js'
import { CorruptionError } from '../base/errors.js'
import type { DatabaseReader } from '../engine/storage/leveldb/database.js'
import { areaPrefix, readCurrentArea } from '../engine/storage/state/state-area.js'
import { SizeRecord, sizeKey } from '../engine/storage/state/state-layout.js'
import { readRecord } from '../engine/storage/state/stored-record.js'
import { readSavedEntry } from '../kv/codec/saved-entry.js'
import type { SnapshotRecord } from '../snapshot/messages.js'
import { isRevision } from './backup.js'

export class SizeCheck {
  readonly #sizes: { keys: number; bytes: number }[]

  constructor(shards: number) {
    this.#sizes = Array.from({ length: shards }, () => ({ keys: 0, bytes: 0 }))
  }

  /** Counts records of a `GroupSnapshot`. */
  add(records: readonly SnapshotRecord[]): void {
    for (const [recordKey, record] of records) {
      if (isRevision(recordKey)) continue
      const { key, value } = readSavedEntry(new Reader(record))
      const size = this.#sizes[recordKey[0]! * 256 + recordKey[1]!]!
      size.keys++
      size.bytes += key.length + value.length
    }
  }

  /** Throws CorruptionError unless the records that were added are what the group's state says that it holds. */
  verify(checkpoint: DatabaseReader, group: number): void {
    const prefix = areaPrefix(group, readCurrentArea(checkpoint, group))
    for (const [shard, found] of this.#sizes.entries()) {
      const stored = readRecord(checkpoint, prefix + sizeKey(shard))
      const { keys, bytes } = stored === undefined ? { keys: 0, bytes: 0 } : SizeRecord.decode(new Reader(stored))
      if (keys !== found.keys || bytes !== found.bytes)
        throw new CorruptionError(
          `Shard ${shard} should have ${keys} keys with ${bytes} bytes, but has ${found.keys} keys with ${found.bytes} bytes`,
        )
    }
  }
}
