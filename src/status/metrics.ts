/** Formats the metrics that follow from a node's status. usage-metrics.ts has those that need measurements. */
import { checkOutcomes } from '../cluster/check/verdict.js'
import { notLiveReasons, notReadyReasons } from './findings.js'
import type { NodeStatus } from './node-status.js'
import { family, type Sample, single } from './prometheus.js'

export function toMetrics(status: NodeStatus): string {
  const { id, state, groups, jobs, logWrites, problems, failure, drain, replication } = status
  const { warnings = [], restoring = [], leaderless = [], failedReplicas = [], certificates = [] } = status
  const isReady = notReadyReasons(status).length === 0
  const perGroup = (value: (group: NodeStatus['groups'][number]) => number): Sample[] =>
    groups.map((group) => [{ group: group.group }, value(group)])
  const ledGroups = groups.filter(({ live }) => live !== null)
  const perLedGroup = (value: (group: NodeStatus['groups'][number]) => number): Sample[] =>
    ledGroups.map((group) => [{ group: group.group }, value(group)])
  return [
    family('node_info', 'gauge', 'The id of this node and its membership state.', [[{ node: id, state }, 1]]),
    family('node_ready', 'gauge', 'Whether the node is ready to serve requests.', single(Number(isReady))),
    family(
      'node_failed',
      'gauge',
      'Whether the node, or one of its groups, has stopped after a failure.',
      single(Number(failure !== null)),
    ),
    family('node_problems', 'gauge', 'Number of problems that this node currently reports.', single(problems.length)),
    family('node_warnings', 'gauge', 'Number of warnings that this node currently reports.', single(warnings.length)),
    family(
      'node_live',
      'gauge',
      'Whether the node runs. 0 means that it must be restarted.',
      single(Number(notLiveReasons(status).length === 0)),
    ),
    family(
      'node_draining',
      'gauge',
      'Whether the node was drained and still holds replicas.',
      single(Number(drain === 'draining')),
    ),
    family(
      'node_drained',
      'gauge',
      'Whether the node was drained and holds no replicas.',
      single(Number(drain === 'drained')),
    ),
    family(
      'node_failed_replicas',
      'gauge',
      'Number of corrupt replicas that have not been rebuilt yet.',
      single(failedReplicas.length),
    ),
    family(
      'cluster_restoring',
      'gauge',
      'Whether a restore is running or was interrupted.',
      single(Number(restoring.length > 0)),
    ),
    family(
      'cluster_leaderless_groups',
      'gauge',
      'Number of groups for which this node knows no leader.',
      single(
        new Set([
          ...leaderless,
          ...groups.filter(({ leader, isStopped }) => leader === null && !isStopped).map(({ group }) => group),
        ]).size,
      ),
    ),
    family(
      'cluster_wanted_replicas',
      'gauge',
      'Number of replicas that each group should have.',
      single(replication?.wanted),
    ),
    family(
      'cluster_eligible_nodes',
      'gauge',
      'Number of nodes that may hold replicas.',
      single(replication?.eligibleNodes),
    ),
    family(
      'certificate_expiry_timestamp_seconds',
      'gauge',
      'When a certificate of the transport expires, in seconds since the Unix epoch.',
      // The index keeps the series apart while an old and a new authority have the same subject.
      certificates.map(({ kind, subject, expiresAtMs }, index) => [
        { kind, subject, index },
        Math.floor(expiresAtMs / 1000),
      ]),
    ),
    ...corruptionFamilies(status),
    family('log_writes_total', 'counter', 'Number of fsynced writes to the Raft log.', single(logWrites)),
    family(
      'jobs_running',
      'gauge',
      'Number of running MapReduce jobs that were started on this node.',
      single(jobs.length),
    ),
    family(
      'group_leader',
      'gauge',
      'Whether this node leads the group.',
      perGroup(({ role }) => Number(role === 'leader')),
    ),
    family(
      'group_term',
      'gauge',
      'The Raft term of the group, which increases with each election.',
      perGroup(({ term }) => term),
    ),
    family(
      'group_committed_index',
      'gauge',
      'Index of the last committed log entry.',
      perGroup(({ commitIndex }) => commitIndex),
    ),
    family(
      'group_applied_index',
      'gauge',
      'Index of the last applied log entry.',
      perGroup(({ appliedIndex }) => appliedIndex),
    ),
    family(
      'group_live_replicas',
      'gauge',
      'Number of replicas in contact with the leader, including itself. Only the leader reports this.',
      perLedGroup(({ live }) => live!),
    ),
    family(
      'group_replica_responding',
      'gauge',
      'Whether the voter on a node is in contact with the leader. Only the leader reports this.',
      ledGroups.flatMap(({ group, voters, silent }) =>
        voters.map((node): Sample => [{ group, node }, Number(!silent.includes(node))]),
      ),
    ),
    family(
      'group_wanted_replicas',
      'gauge',
      'Number of replicas that the group should have. Only the leader reports this.',
      perLedGroup(({ wanted }) => wanted),
    ),
  ].join('')
}

/** A client has no samples of these. */
function corruptionFamilies({ corruption, setAside, checks }: NodeStatus): string[] {
  const last = checks?.last ?? undefined
  return [
    family(
      'corruptions_found_total',
      'counter',
      'Number of times that a replica on this node was found corrupt.',
      single(corruption?.found),
    ),
    family(
      'replicas_rebuilt_total',
      'counter',
      'Number of corrupt replicas that were rebuilt on this node.',
      single(corruption?.rebuilt),
    ),
    family(
      'databases_replaced_total',
      'counter',
      'Number of times that the state database was replaced because of a corrupt file.',
      single(corruption?.databasesReplaced),
    ),
    family(
      'node_set_aside_directories',
      'gauge',
      'Number of corrupt directories that were set aside and are still on disk.',
      single(setAside?.length),
    ),
    family(
      'check_last_timestamp_seconds',
      'gauge',
      'When the last check of all replicas ended, in seconds since the Unix epoch.',
      single(last && Math.floor(last.endedAtMs / 1000)),
    ),
    family(
      'check_last_outcome',
      'gauge',
      'Whether the last check of all replicas had this outcome.',
      last === undefined ? [] : checkOutcomes.map((outcome) => [{ outcome }, Number(outcome === last.outcome)]),
    ),
    family(
      'check_differing_groups',
      'gauge',
      'Number of groups whose replicas differ and were not repaired.',
      single(checks?.differences.length),
    ),
    family('checks_running', 'gauge', 'Number of running checks of replicas.', single(checks?.running.length)),
    family(
      'check_progress_ratio',
      'gauge',
      'Progress of the least advanced running check, from 0 to 1.',
      checks?.running.length ? single(Math.min(...checks.running.map(({ fraction }) => fraction))) : [],
    ),
  ]
}
