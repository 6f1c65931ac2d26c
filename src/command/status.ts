/** The command `status`, which prints the health of a running cluster. */
import { printable } from '../base/printable.js'
import type { ClusterStatus, GroupEntry } from '../status/cluster-status.js'
import { clusterOptions, withClient } from './client.js'
import type { Command } from './command.js'
import { timeoutOf } from './options.js'

function describeGroup(entry: GroupEntry): string[] {
  const { group, unreachedLeader, live, members, shards, responding = members } = entry
  const leader = unreachedLeader ? `${unreachedLeader} (not reached)` : entry.leader
  const missing = members.filter((member) => !responding.includes(member))
  return [
    `group ${group}: ${leader === null ? 'no leader' : `led by ${leader}`}, ${live ?? '?'} of ${members.length} replicas, ${shards} shards`,
    ...(missing.length === 0
      ? []
      : [`  responding: ${responding.join(', ') || 'none'}; missing: ${missing.join(', ')}`]),
  ]
}

async function describeStatus(status: ClusterStatus): Promise<string> {
  const { describeNode, describeReleases } = await import('../status/cluster-status.js')
  const { describeArchive } = await import('../status/archive.js')
  const { describeChecks } = await import('../status/corruption.js')
  const { clusterId, protocolVersion, nodes, groups, moves, checks, problems, warnings = [] } = status
  const verdict = warnings.length === 0 ? 'the cluster is healthy' : 'the cluster is serving, with the warnings above'
  return [
    `cluster ${clusterId}`,
    ...nodes.map(
      (node) => `node ${node.id} at ${node.address}${node.zone ? ` in zone ${node.zone}` : ''}: ${describeNode(node)}`,
    ),
    ...groups.flatMap(describeGroup),
    ...moves.map(({ from, to, shards }) => `${shards} shards have yet to move from group ${from} to group ${to}`),
    ...describeReleases(nodes),
    ...(protocolVersion === undefined ? [] : [`protocol version ${protocolVersion}`]),
    ...(checks === undefined ? [] : describeChecks(checks)),
    ...(status.archive === undefined ? [] : [describeArchive(status.archive)]),
    ...warnings.map((warning) => `warning: ${warning}`),
    ...(problems.length === 0 ? [verdict] : problems),
  ]
    .map(printable)
    .join('\n')
}

export const status: Command = {
  usage: '--seeds <address>,…',
  options: {
    ...clusterOptions,
    'timeout-ms': 'wait this many milliseconds for a seed, and for each node',
    json: 'print the full status as JSON',
  },
  flags: ['json'],
  arguments: 0,
  examples: ['quorate status --seeds 127.0.0.1:7001,127.0.0.1:7002'],
  run: (_, cliOptions, print) =>
    withClient(cliOptions, async (node) => {
      const found = await node.clusterStatus(timeoutOf(cliOptions))
      await print(cliOptions['json'] ? JSON.stringify(found) : await describeStatus(found))
      return found.problems.length === 0 ? 0 : 1
    }),
}
