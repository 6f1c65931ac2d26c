/**
 * The log entries by which a group of a new store gets its keys from a backup: with their versions and revisions, which
 * no write of a caller can give them.
 *
 * Format (docs/formats.md): u8 6, u48 stamp, 16 bytes id of the backup, u8 action; then of `begin` and `end` varint
 * revision, varint count, varint shard each; of `put` varint count, then varint shard and the saved entry each.
 */
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { readStamp } from './command.js'
import { leastEntryBytes, readSavedEntry, type SavedEntry, writeSavedEntry } from './saved-entry.js'

/** The first byte of such an entry, where a batch of commands has its version. */
const restoreEntryType = 6
export const backupIdBytes = 16

export const RestoreAction = { begin: 1, put: 2, end: 3 } as const
export type RestoreAction = (typeof RestoreAction)[keyof typeof RestoreAction]

export interface ShardEntry {
  readonly shard: number
  readonly entry: SavedEntry
}

/** What is to be done with all shards of the group, or with some keys. */
export type RestoreStep =
  | {
      readonly action: typeof RestoreAction.begin | typeof RestoreAction.end
      /** Of `end`: from which the shards' revisions go on; 0 when nothing is to be restored after all. */
      readonly revision: number
      readonly shards: readonly number[]
    }
  | { readonly action: typeof RestoreAction.put; readonly entries: readonly ShardEntry[] }

export type RestoreEntry = RestoreStep & { readonly stampMs: number; readonly id: Uint8Array }

export function isRestoreEntry(data: Uint8Array): boolean {
  return data[0] === restoreEntryType
}

/** The stamp is its leader's to fill in. */
export function encodeRestoreEntry(id: Uint8Array, step: RestoreStep): Uint8Array {
  const writer = new Writer(64).u8(restoreEntryType).u16(0).u32(0).raw(id).u8(step.action)
  if (step.action === RestoreAction.put) {
    writer.varint(step.entries.length)
    for (const { shard, entry } of step.entries) writeSavedEntry(writer.varint(shard), entry)
  } else {
    writer.varint(step.revision).varint(step.shards.length)
    for (const shard of step.shards) writer.varint(shard)
  }
  return writer.finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readRestoreEntry(data: Uint8Array): RestoreEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const id = reader.raw(backupIdBytes)
  const step = readStep(reader)
  reader.end()
  return { stampMs, id, ...step }
}

function readStep(reader: Reader): RestoreStep {
  const action = reader.u8()
  if (action === RestoreAction.put) {
    const entries: ShardEntry[] = []
    for (let left = reader.count(1 + leastEntryBytes); left > 0; left--)
      entries.push({ shard: reader.varint(), entry: readSavedEntry(reader) })
    return { action, entries }
  }
  if (action !== RestoreAction.begin && action !== RestoreAction.end)
    throw new CorruptionError(`unknown action ${action} of a restore`, 'MALFORMED')
  const revision = reader.varint()
  const shards: number[] = []
  for (let left = reader.count(1); left > 0; left--) shards.push(reader.varint())
  return { action, revision, shards }
}
