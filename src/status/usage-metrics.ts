/**
 * Formats the metrics that describe how a node is used: its callers' operations and locks, its storage, and the
 * cluster's queues and backups. metric-table.ts describes each of them.
 *
 * Invariant: no label holds a key, a lock's name or an error message, so the number of series does not grow with use.
 */
import type { GroupMetrics, MemberMetrics } from './member-metrics.js'
import { family, histogram, type Sample, single } from './prometheus.js'
import { jobStates, type QueueReport } from './queues.js'
import type { Monitor } from './store-status.js'

export function callerMetrics({ operations, locks }: Pick<Monitor, 'operations' | 'locks'>): string {
  const kinds = Object.entries(operations.kinds)
  const durations = kinds.map(([operation, counter]) => [{ operation }, counter.durations.read()] as const)
  return [
    family(
      'operations_total',
      durations.map(([labels, { counts }]) => [labels, counts.reduce((sum, count) => sum + count)]),
    ),
    family(
      'operation_errors_total',
      kinds.flatMap(([operation, { errors }]) => [...errors].map(([code, n]) => [{ operation, code }, n])),
    ),
    histogram('operation_duration_seconds', durations),
    family('transaction_conflicts_total', single(operations.transactionConflicts)),
    family('lock_waiters', single(locks.waiting)),
    histogram(
      'lock_wait_seconds',
      Object.entries(locks.waits).map(([outcome, waits]) => [{ outcome }, waits.read()]),
    ),
  ].join('')
}

/** A client has no samples of these. */
export function memberMetrics(metrics: MemberMetrics | undefined): string {
  const { groups = [], busiestShards = [], fsyncs, disk } = metrics ?? {}
  const perGroup = (field: keyof Omit<GroupMetrics, 'lag'>): Sample<'group'>[] =>
    groups.flatMap(({ group, [field]: value }) => (value === undefined ? [] : [[{ group }, value] as const]))
  return [
    histogram('log_fsync_duration_seconds', single(fsyncs)),
    family('disk_free_bytes', single(disk?.freeBytes)),
    family('disk_size_bytes', single(disk?.totalBytes)),
    family('group_keys', perGroup('keys')),
    family('group_bytes', perGroup('bytes')),
    family('group_operations_total', perGroup('operations')),
    family('group_elections_total', perGroup('elections')),
    family(
      'group_replication_lag_entries',
      groups.flatMap(({ group, lag }) => lag.map(({ node, entries }) => [{ group, node }, entries])),
    ),
    family(
      'shard_operation_rate',
      busiestShards.map(({ group, shard, operationsPerSecond }) => [{ group, shard }, operationsPerSecond]),
    ),
  ].join('')
}

export function queueMetrics({ queues, moreQueues, queuesFailure }: QueueReport): string {
  const isReadable = queuesFailure === null
  return [
    family('queues_readable', single(Number(isReadable))),
    family('queues', isReadable ? single(queues.length + moreQueues) : []),
    family(
      'queue_jobs',
      queues.flatMap((queue) => jobStates.map((state) => [{ queue: queue.name, state }, queue[state]])),
    ),
    family(
      'queue_oldest_waiting_seconds',
      queues.map(({ name, oldestWaitingMs }) => [{ queue: name }, oldestWaitingMs / 1000]),
    ),
  ].join('')
}

export function backupMetrics(lastBackupAtMs: number | undefined): string {
  return family('backup_last_timestamp_seconds', single(lastBackupAtMs && Math.floor(lastBackupAtMs / 1000)))
}
