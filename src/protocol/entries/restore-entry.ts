/**
 * The log entries that load a backup into a group of a new store. They set the keys' versions and revisions, which an
 * ordinary write cannot do.
 *
 * Format (docs/internals/log-entries.md): u8 6, u48 stamp, 16 bytes backup id, u8 action. For `begin` and `end` there
 * follow varint revision, varint count, and a varint per shard. For `put` there follow varint count, and per key a
 * varint shard and the saved entry. For `guard` there follow varint count, and per index guard a varint shard, its
 * prefix and varint revision.
 */

import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { IndexGuard } from '../keys/index-guards.js'
import { readStamp } from './command.js'
import { readList, writeName } from './commit-step.js'
import { minSavedEntryBytes, readSavedEntry, type SavedEntry, writeSavedEntry } from './saved-entry.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
const restoreEntryType = 6
export const backupIdBytes = 16
const actionAt = 7 + backupIdBytes

export const RestoreAction = { begin: 1, put: 2, end: 3, guard: 4 } as const
export type RestoreAction = (typeof RestoreAction)[keyof typeof RestoreAction]

export interface ShardEntry {
  readonly shard: number
  readonly entry: SavedEntry
}

/** An index guard, and a shard of the group that can hold keys of its view. */
export interface ShardGuard extends IndexGuard {
  readonly shard: number
}

/** A step of a restore. `begin` and `end` apply to all shards of the group, and the others load some keys or guards. */
export type RestoreStep =
  | {
      readonly action: typeof RestoreAction.begin | typeof RestoreAction.end
      /** For `end`, the revision from which the shards continue; 0 if the restore is cancelled. */
      readonly revision: number
      readonly shards: readonly number[]
    }
  | { readonly action: typeof RestoreAction.put; readonly entries: readonly ShardEntry[] }
  | { readonly action: typeof RestoreAction.guard; readonly entries: readonly ShardGuard[] }

export type RestoreEntry = RestoreStep & { readonly stampMs: number; readonly id: Uint8Array }

export function isRestoreEntry(data: Uint8Array): boolean {
  return data[0] === restoreEntryType
}

/** Whether an entry loads keys. A full disk must not prevent the other steps, which end or cancel a restore. */
export function needsSpace(data: Uint8Array): boolean {
  return isRestoreEntry(data) && data[actionAt] === RestoreAction.put
}

/** Encodes a restore entry. The leader fills in the stamp. */
export function encodeRestoreEntry(id: Uint8Array, step: RestoreStep): Uint8Array {
  const writer = new Writer(64).u8(restoreEntryType).u16(0).u32(0).raw(id).u8(step.action)
  if (step.action === RestoreAction.put) {
    writer.varint(step.entries.length)
    for (const { shard, entry } of step.entries) writeSavedEntry(writer.varint(shard), entry)
  } else if (step.action === RestoreAction.guard) {
    writer.varint(step.entries.length)
    for (const { shard, prefix, revision } of step.entries) writeName(writer.varint(shard), prefix).varint(revision)
  } else {
    writer.varint(step.revision).varint(step.shards.length)
    for (const shard of step.shards) writer.varint(shard)
  }
  return writer.finish()
}

/** Decodes a restore entry. Throws CorruptionError `MALFORMED`. */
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
    for (let left = reader.count(1 + minSavedEntryBytes); left > 0; left--)
      entries.push({ shard: reader.varint(), entry: readSavedEntry(reader) })
    return { action, entries }
  }
  if (action === RestoreAction.guard) {
    const readGuard = () => ({ shard: reader.varint(), prefix: reader.latin1(), revision: reader.varint() })
    return { action, entries: readList(reader, 4, readGuard) }
  }
  if (action !== RestoreAction.begin && action !== RestoreAction.end)
    throw new CorruptionError(`Unknown restore action ${action}`, 'MALFORMED')
  const revision = reader.varint()
  const shards: number[] = []
  for (let left = reader.count(1); left > 0; left--) shards.push(reader.varint())
  return { action, revision, shards }
}

/** The outcome of a restore step. It is returned in the result's `version`. */
export const RestoreOutcome = {
  normal: 0,
  /** The group had already been restored completely from this backup. */
  alreadyRestored: 1,
  /** The step was refused, because one of the shards is not in this group. */
  moved: 2,
} as const
