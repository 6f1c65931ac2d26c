/** ClusterBackups: backups of a cluster and restores into one, from any of its nodes or clients. */
import type { Writable } from 'node:stream'
import { OverloadedError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import { LeaderMethod } from '../shard/leader-messages.js'
import { Leaders } from '../shard/leaders.js'
import { type BackupOptions, type BackupProgress, writeBackup } from './backup.js'
import { type MomentOptions, takeMoment } from './barrier.js'
import { type BackupInput, type BackupSummary, restoreBackup } from './restore.js'

/** How long a restore waits for a group to take its next entries. */
const groupTimeoutMs = 60_000
/** Shards move most cheaply while they are empty: a restore waits so long for moves that are under way. */
const settleMs = 3000
const settlePollMs = 20

export class ClusterBackups {
  readonly #options: MomentOptions
  #isTaking = false

  constructor(options: MomentOptions) {
    this.#options = options
  }

  async backup(writable: Writable, options: BackupOptions): Promise<BackupProgress> {
    // The nodes keep one copy of each group for each who asks.
    if (this.#isTaking) throw new OverloadedError('this node is taking a backup already')
    this.#isTaking = true
    try {
      const { runtime, router } = this.#options
      // While the cluster is being founded they may change.
      const source = {
        get clusterId() {
          return router.map.clusterId
        },
        get shards() {
          return router.shards
        },
        takeMoment: (signal: AbortSignal) => takeMoment(this.#options, signal),
      }
      return await writeBackup(writable, source, options, runtime)
    } finally {
      this.#isTaking = false
    }
  }

  restore(input: BackupInput, options: BackupOptions): Promise<BackupSummary> {
    const { runtime, router, refreshMap } = this.#options
    const leaders = new Leaders(this.#options)
    let settleUntilMs: number | undefined
    const target = {
      places: async (signal: AbortSignal) => {
        // Not for ever: groups that an interrupted restore has begun neither give nor take shards.
        settleUntilMs ??= runtime.nowMs() + settleMs
        for (;;) {
          await refreshMap(signal)
          const { groups, moved = [] } = router.map
          const isChanging =
            groups.some(({ beginsOn, isClosing }) => beginsOn !== undefined || isClosing) ||
            moved.some(({ target: to }) => to !== 0)
          if (!isChanging || runtime.nowMs() >= settleUntilMs) return router.placesOf()
          await pause(runtime, settlePollMs, signal)
        }
      },
      propose: (group: number, entry: Uint8Array, signal: AbortSignal) =>
        leaders.ask({ group, method: LeaderMethod.propose, entry, timeoutMs: groupTimeoutMs, signal }),
    }
    return restoreBackup(input, target, options, runtime)
  }
}
