/** Commands for whoever looks after a cluster: what it says of itself, and what is in a folder of it. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { InvalidArgumentError } from '../base/errors.js'
import type { FolderInspection } from '../cluster/recovery.js'
import type { ClusterStatus } from '../status/cluster-status.js'
import { seedsOption, withClient } from './client.js'
import type { Command } from './command.js'
import { printable } from './data.js'
import { timeoutOf } from './options.js'

function describeStatus({ clusterId, nodes, groups, moves, problems }: ClusterStatus): string {
  return [
    `cluster ${clusterId}`,
    ...nodes.map(({ id, address, status }) => `node ${id} at ${address}: ${status?.state ?? 'does not answer'}`),
    ...groups.map(
      ({ group, leader, live, members, shards }) =>
        `group ${group}: led by ${leader ?? 'nobody'}, ${live ?? '?'} of ${members.length} replicas, ${shards} shards`,
    ),
    ...moves.map(({ from, to, shards }) => `${shards} shards are to move from group ${from} to group ${to}`),
    ...(problems.length === 0 ? ['all is well'] : problems),
  ]
    .map(printable)
    .join('\n')
}

export const status: Command = {
  usage: '--seeds <address>,…',
  summary: 'Says which nodes and groups there are, who leads, and what is wrong. Ends with 1 when something is.',
  options: {
    seeds: seedsOption,
    'timeout-ms': 'waits so long for a seed, and for each node',
    json: 'all of it as JSON',
  },
  flags: ['json'],
  arguments: 0,
  examples: ['quorate status --seeds 127.0.0.1:7001,127.0.0.1:7002'],
  run: (_, given, print) =>
    withClient(given, async (node) => {
      const found = await node.clusterStatus(timeoutOf(given))
      await print(given['json'] ? JSON.stringify(found) : describeStatus(found))
      return found.problems.length === 0 ? 0 : 1
    }),
}

export const removeNode: Command = {
  usage: '<id> --seeds <address>,…',
  summary: 'Takes a node out of the cluster for good; others take its places. Then its process can be ended.',
  options: { seeds: seedsOption, 'timeout-ms': 'gives up after so many milliseconds' },
  arguments: 1,
  examples: ['quorate remove-node d --seeds 127.0.0.1:7001'],
  run: ([id], given) =>
    withClient(given, async ({ cluster }) => {
      if (!cluster.nodes().some((node) => node.id === id)) throw new InvalidArgumentError(`there is no node ${id}`)
      await cluster.remove(id!, timeoutOf(given))
      return `node ${id} is removed`
    }),
}

function describeFolder({ nodeId, clusterId, groups, missing }: FolderInspection): string {
  return [
    `node ${nodeId} of cluster ${clusterId}`,
    ...groups.map(
      ({ group, lastTerm, lastIndex, voters }) =>
        `group ${group}: last term ${lastTerm}, last index ${lastIndex}, voters ${voters.join(', ')}`,
    ),
    ...(missing.length === 0 ? [] : [`not here: groups ${missing.join(', ')}`]),
  ].join('\n')
}

/** Opening makes what is not there, which nobody wants of a misspelt folder. */
function checkFolder(location: string): void {
  if (!existsSync(join(location, 'state'))) throw new InvalidArgumentError(`there is no node's data in ${location}`)
}

export const inspect: Command = {
  usage: '<folder>',
  summary: 'Says what a folder of a node that does not run holds: of two, the one with the higher last term has more.',
  options: { json: 'the same as JSON' },
  flags: ['json'],
  arguments: 1,
  examples: ['quorate inspect ./data/a'],
  run: async ([location], given) => {
    checkFolder(location!)
    const { inspectFolder } = await import('../cluster/recovery.js')
    const found = await inspectFolder({ location: location! })
    return given['json'] ? JSON.stringify(found) : describeFolder(found)
  },
}

export const recover: Command = {
  usage: '<folder> --yes',
  summary: 'Makes one survivor of a lost majority a cluster of its own. Writes that only the others had are lost.',
  options: {
    yes: 'the majority is gone for good, and this is the survivor that has most',
    'accept-lost-groups': 'groups that this folder does not hold begin empty',
    json: 'the result as JSON',
  },
  flags: ['yes', 'accept-lost-groups', 'json'],
  arguments: 1,
  examples: ['quorate recover ./data/a --yes'],
  run: async ([location], given) => {
    if (!given['yes']) throw new InvalidArgumentError('expected --yes: what only the lost nodes had is lost by this')
    checkFolder(location!)
    const acceptLostGroups = given['accept-lost-groups'] !== undefined
    const { recoverFromQuorumLoss } = await import('../cluster/recovery.js')
    const done = await recoverFromQuorumLoss({ location: location!, acceptLostGroups })
    return given['json'] ? JSON.stringify(done) : `${describeFolder(done)}\nit is cluster ${done.newClusterId} now`
  },
}
