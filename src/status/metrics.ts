/**
 * Formats the metrics of a store: those that follow from its status, and those that describe how it is used (its
 * callers' operations and locks, its storage, and the queues, totals and backups). metric-table.ts describes each.
 *
 * Invariant: no label holds a key, a view's prefix, a lock's name, a job's id or group, or an error message, so the
 * number of series does not grow with use.
 */
import { protocol } from '../base/protocol.js'
import { checkOutcomes } from '../cluster/check/verdict.js'
import { attemptCounts } from '../queue/attempt-log.js'
import { localProbes, notLiveReasons, notReadyReasons } from './findings.js'
import type { GroupMetrics, MemberMetrics } from './member-metrics.js'
import type { NodeStatus } from './node-status.js'
import { family, histogram, type Sample, single } from './prometheus.js'
import { jobStates, type QueueReport } from './queues.js'
import type { LocalStatus, Measurements, Monitor } from './store-status.js'
import type { TotalsReport } from './totals.js'

export function toMetrics(status: NodeStatus): string {
  const { id, state, groups, jobs, logWrites, problems, failure, drain, replication } = status
  const { warnings = [], restoring = [], leaderless = [], failedReplicas = [], certificates = [] } = status
  const { brokenLinks = [], relayRequests, release = '', maxProtocolVersion = '', protocolVersion } = status
  const relayedLinks = brokenLinks.filter(({ relay }) => relay !== null).length
  const isReady = notReadyReasons(status).length === 0
  const perGroup = (value: (group: NodeStatus['groups'][number]) => number): Sample<'group'>[] =>
    groups.map((group) => [{ group: group.group }, value(group)])
  const ledGroups = groups.filter(({ live }) => live !== null)
  const perLedGroup = (value: (group: NodeStatus['groups'][number]) => number): Sample<'group'>[] =>
    ledGroups.map((group) => [{ group: group.group }, value(group)])
  return [
    family('node_info', [[{ node: id, state }, 1]]),
    family('build_info', [[{ release, protocol: maxProtocolVersion }, 1]]),
    family('node_ready', single(Number(isReady))),
    family('node_failed', single(Number(failure !== null))),
    family('node_problems', single(problems.length)),
    family('node_warnings', single(warnings.length)),
    family('node_live', single(Number(notLiveReasons(status).length === 0))),
    family('node_disk_writable', status.role === 'member' ? single(Number(status.diskFault === undefined)) : []),
    family('node_draining', single(Number(drain === 'draining'))),
    family('node_drained', single(Number(drain === 'drained'))),
    family('node_failed_replicas', single(failedReplicas.length)),
    family('node_broken_links', [
      [{ state: 'relayed' }, relayedLinks],
      [{ state: 'unreachable' }, brokenLinks.length - relayedLinks],
    ]),
    family('relay_forwarded_requests_total', single(relayRequests?.forwarded)),
    family('relay_dropped_requests_total', single(relayRequests?.dropped)),
    family('cluster_protocol_version', single(protocolVersion)),
    family('cluster_restoring', single(Number(restoring.length > 0))),
    family(
      'cluster_leaderless_groups',
      single(
        new Set([
          ...leaderless,
          ...groups.filter(({ leader, isStopped }) => leader === null && !isStopped).map(({ group }) => group),
        ]).size,
      ),
    ),
    family('cluster_wanted_replicas', single(replication?.wanted)),
    family('cluster_eligible_nodes', single(replication?.eligibleNodes)),
    family(
      'certificate_expiry_timestamp_seconds',
      // The index keeps the series apart while an old and a new authority have the same subject.
      certificates.map(({ kind, subject, expiresAtMs }, index) => [
        { kind, subject, index },
        Math.floor(expiresAtMs / 1000),
      ]),
    ),
    ...corruptionFamilies(status),
    ...spaceFamilies(status),
    family('archive_age_seconds', single(status.archive && status.archive.ageMs / 1000)),
    family('log_writes_total', single(logWrites)),
    family('jobs_running', single(jobs.length)),
    family(
      'group_leader',
      perGroup(({ role }) => Number(role === 'leader')),
    ),
    family(
      'group_term',
      perGroup(({ term }) => term),
    ),
    family(
      'group_committed_index',
      perGroup(({ commitIndex }) => commitIndex),
    ),
    family(
      'group_applied_index',
      perGroup(({ appliedIndex }) => appliedIndex),
    ),
    family(
      'group_live_replicas',
      perLedGroup(({ live }) => live!),
    ),
    family(
      'group_replica_responding',
      ledGroups.flatMap(({ group, voters, silent }) =>
        voters.map((node) => [{ group, node }, Number(!silent.includes(node))]),
      ),
    ),
    family(
      'group_wanted_replicas',
      perLedGroup(({ wanted }) => wanted),
    ),
  ].join('')
}

export function localMetrics(status: LocalStatus & Measurements): string {
  const { notLive, notReady } = localProbes(status)
  const { release, problems, warnings, archive, disk, jobs } = status
  return [
    family('build_info', [[{ release, protocol: protocol.latest }, 1]]),
    family('node_live', single(Number(notLive.length === 0))),
    family('node_ready', single(Number(notReady.length === 0))),
    family('node_failed', single(notLive.length)),
    family('node_problems', single(problems.length)),
    family('node_warnings', single(warnings.length)),
    family('archive_age_seconds', single(archive && archive.ageMs / 1000)),
    family('jobs_running', single(jobs.length)),
    family('disk_free_bytes', single(disk?.freeBytes)),
    family('disk_size_bytes', single(disk?.totalBytes)),
    ...spaceFamilies(status),
  ].join('')
}

/** A client has no samples of these. */
function spaceFamilies({ diskSpace, fullGroups }: Pick<NodeStatus, 'diskSpace' | 'fullGroups'>): string[] {
  return [
    family('disk_reserve_bytes', single(diskSpace?.reserveBytes)),
    family('disk_space_low', single(diskSpace && Number(diskSpace.state !== 'ok'))),
    family('disk_space_full', single(diskSpace && Number(diskSpace.state === 'full'))),
    family('cluster_full_groups', single(fullGroups?.length)),
  ]
}

/** A client has no samples of these. */
function corruptionFamilies({ corruption, setAside, leveldb, checks }: NodeStatus): string[] {
  const last = checks?.last ?? undefined
  return [
    family('corruptions_found_total', single(corruption?.found)),
    family('replicas_rebuilt_total', single(corruption?.rebuilt)),
    family('databases_replaced_total', single(corruption?.databasesReplaced)),
    family('node_set_aside_directories', single(setAside?.length)),
    family('leveldb_verifies_checksums', single(leveldb && Number(leveldb.build === 'quorate'))),
    family('check_last_timestamp_seconds', single(last && Math.floor(last.endedAtMs / 1000))),
    family(
      'check_last_outcome',
      last === undefined ? [] : checkOutcomes.map((outcome) => [{ outcome }, Number(outcome === last.outcome)]),
    ),
    family('check_differing_groups', single(checks?.differences.length)),
    family('checks_running', single(checks?.running.length)),
    family(
      'check_progress_ratio',
      checks?.running.length ? single(Math.min(...checks.running.map(({ fraction }) => fraction))) : [],
    ),
  ]
}

export function callerMetrics({ kv, operations, locks }: Pick<Monitor, 'kv' | 'operations' | 'locks'>): string {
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
    family(
      'queue_attempts_total',
      attemptCounts(kv).flatMap(([queue, counts]) =>
        Object.entries(counts).map(([outcome, count]) => [{ queue, outcome }, count]),
      ),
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
    family(
      'queue_oldest_running_seconds',
      queues.map(({ name, oldestRunningMs }) => [{ queue: name }, oldestRunningMs / 1000]),
    ),
    family(
      'queue_paused',
      queues.map(({ name, paused }) => [{ queue: name }, Number(paused)]),
    ),
  ].join('')
}

export function totalsMetrics({ totalsSummary: summary }: TotalsReport): string {
  return [
    family('totals_readable', single(Number(summary !== null))),
    family(
      'totals',
      Object.entries(summary?.states ?? {}).map(([state, count]) => [{ state }, count]),
    ),
    family('totals_max_lag_writes', single(summary?.maxLag)),
    family('totals_beyond_history', single(summary?.beyondHistory)),
  ].join('')
}

export function backupMetrics(lastBackupAtMs: number | undefined): string {
  return family('backup_last_timestamp_seconds', single(lastBackupAtMs && Math.floor(lastBackupAtMs / 1000)))
}
