/**
 * Backups of a store without replication, and restores into one. What it has on its disk is one moment: a copy of that
 * is all that is needed.
 */
import type { Writable } from 'node:stream'
import { UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { CommandStatus, stampEntry } from '../engine/kv/codec/command.js'
import { type LocalEngine, localGroup } from '../engine/local/local-engine.js'
import { type BackupOptions, type BackupProgress, type MomentPart, writeBackup } from './backup.js'
import { GroupMoment } from './group-snapshot.js'
import { type BackupInput, type BackupSummary, restoreBackup } from './restore.js'

const chunkBytes = 256 * 1024

export function backupLocal(
  engine: LocalEngine,
  writable: Writable,
  options: BackupOptions,
  runtime: Runtime,
): Promise<BackupProgress> {
  const { id: clusterId, shards } = engine.identity
  return writeBackup(writable, { clusterId, shards, takeMoment: () => takeLocal(engine, runtime) }, options, runtime)
}

async function takeLocal(engine: LocalEngine, runtime: Runtime): Promise<MomentPart[]> {
  const { copy, release } = await engine.copy()
  const moment = await GroupMoment.open({ copy, group: localGroup, runtime })
  const close = () => {
    void moment.close()
    release()
  }
  try {
    moment.finish()
  } catch (error) {
    close()
    throw error
  }
  let after: Uint8Array | null = null
  let isOver = false
  return [
    {
      next: async () => {
        if (isOver) return null
        const page = await moment.read(after, chunkBytes)
        after = page.records.at(-1)?.[0] ?? after
        isOver = page.isLast
        return page.records
      },
      close,
    },
  ]
}

export function restoreLocal(
  engine: LocalEngine,
  input: BackupInput,
  options: BackupOptions,
  runtime: Runtime,
): Promise<BackupSummary> {
  const replica = engine.replica(localGroup)!
  const target = {
    places: async () => new Map([[localGroup, allShards(engine)]]),
    propose: (_group: number, entry: Uint8Array) => {
      stampEntry(entry, replica.logTimeMs())
      return new Promise<{ isDone: boolean; version: number }>((resolve, reject) =>
        replica.propose(entry, (results) => {
          const result = results?.[0]
          if (result === undefined) reject(new UnavailableError('the store does not serve any more'))
          else resolve({ isDone: result.status === CommandStatus.ok, version: result.version })
        }),
      )
    },
  }
  return restoreBackup(input, target, options, runtime)
}

function allShards({ identity }: LocalEngine): number[] {
  return Array.from({ length: identity.shards }, (_, shard) => shard)
}
