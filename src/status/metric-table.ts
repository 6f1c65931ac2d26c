/**
 * The table of all metrics: their types, labels and help texts, by name without the prefix `quorate_`. Both a scrape
 * and docs/reference/metrics.md are written from it, so run `npm run docs` after a change.
 *
 * Invariant: a help text has no line break and no backslash, which the Prometheus text format would need escaped.
 */

export interface Metric<Label extends string = string> {
  readonly type: 'gauge' | 'counter' | 'histogram'
  readonly help: string
  readonly labels: readonly Label[]
}

function ofType(type: Metric['type']) {
  return <Label extends string = never>(help: string, ...labels: Label[]): Metric<NoInfer<Label>> => ({
    type,
    help,
    labels,
  })
}

const gauge = ofType('gauge')
const counter = ofType('counter')
const histogram = ofType('histogram')

const onlyLeader = 'Only the leader reports this.'

const health = {
  node_info: gauge('Always 1. The labels are the id of this node and its membership state.', 'node', 'state'),
  build_info: gauge(
    'Always 1. The labels are the release that this node runs, and the highest protocol version that it supports.',
    'release',
    'protocol',
  ),
  node_ready: gauge('Whether the node is ready to serve requests. This is the result of the probe `/ready`.'),
  node_live: gauge(
    'Whether the node runs. 0 means that it must be restarted. This is the result of the probe `/live`.',
  ),
  node_failed: gauge('Whether the node, or one of its replicas, has stopped after a failure (`status().failure`).'),
  node_problems: gauge('Number of problems that this node currently reports.'),
  node_warnings: gauge('Number of warnings that this node currently reports.'),
  node_disk_writable: gauge(
    "Whether the member's disk completes writes. It is 0 while the disk is stalled or exhausted.",
  ),
  node_draining: gauge('Whether the node was drained and still holds replicas.'),
  node_drained: gauge('Whether the node was drained and holds no replicas.'),
  node_broken_links: gauge(
    'Number of members that this node cannot reach directly, by state: `relayed`, or `unreachable` without a relay.',
    'state',
  ),
  relay_forwarded_requests_total: counter('Number of requests that this member has forwarded as a relay.'),
  relay_dropped_requests_total: counter('Number of requests that this member could not forward. Their senders retry.'),
  cluster_protocol_version: gauge('The protocol version that the cluster uses. Absent while it is bootstrapping.'),
  cluster_restoring: gauge('Whether a restore is running or was interrupted.'),
  cluster_leaderless_groups: gauge('Number of groups for which this node knows no leader.'),
  cluster_wanted_replicas: gauge('Number of replicas that each group should have: the replication factor.'),
  cluster_eligible_nodes: gauge('Number of nodes that may hold replicas, because they are not drained.'),
  certificate_expiry_timestamp_seconds: gauge(
    'When a certificate of the transport expires, in seconds since the Unix epoch.',
    'kind',
    'subject',
    'index',
  ),
}

const operations = {
  operations_total: counter(
    'Number of operations that callers on this node have finished, successfully or not.',
    'operation',
  ),
  operation_errors_total: counter(
    'Number of operations that have failed, by error code. ' +
      'The code `other` is an error of the application, such as the reason of an aborted signal.',
    'operation',
    'code',
  ),
  operation_duration_seconds: histogram(
    'Time from the call of an operation to its result, including retries.',
    'operation',
  ),
  transaction_conflicts_total: counter(
    'Number of attempts of transactions that had a conflict. ' +
      'A conflict of `update` counts as a `CONDITION_FAILED` error instead.',
  ),
  lock_waiters: gauge('Number of calls that are acquiring a lock, a permit or a leadership through `node.locks`.'),
  lock_wait_seconds: histogram(
    'Time from the request for a lock to its outcome: `acquired`, `busy` if the lock was taken and the caller did ' +
      'not wait, or `failed` after a timeout, an abort or an error.',
    'outcome',
  ),
  jobs_running: gauge('Number of running MapReduce jobs that were started on this node.'),
}

const replication = {
  group_leader: gauge('Whether this node leads the group.', 'group'),
  group_term: gauge('The Raft term of the group, which increases with each election.', 'group'),
  group_elections_total: counter(
    'Number of terms in which the replica has known a leader. An election without a winner increases only the term.',
    'group',
  ),
  group_committed_index: gauge('Index of the last committed log entry.', 'group'),
  group_applied_index: gauge('Index of the last applied log entry.', 'group'),
  group_wanted_replicas: gauge(`Number of replicas that the group should have. ${onlyLeader}`, 'group'),
  group_live_replicas: gauge(
    `Number of voters that respond and can write, including the leader. ${onlyLeader}`,
    'group',
  ),
  group_replica_responding: gauge(
    `Whether the voter on a node responds to the leader and can write. ${onlyLeader}`,
    'group',
    'node',
  ),
  group_replication_lag_entries: gauge(
    'Number of committed log entries that the replica on a node has not acknowledged. ' +
      `A replica that has not responded to the current leader yet lags by the whole log. ${onlyLeader}`,
    'group',
    'node',
  ),
}

const storage = {
  group_keys: gauge('Number of keys in the replica.', 'group'),
  group_bytes: gauge('Total length of the keys and values in the replica, before compression.', 'group'),
  group_operations_total: counter(
    'Number of writes that the replica has applied and keys that were read from it, for all callers. ' +
      'Scans are not included.',
    'group',
  ),
  shard_operation_rate: gauge(
    'Recent writes and reads per second of the ten busiest shards that this node leads. ' +
      '`cluster.explain(key)` returns the shard of a key.',
    'group',
    'shard',
  ),
  log_writes_total: counter(
    'Number of fsynced writes to the Raft log. Operations per fsync show how well writes are batched.',
  ),
  log_fsync_duration_seconds: histogram(
    'Time to write to the Raft log and fsync it. With `thread: false`, it includes delays of the event loop.',
  ),
  disk_free_bytes: gauge('Available space on the file system that holds the data directory.'),
  disk_reserve_bytes: gauge('Free space below which this node counts as full. 0 if the reserve is turned off.'),
  disk_space_low: gauge('1 if the free space of this node is near its reserve, or below it.'),
  disk_space_full: gauge('1 if the free space of this node has fallen below its reserve, and not recovered yet.'),
  cluster_full_groups: gauge('Groups that refuse writes that add data, because too few members have disk space.'),
  disk_size_bytes: gauge('Size of the file system that holds the data directory.'),
}

const corruption = {
  node_failed_replicas: gauge('Number of corrupt replicas that have not been rebuilt yet.'),
  corruptions_found_total: counter('Number of times that a replica on this node was found corrupt.'),
  replicas_rebuilt_total: counter('Number of corrupt replicas that were rebuilt on this node.'),
  databases_replaced_total: counter('Number of times that the state database was replaced because of a corrupt file.'),
  node_set_aside_directories: gauge('Number of corrupt directories that were set aside and are still on disk.'),
  leveldb_verifies_checksums: gauge(
    "1 if the node runs quorate's build of LevelDB, and 0 if it runs the stock one, which can misread a damaged file.",
  ),
  check_last_timestamp_seconds: gauge('When the last check of all replicas ended, in seconds since the Unix epoch.'),
  check_last_outcome: gauge(
    'Whether the last check of all replicas had this outcome. There is a series for each outcome.',
    'outcome',
  ),
  check_differing_groups: gauge('Number of groups whose replicas differ and were not repaired.'),
  checks_running: gauge('Number of running checks of replicas.'),
  check_progress_ratio: gauge('Progress of the least advanced running check, from 0 to 1.'),
}

const queuesAndBackups = {
  queues_readable: gauge('Whether the queues could be counted. If not, the other gauges of queues have no series.'),
  queues: gauge(
    'Number of queues that have jobs or are paused. Only 100 have series of their own: those with the oldest ' +
      'waiting or running jobs, and then those with the most failed jobs.',
  ),
  queue_jobs: gauge(
    'Number of jobs in a queue, by state: `waiting`, `delayed`, `running` or `failed`.',
    'queue',
    'state',
  ),
  queue_oldest_waiting_seconds: gauge(
    'How long the oldest job that is due has waited for a worker, or 0 if none waits.',
    'queue',
  ),
  queue_oldest_running_seconds: gauge(
    'How long the oldest running job has been in its current attempt, or 0 if none runs.',
    'queue',
  ),
  queue_paused: gauge('Whether the whole queue is paused.', 'queue'),
  queue_attempts_total: counter(
    'Number of attempts that the workers on this node have ended, by outcome: `completed`, `failed` if the job will ' +
      'be retried, `dead-lettered`, `deferred` by `RetryLater`, or `interrupted`. The series of a queue start at 0 ' +
      'with its first worker. All queues after the first 500 share the name `{other}`.',
    'queue',
    'outcome',
  ),
  totals_readable: gauge('Whether the totals could be listed. If not, the other gauges of totals have no series.'),
  totals: gauge('Number of totals in the store, by state: `building`, `ready` or `stopped`.', 'state'),
  totals_max_lag_writes: gauge(
    'The largest number of writes to a view that its totals have not counted yet, up to 10,000.',
  ),
  totals_beyond_history: gauge(
    "Number of totals whose lag is unknown, because the store's history no longer reaches back to them. They are " +
      'built again when a process declares them.',
  ),
  archive_age_seconds: gauge(
    'The age of the last restore point that the destination has confirmed, or the time since archiving began if there ' +
      'is none. It reaches 60 in an idle cluster. Only members with the option `archive` report it.',
  ),
  backup_last_timestamp_seconds: gauge(
    'When the last complete backup of the cluster ended, in seconds since the Unix epoch, by the time of the store.' +
      ' It is stored in the cluster, so it survives restarts.',
  ),
}

/** The metrics as the reference groups them. */
export const metricsByTopic = { health, operations, replication, storage, corruption, queuesAndBackups }

export const metricTable = { ...health, ...operations, ...replication, ...storage, ...corruption, ...queuesAndBackups }

export type MetricName = keyof typeof metricTable
export type LabelOf<Name extends MetricName> = (typeof metricTable)[Name]['labels'][number]
