/**
 * The restore with which a cluster starts (`bootstrap.restoreFrom`). The first cluster map names the backup, which
 * keeps the data groups from serving (src/engine/service/shard-gate.ts). InitialRestorer then runs an ordinary
 * restore, and records its end in the map.
 *
 * Invariants:
 * 1. The backup is part of the id of the bootstrap list, so either all initial members wait for it or none does.
 * 2. Progress is recorded only in the groups' logs. Any number of members may restore at once, and start over.
 * 3. The map says that the restore is done only when it has ended in all groups. The file is not read from then on.
 */

import { createHash } from 'node:crypto'
import { ClusterBackups } from '../../backup/cluster-backups.js'
import { describePoint, toSource, withRestoreFrom } from '../../backup/restore-from.js'
import type { RestoreSource } from '../../base/archive-types.js'
import { messageOf, RefusedError } from '../../base/errors.js'
import { isTransient } from '../../base/retry.js'
import { sharedController } from '../../base/signals.js'
import type { StoreClock } from '../../base/store-clock.js'
import { pause } from '../../base/waiting.js'
import type { BootstrapOptions, ClusterMap } from '../../shard/map/cluster-map.js'
import type { MemberContext } from '../member-context.js'

const pollMs = 100
const retryMs = 1000
const progressIntervalMs = 5000

/** Returns the id that a bootstrap list has when a backup is added to it. */
export function restoreListId(listId: string, backupId: string): string {
  return createHash('sha256').update(`${listId} restores ${backupId}`).digest('hex').slice(0, 16)
}

/** Makes the first map of a cluster wait for a backup, if there is one. */
export function withRestore(map: ClusterMap, backupId: string | undefined): ClusterMap {
  if (backupId === undefined) return map
  return {
    ...map,
    clusterId: restoreListId(map.clusterId, backupId),
    restore: { backupId, isDone: false },
  }
}

/** Throws RefusedError `NOT_EMPTY`, so that nobody mistakes the data of another cluster for that of the backup. */
export function checkBootstrappedFromBackup({ clusterId, restore }: ClusterMap): void {
  if (restore === undefined)
    throw new RefusedError(
      'NOT_EMPTY',
      `Cluster ${clusterId} exists already, and was not bootstrapped from a backup: remove \`restoreFrom\`, or keep its data and start all initial members with other, empty data directories`,
    )
}

export interface InitialRestorerOptions
  extends Pick<MemberContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'host' | 'onNotice' | 'onFailure'> {
  readonly clock: StoreClock
  readonly bootstrap: BootstrapOptions | undefined
  readonly keeper: {
    latest(options: { readonly signal: AbortSignal }): Promise<ClusterMap>
    changeAndAnnounce(change: (map: ClusterMap) => ClusterMap | null, options: { signal: AbortSignal }): Promise<void>
  }
}

/** Runs on every member, because a member without the file may be the only one that sees the restore end. */
export class InitialRestorer {
  readonly #options: InitialRestorerOptions
  readonly #backups: ClusterBackups
  readonly #closing = sharedController()

  constructor(options: InitialRestorerOptions) {
    this.#options = options
    this.#backups = new ClusterBackups({ ...options, refreshMap: (signal) => options.keeper.latest({ signal }) })
  }

  start(): void {
    this.#run().catch((error: unknown) => {
      if (!this.#closing.signal.aborted) this.#options.onFailure(error)
    })
  }

  wake(): void {}

  async #run(): Promise<void> {
    const { runtime, router, bootstrap, onNotice } = this.#options
    const { signal } = this.#closing
    const source = bootstrap?.restoreFrom
    if (source !== undefined) checkBootstrappedFromBackup(router.map)
    if (source !== undefined && router.restore?.isDone)
      onNotice('info', `${toSource(source).from} is not read: the cluster has been restored`, {
        code: 'RESTORE_PROGRESS',
      })
    while (router.restore?.isDone === false) {
      try {
        await this.#advance(router.restore.backupId, source)
        await pause(runtime, pollMs, signal)
      } catch (error) {
        // The cluster is empty and accepts only this backup, so `NOT_EMPTY` means that another member is restoring it.
        const isRace = error instanceof RefusedError && error.code === 'NOT_EMPTY'
        if (signal.aborted || !(isRace || isTransient(error, { idempotent: true }))) throw error
        if (!isRace)
          onNotice('warn', `the restore was interrupted, and will be repeated: ${messageOf(error)}`, {
            code: 'RESTORE_PROGRESS',
          })
        await pause(runtime, retryMs, signal)
      }
    }
  }

  /** Restores the file if this member has one, and records the end of the restore in the map. */
  async #advance(backupId: string, source: string | RestoreSource | undefined): Promise<void> {
    const { host, keeper } = this.#options
    const { signal } = this.#closing
    // Asking the groups writes to their logs, so a member without the file waits for a sign of the end.
    const hasSeenEnd = host.replicas.some((replica) => replica.isServing && replica.machine.restoration.isDone)
    if (source === undefined && !hasSeenEnd) return
    if (!(await this.#backups.isRestored(backupId, signal))) {
      if (source === undefined) return
      await this.#restore(source)
    }
    await keeper.changeAndAnnounce(
      (map) => (map.restore?.isDone ? null : { ...map, epoch: map.epoch + 1, restore: { backupId, isDone: true } }),
      { signal },
    )
  }

  async #restore(source: string | RestoreSource): Promise<void> {
    const path = toSource(source).from
    const { runtime, onNotice } = this.#options
    onNotice('info', `restoring ${path}`, { code: 'RESTORE_PROGRESS' })
    let nextReportMs = 0
    const onProgress = ({ entries }: { readonly entries: number }) => {
      if (runtime.nowMs() < nextReportMs) return
      nextReportMs = runtime.nowMs() + progressIntervalMs
      onNotice('info', `restoring ${path}: ${entries} entries so far`, { code: 'RESTORE_PROGRESS' })
    }
    const options = { signal: this.#closing.signal, onProgress }
    const { entries, expired, ...summary } = await withRestoreFrom(source, () => this.#backups.restore(source, options))
    const point = describePoint(summary)
    const omitted = expired === 0 ? '' : `, without ${expired} that have expired since`
    onNotice('info', `restored ${entries - expired} entries from ${path}${point}${omitted}`, {
      code: 'RESTORE_PROGRESS',
    })
  }

  close(): void {
    this.#closing.abort()
  }
}
