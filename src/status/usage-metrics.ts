/**
 * Formats the metrics that describe how a node is used: its callers' operations and locks, its storage, and the
 * cluster's queues and backups. docs/monitoring.md describes each of them.
 *
 * Invariant: no label holds a key, a lock's name or an error message, so the number of series does not grow with use.
 */
import type { GroupMetrics, MemberMetrics } from './member-metrics.js'
import type { Monitor } from './monitor.js'
import { family, histogram, type Sample, single } from './prometheus.js'
import { jobStates, type QueueReport } from './queues.js'

export function callerMetrics({ operations, locks }: Pick<Monitor, 'operations' | 'locks'>): string {
  const kinds = Object.entries(operations.kinds)
  const durations = kinds.map(([operation, counter]) => [{ operation }, counter.durations.read()] as const)
  return [
    family(
      'operations_total',
      'counter',
      'Number of operations that callers on this node have finished, successfully or not.',
      durations.map(([labels, { counts }]) => [labels, counts.reduce((sum, count) => sum + count)]),
    ),
    family(
      'operation_errors_total',
      'counter',
      'Number of operations that have failed, by error code.',
      kinds.flatMap(([operation, { errors }]) => [...errors].map(([code, n]): Sample => [{ operation, code }, n])),
    ),
    histogram('operation_duration_seconds', 'Time from the call of an operation to its result.', durations),
    family(
      'transaction_conflicts_total',
      'counter',
      'Number of attempts of transactions that had a conflict.',
      single(operations.transactionConflicts),
    ),
    family('lock_waiters', 'gauge', 'Number of callers on this node that are acquiring a lock.', single(locks.waiting)),
    histogram(
      'lock_wait_seconds',
      'Time from the request for a lock until it was acquired or given up.',
      Object.entries(locks.waits).map(([outcome, waits]) => [{ outcome }, waits.read()]),
    ),
  ].join('')
}

/** A client has no samples of these. */
export function memberMetrics(metrics: MemberMetrics | undefined): string {
  const { groups = [], busiestShards = [], fsyncs, disk } = metrics ?? {}
  const perGroup = (field: keyof Omit<GroupMetrics, 'lag'>): Sample[] =>
    groups.flatMap(({ group, [field]: value }) => (value === undefined ? [] : [[{ group }, value] as const]))
  return [
    histogram('log_fsync_duration_seconds', 'Time to write to the Raft log and fsync it.', single(fsyncs)),
    family('disk_free_bytes', 'gauge', 'Available space for the data directory.', single(disk?.freeBytes)),
    family('disk_size_bytes', 'gauge', 'Size of the file system of the data directory.', single(disk?.totalBytes)),
    family('group_keys', 'gauge', 'Number of keys in the replica.', perGroup('keys')),
    family('group_bytes', 'gauge', 'Total length of the keys and values in the replica.', perGroup('bytes')),
    family(
      'group_operations_total',
      'counter',
      'Number of writes that the replica has applied and keys that were read from it.',
      perGroup('operations'),
    ),
    family(
      'group_elections_total',
      'counter',
      'Number of terms in which the replica has known a leader.',
      perGroup('elections'),
    ),
    family(
      'group_replication_lag_entries',
      'gauge',
      'Number of committed log entries that the replica on a node has not acknowledged. Only the leader reports this.',
      groups.flatMap(({ group, lag }) => lag.map(({ node, entries }): Sample => [{ group, node }, entries])),
    ),
    family(
      'shard_operation_rate',
      'gauge',
      'Recent operations per second of the ten busiest shards that this node leads.',
      busiestShards.map(({ group, shard, operationsPerSecond }) => [{ group, shard }, operationsPerSecond]),
    ),
  ].join('')
}

export function queueMetrics({ queues, moreQueues, queuesFailure }: QueueReport): string {
  const isReadable = queuesFailure === null
  return [
    family('queues_readable', 'gauge', 'Whether the queues could be counted.', single(Number(isReadable))),
    family('queues', 'gauge', 'Number of queues that have jobs.', isReadable ? single(queues.length + moreQueues) : []),
    family(
      'queue_jobs',
      'gauge',
      'Number of jobs in a queue, by state.',
      queues.flatMap((queue) => jobStates.map((state): Sample => [{ queue: queue.name, state }, queue[state]])),
    ),
    family(
      'queue_oldest_waiting_seconds',
      'gauge',
      'How long the oldest job that is due has waited for a worker.',
      queues.map(({ name, oldestWaitingMs }) => [{ queue: name }, oldestWaitingMs / 1000]),
    ),
  ].join('')
}

export function backupMetrics(lastBackupAtMs: number | undefined): string {
  return family(
    'backup_last_timestamp_seconds',
    'gauge',
    'When the last complete backup of the cluster ended, in seconds since the Unix epoch.',
    single(lastBackupAtMs && Math.floor(lastBackupAtMs / 1000)),
  )
}
