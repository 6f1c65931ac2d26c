/**
 * Formats a node's status in the Prometheus text format. Metric names follow the Prometheus conventions: the prefix
 * `quorate_`, base units, and the suffix `_total` for counters.
 */
import type { NodeStatus } from './node-status.js'

type Labels = Readonly<Record<string, string | number>>
type Sample = readonly [labels: Labels, value: number]

export const metricsType = 'text/plain; version=0.0.4; charset=utf-8'

export function toMetrics(status: NodeStatus, isReady: boolean): string {
  const { id, state, groups, jobs, logWrites, problems, failure } = status
  const perGroup = (value: (group: NodeStatus['groups'][number]) => number): Sample[] =>
    groups.map((group) => [{ group: group.group }, value(group)])
  const ledGroups = groups.filter(({ live }) => live !== null)
  const perLedGroup = (value: (group: NodeStatus['groups'][number]) => number): Sample[] =>
    ledGroups.map((group) => [{ group: group.group }, value(group)])
  const single = (value: number): Sample[] => [[{}, value]]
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
      'group_wanted_replicas',
      'gauge',
      'Number of replicas that the group should have. Only the leader reports this.',
      perLedGroup(({ wanted }) => wanted),
    ),
  ].join('')
}

function family(name: string, type: 'gauge' | 'counter', help: string, samples: readonly Sample[]): string {
  const fullName = `quorate_${name}`
  const lines = samples.map(([labels, value]) => `${fullName}${toLabels(labels)} ${value}\n`)
  return `# HELP ${fullName} ${help}\n# TYPE ${fullName} ${type}\n${lines.join('')}`
}

function toLabels(labels: Labels): string {
  const pairs = Object.entries(labels).map(([name, value]) => `${name}="${escapeLabel(`${value}`)}"`)
  return pairs.length === 0 ? '' : `{${pairs.join(',')}}`
}

function escapeLabel(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('"', '\\"').replaceAll('\n', '\\n')
}
