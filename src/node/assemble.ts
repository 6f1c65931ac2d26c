/**
 * Builds the part of a node that always runs in the application's thread: locks, jobs and administration, on top of a
 * key-value layer. Only the files of `src/node` construct the components of a node.
 *
 * Invariant: the order of construction, start and close is deterministic, because the node simulator replays by seed.
 */

import type { ReportNotice } from '../base/notice-fields.js'
import { Administration } from '../cluster/administration.js'
import type { CoordinatorOptions } from '../cluster/check/check-run.js'
import { RequestedChecks } from '../cluster/check/requested-checks.js'
import { LastBackup } from '../cluster/last-backup.js'
import type { MapEditor } from '../cluster/map-keeper.js'
import { createNodeLocks } from '../lock/locks.js'
import type { Placement } from '../mapreduce/api/runner-context.js'
import { JobRunner, type JobStatus } from '../mapreduce/runner.js'
import type { KvClient } from '../shard/client/kv-client.js'
import type { ClusterContext } from '../shard/router.js'
import { statusOfCluster } from '../status/cluster-status.js'
import { notReadyReasons } from '../status/findings.js'
import { identifyStore, publishTo } from '../status/notices.js'
import { StoreTotals } from '../totals/store-totals.js'
import { encryptionOf } from './archiving.js'
import type { Health } from './health.js'
import type { Closer } from './lifecycle.js'
import { Node, type NodeParts } from './node.js'
import type { CommonOptions, DataOptions } from './options.js'
import { closeJobs, closeLocks, Shutdown } from './shutdown.js'
import { defaultRequestTimeoutMs, type TaskSettings } from './wiring.js'

/** The key-value layer of a member or client, on which `assembleNode` builds. */
export interface NodeBase extends ClusterContext {
  readonly client: KvClient
  readonly keeper: MapEditor
  readonly checkState: CoordinatorOptions['state']
  readonly createHealth: (runningJobs: () => readonly JobStatus[]) => Health
  readonly tasks: TaskSettings
  /** In closing order. `assembleNode` prepends the closers of what it constructs. */
  readonly closers: Closer[]
}

/** Adds locks, jobs and administration to the key-value layer. */
export function assembleNode(base: NodeBase, options: CommonOptions & Pick<DataOptions, 'archive'>): Node {
  const { nodeId, runtime, router, messenger, client, closers } = base
  const { clock } = client.context
  const { location, ...tasks } = base.tasks
  const { kv } = client
  identifyStore(kv, nodeId, runtime, options.logger)
  const locks = createNodeLocks(kv, { ...options.locks, runtime })
  const totals = new StoreTotals(kv)
  closers.unshift(
    () => closeLocks(locks, kv),
    () => totals.close(),
  )
  const peers = () => router.currentNodes()
  const isBootstrapping = () => health.status().state === 'founding'
  const placement = placementOf(base, isBootstrapping)
  const runner = new JobRunner({ messenger, kv, nodeId, runtime, peers, placement, ...tasks }, location)
  closers.unshift(() => closeJobs(runner, runtime, tasks.temporaryFolder))
  const { requestTimeoutMs = defaultRequestTimeoutMs } = options
  const health: Health = base.createHealth(() => runner.running())
  const whyWaiting = () => health.whyWaiting()
  const administration = { ...base, clock, requestTimeoutMs, whyWaiting }
  const checks = new RequestedChecks({ ...administration, isBootstrapping, state: base.checkState })
  closers.unshift(() => checks.close())
  const log: ReportNotice = (level, text, fields) =>
    publishTo(options.logger)({ nodeId, level, text, atMs: runtime.wallClockMs(), ...fields })
  const onWarning = (text: string) => log('warn', text, { code: 'BACKUP_NOT_RECORDED' })
  const lastBackup = new LastBackup({ clock, client, onWarning })
  const encryption = encryptionOf(client, options.archive)
  const cluster = new Administration({ ...administration, checks, lastBackup, encryption })
  const monitor: NodeParts['monitor'] = {
    kv,
    operations: client.metrics,
    locks: locks.metrics,
    status: async () => health.measuredStatus(),
    lastBackupAtMs: () => lastBackup.read(),
  }
  const clusterStatus: NodeParts['clusterStatus'] = (wait) =>
    statusOfCluster({ ...base, own: () => monitor.status() }, wait)
  return new Node({
    nodeId,
    runtime,
    kv,
    locks,
    totals,
    runner,
    cluster,
    health,
    isReady: (status, isLate) =>
      notReadyReasons(status).length === 0 && (isLate || (health.hasPolledGroups() && clock.settling === undefined)),
    monitor,
    clusterStatus,
    shutdown: new Shutdown(kv, log),
    closers,
  })
}

/** Describes to the job planner which nodes hold each shard, so that map tasks can run next to their input. */
function placementOf(base: NodeBase, isBootstrapping: () => boolean): Placement {
  const { router, client, keeper } = base
  const isMissingOnSomeNode = (group: number): boolean => router.membersOf(group).length < router.map.nodes.length
  return {
    get shards() {
      return router.shards
    },
    ready: async (signal) => {
      // A read waits until the bootstrap has ended, or says who is missing.
      if (isBootstrapping()) await keeper.latest({ signal })
    },
    isScattered: () => router.dataGroups.some(isMissingOnSomeNode),
    holdersOf: (shard) => router.membersOf(router.groupOf(shard)),
    scan: (shard, options) => client.scanShard(shard, options),
  }
}
