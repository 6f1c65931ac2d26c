/** ClusterBackups backs up and restores a cluster, from any of its nodes or clients. */

import type { Writable } from 'node:stream'
import { OverloadedError } from '../base/errors.js'
import { pollUntil } from '../base/retry.js'
import type { StoreClock } from '../base/store-clock.js'
import { encodeRestoreEntry, RestoreAction, RestoreOutcome } from '../protocol/entries/restore-entry.js'
import { LeaderMethod } from '../shard/leader-messages.js'
import { type LeaderResult, Leaders } from '../shard/leaders.js'
import { type BackupOptions, type BackupProgress, type StoreEncryption, writeBackup } from './backup.js'
import { type BarrierOptions, openBackupParts } from './barrier.js'
import type { RestoreInput } from './input.js'
import { type RestoreOptions, type RestoreSummary, restoreBackup } from './restore.js'

/** How long a restore waits for a group to commit its next entries. */
const groupTimeoutMs = 60_000
/** How long a restore waits for shard moves in progress. Shards are cheapest to move while they are empty. */
const settleMs = 3000
const settlePollMs = 20

interface ClusterBackupsOptions extends BarrierOptions {
  readonly clock: StoreClock
}

export class ClusterBackups {
  readonly #options: ClusterBackupsOptions
  #isBackingUp = false

  constructor(options: ClusterBackupsOptions) {
    this.#options = options
  }

  async backup(writable: Writable, options: BackupOptions, encryption?: StoreEncryption): Promise<BackupProgress> {
    // A node holds only one checkpoint per group for each requesting peer.
    if (this.#isBackingUp) throw new OverloadedError('This node is taking a backup already; wait until it has finished')
    this.#isBackingUp = true
    try {
      const { runtime, clock, router } = this.#options
      // These are getters, because the values may change while the cluster is bootstrapping.
      const source = {
        get clusterId() {
          return router.map.clusterId
        },
        get shards() {
          return router.shards
        },
        clock,
        encryption,
        openBackupParts: (signal: AbortSignal) => openBackupParts(this.#options, signal),
      }
      return await writeBackup(writable, source, options, runtime)
    } finally {
      this.#isBackingUp = false
    }
  }

  /** Resolves to whether a restore of this backup has ended in some group, and is open in none. It changes no key. */
  async isRestored(backupId: string, signal: AbortSignal): Promise<boolean> {
    const leaders = new Leaders(this.#options)
    // Only a group in which this restore has begun accepts a `put`.
    const entry = encodeRestoreEntry(Buffer.from(backupId, 'hex'), { action: RestoreAction.put, entries: [] })
    const ask = (group: number) =>
      leaders.request({ group, method: LeaderMethod.propose, entry, timeoutMs: groupTimeoutMs, signal })
    const hasEnded = ({ version }: LeaderResult) => version === RestoreOutcome.alreadyRestored
    const begun = (await Promise.all(this.#options.router.dataGroups.map(ask))).filter(({ isDone }) => isDone)
    return begun.length > 0 && begun.every(hasEnded)
  }

  restore(input: RestoreInput, options: RestoreOptions): Promise<RestoreSummary> {
    const { runtime, clock, router, refreshMap } = this.#options
    const leaders = new Leaders(this.#options)
    let settleUntilMs: number | undefined
    const target = {
      clock,
      backupId: () => (router.restore?.isDone ? undefined : router.restore?.backupId),
      shardsByGroup: async (signal: AbortSignal) => {
        // The wait is limited: groups in which an interrupted restore has begun neither release nor accept shards.
        settleUntilMs ??= runtime.nowMs() + settleMs
        await pollUntil(
          { runtime, delayMs: settlePollMs, timeoutMs: settleUntilMs - runtime.nowMs(), signal },
          async () => {
            await refreshMap(signal)
            const { groups, moved = [] } = router.map
            const isChanging =
              groups.some(({ beginsOn, isClosing }) => beginsOn !== undefined || isClosing) ||
              moved.some(({ target: to }) => to !== 0)
            return !isChanging
          },
        )
        return router.groupShards()
      },
      propose: (group: number, entry: Uint8Array, signal: AbortSignal) =>
        leaders.request({ group, method: LeaderMethod.propose, entry, timeoutMs: groupTimeoutMs, signal }),
    }
    return restoreBackup(input, target, options, runtime)
  }
}
