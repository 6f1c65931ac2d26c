/** Writes docs/reference/metrics.md from the table that a scrape uses. */
import { type Metric, metricsByTopic } from '../../src/status/metric-table.js'
import { blocks, code, page, table } from './markdown.js'

const introduction = `\
A node exports these metrics at \`/metrics\`, in the Prometheus text format. [Monitoring](../monitoring.md) shows how to
scrape them and what to alert on.

A metric that describes a condition is 1 while the condition holds, and 0 otherwise. Counters start at 0 when the node
opens. A value that the node does not know has no series.
A histogram has the series \`_bucket\`, \`_sum\` and \`_count\`.`

const operationKinds = table(
  ['`operation`', 'what counts as one'],
  [
    ['`get`', 'The read of one key, also within `getMany`, `update` or a transaction.'],
    ['`put`, `delete`, `increment`, `ttl`', 'One call. `ttl` stands for `ttlMs`.'],
    ['`batch`', 'One `batch` or `txn`.'],
    ['`scan`', 'One page of a scan or a count, from one group.'],
    ['`lease`', 'One request that registers, renews or revokes a lease.'],
    ['`transaction`', 'One call of `transaction`, with all its attempts.'],
  ],
)

const topics: Record<keyof typeof metricsByTopic, readonly [title: string, before: string, after?: string]> = {
  health: ['Health', "These metrics describe the node's own view of itself and of the cluster."],
  operations: [
    'Operations and locks',
    `These metrics describe the calls that were made on this node, whether it is a member or a client. They include the
operations that locks, queues, jobs and the status handler perform, but no watches, and no calls with invalid arguments.
The label \`code\` is an [error code](../errors.md).`,
    operationKinds,
  ],
  replication: ['Replication', 'These metrics describe the Raft state of the replicas on this node.'],
  storage: [
    'Storage',
    `These metrics describe the data on a member. Every replica reports its group, so use \`max by (group)\` before
you add up groups.`,
  ],
  corruption: ['Corruption and replica checks', '[Corruption](../corruption.md) explains checks and repairs.'],
  queuesAndBackups: [
    'Queues, totals and backups',
    'These metrics describe the whole cluster. Every node reports the same values, so aggregate them with `max`.',
  ],
}

export function metricsPage(): string {
  const sections = Object.entries(topics).map(([topic, [title, before, after = '']]) => {
    const rows = Object.entries<Metric>(metricsByTopic[topic as keyof typeof topics]).map(
      ([name, { type, labels, help }]) => [code(`quorate_${name}`), type, labels.map(code).join(', '), help],
    )
    return blocks(`## ${title}`, before, table(['metric', 'type', 'labels', 'description'], rows), after)
  })
  return page('Metrics reference', '`src/status/metric-table.ts`', introduction, ...sections)
}
