/**
 * Backs up and restores a store without replication. Its database always reflects one point in time, so a checkpoint is
 * all that a backup needs.
 *
 * Invariant: a backup ends only after the checkpoint's tables and sizes are verified. A corrupt key or index there hides the
 * newest version of a record, which no record's own checksum shows.
 */

import type { Writable } from 'node:stream'
import type { RestoreSource } from '../base/archive-types.js'
import { inBackground } from '../base/background.js'
import { Reader } from '../base/codec.js'
import { CorruptionError, RefusedError, UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { explainCorruption } from '../engine/local/corruption.js'
import { type LocalEngine, localGroup } from '../engine/local/local-engine.js'
import { checkSpace } from '../engine/space/space-gate.js'
import type { DatabaseReader } from '../engine/storage/leveldb/database.js'
import { areaPrefix, readCurrentArea } from '../engine/storage/state/state-area.js'
import { SizeRecord, sizeKey } from '../engine/storage/state/state-layout.js'
import { readRecord } from '../engine/storage/state/stored-record.js'
import { CommandStatus, stampEntry } from '../protocol/entries/command.js'
import { needsSpace } from '../protocol/entries/restore-entry.js'
import { readSavedEntry } from '../protocol/entries/saved-entry.js'
import type { TransferRecord } from '../snapshot/messages.js'
import {
  type BackupOptions,
  type BackupPart,
  type BackupProgress,
  isRevision,
  type ReadKey,
  writeBackup,
} from './backup.js'
import { GroupBackup } from './group-backup.js'
import { isSource, type RestoreInput } from './input.js'
import { identifyBackup, type RestoreOptions, type RestoreSummary, restoreBackup } from './restore.js'
import { checkSameRestore, encodeSetting, noSetting, toSource, withRestoreFrom } from './restore-from.js'

const chunkBytes = 256 * 1024

export function backupLocal(
  engine: LocalEngine,
  writable: Writable,
  options: BackupOptions,
  runtime: Runtime,
  readKey?: ReadKey,
): Promise<BackupProgress> {
  const { id: clusterId, shards } = engine.identity
  const encryption = { readKey, readRecord: async () => engine.readRecord('archive') }
  return writeBackup(
    writable,
    { clusterId, shards, encryption, openBackupParts: () => openLocalBackupParts(engine, runtime) },
    options,
    runtime,
  ).catch((error: unknown) => {
    throw explainCorruption(error, engine.location)
  })
}

async function openLocalBackupParts(engine: LocalEngine, runtime: Runtime): Promise<BackupPart[]> {
  const { reader: checkpoint, release } = await engine.checkpoint()
  const backup = await GroupBackup.open({ checkpoint, group: localGroup, runtime }).catch((error: unknown) => {
    release()
    throw error
  })
  const close = () => {
    inBackground(backup.close())
    release()
  }
  try {
    backup.finish()
  } catch (error) {
    close()
    throw error
  }
  backup.lagMs = engine.replica(localGroup)!.logTimeMs() - backup.state.machine.timeMs
  let after: Uint8Array | null = null
  let isFinished = false
  const sizes = new SizeCheck(engine.identity.shards)
  return [
    {
      next: async (signal) => {
        if (isFinished) {
          // This comes last, because reading the records first names the key of a corrupt value.
          const [corrupt] = (await checkpoint.verifyFiles?.(async () => signal.throwIfAborted())) ?? []
          if (corrupt) throw new CorruptionError(`The database file ${corrupt.file} is corrupt: ${corrupt.reason}`)
          sizes.verify(checkpoint, localGroup)
          return null
        }
        const page = await backup.read(after, chunkBytes)
        after = page.records.at(-1)?.[0] ?? after
        isFinished = page.isLast
        sizes.add(page.records)
        return page.records
      },
      close,
    },
  ]
}

export async function restoreLocal(
  engine: LocalEngine,
  input: RestoreInput,
  options: RestoreOptions,
  runtime: Runtime,
): Promise<RestoreSummary> {
  const replica = engine.replica(localGroup)!
  const { restoration } = replica.machine
  const source = typeof input === 'string' || isSource(input) ? toSource(input) : undefined
  const setting = () =>
    source ? encodeSetting({ ...source, keepExpired: options.keepExpired ?? source.keepExpired }) : noSetting
  const isRecorded = () => setting().equals(engine.readRecord('restore') ?? Buffer.alloc(0))
  const target = {
    // It is asked after the source has been checked.
    backupId: () =>
      restoration.isOpen && (isRecorded() || !engine.readRecord('restore')) ? restoration.backupId : undefined,
    onAccepted: () => engine.writeRecord('restore', setting()),
    shardsByGroup: async () => new Map([[localGroup, allShards(engine)]]),
    propose: async (group: number, entry: Uint8Array) => {
      if (needsSpace(entry)) checkSpace(engine.space, group)
      stampEntry(entry, replica.logTimeMs())
      return new Promise<{ isDone: boolean; version: number }>((resolve, reject) =>
        replica.propose(entry, (results) => {
          const result = results?.[0]
          if (result === undefined) reject(new UnavailableError('The store has stopped serving requests'))
          else resolve({ isDone: result.status === CommandStatus.ok, version: result.version })
        }),
      )
    },
  }
  return restoreBackup(input, target, options, runtime)
}

/** Restores the backup of `restoreFrom`, unless the store has been restored from it already. */
export async function restoreLocalOnce(
  engine: LocalEngine,
  source: string | RestoreSource,
  runtime: Runtime,
): Promise<RestoreSummary | undefined> {
  const { isDone, backupId } = engine.replica(localGroup)!.machine.restoration
  if (!isDone) return withRestoreFrom(source, () => restoreLocal(engine, source, {}, runtime))
  const directory = { location: engine.location, backupId: backupId!, setting: engine.readRecord('restore') }
  const changed = await checkSameRestore(source, directory, identifyBackup)
  // On a full disk this write would keep the store from opening.
  if (changed !== undefined) engine.writeRecord('restore', changed).catch(() => {})
  return undefined
}

/** Throws RefusedError `NO_DATA` if the directory was created for a restore that has not ended. */
export function checkNoRestoreAwaited(engine: LocalEngine): void {
  if (!engine.identity.awaitsRestore || engine.replica(localGroup)!.machine.restoration.isDone) return
  throw new RefusedError(
    'NO_DATA',
    `${engine.location} is no store yet, because the restore into it has not ended. Repeat the restore, or delete the directory to begin with an empty store`,
  )
}

function allShards({ identity }: LocalEngine): number[] {
  return Array.from({ length: identity.shards }, (_, shard) => shard)
}

/**
 * SizeCheck compares the entries of a backup with the size records of their shards. A compaction can copy damage into a
 * table with valid checksums, and a lost or outdated key then shows only in these totals.
 */
class SizeCheck {
  readonly #sizes: { keys: number; bytes: number }[]

  constructor(shards: number) {
    this.#sizes = Array.from({ length: shards }, () => ({ keys: 0, bytes: 0 }))
  }

  /** Counts records of a `GroupBackup`. */
  add(records: readonly TransferRecord[]): void {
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
