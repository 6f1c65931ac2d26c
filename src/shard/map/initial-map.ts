/**
 * Builds the first map of a cluster from its bootstrap options.
 *
 * Invariant: the result depends only on the options and timers, and not on the order of the listed nodes, so every
 * initial member computes the same map.
 */

import { createHash } from 'node:crypto'
import { InvalidArgumentError } from '../../base/errors.js'
import { onlyTimers, type Timers } from '../../base/timers.js'
import { metaGroup } from '../../protocol/entries/command.js'
import type { BootstrapOptions, ClusterMap, ClusterNode, MapNode } from './cluster-map.js'
import { defaultGroups } from './group-count.js'
import { checkInitialMembers, checkInteger, maxGroups, maxNodes, maxReplicas, maxShards } from './map-checks.js'
import { encodeTimers } from './map-codec.js'

/** Bootstrap options that list the initial members. */
export type ListedBootstrapOptions = BootstrapOptions & { readonly nodes: readonly ClusterNode[] }

/**
 * Builds the first map of a new cluster. Its `clusterId` is a hash of the list and the options, including the timers.
 * Throws InvalidArgumentError for invalid options.
 */
export function makeClusterMap(options: ListedBootstrapOptions, timers?: Timers): ClusterMap {
  const { nodes, groups: minGroups = defaultGroups, shards = 64, replicas = 3, name = 'quorate' } = options
  checkInitialMembers(nodes)
  checkInteger('groups', minGroups, 1, maxGroups)
  checkInteger('shards', shards, minGroups, maxShards)
  checkInteger('replicas', replicas, 1, maxReplicas)
  if (nodes.length < 1 || nodes.length > maxNodes)
    throw new InvalidArgumentError(`Expected 1 to ${maxNodes} bootstrap nodes, got ${nodes.length}`)
  const sorted = [...nodes]
    .sort((a, b) => (a.id < b.id ? -1 : 1))
    .map(({ id, address }): MapNode => ({ id, address, directoryId: 0 }))
  if (new Set(sorted.map(({ id }) => id)).size < nodes.length)
    throw new InvalidArgumentError('Two bootstrap nodes have the same id: give each entry of `bootstrap.nodes` its own')
  if (new Set(sorted.map(({ address }) => address)).size < nodes.length)
    throw new InvalidArgumentError(
      'Two bootstrap nodes have the same address: give each entry of `bootstrap.nodes` its own',
    )
  const placement = options.groups !== undefined ? undefined : nodes.length > replicas ? 'spread' : 'gathered'
  const groupsForNodes = Math.min(Math.floor((defaultGroups * nodes.length) / replicas), nodes.length, shards)
  const groupCount = options.groups ?? Math.max(minGroups, groupsForNodes)
  // The layout for an explicit `groups` is part of the hash that data directories hold, so it must not change.
  const firstOf = (index: number) => (placement ? Math.floor((index * nodes.length) / groupCount) : index)
  const count = Math.min(replicas, sorted.length)
  const membersFrom = (first: number) =>
    Array.from({ length: count }, (_, member) => sorted[(first + member) % sorted.length]!.id).sort()
  const groups = [
    { id: metaGroup, members: membersFrom(0) },
    ...Array.from({ length: groupCount }, (_, index) => ({ id: index + 1, members: membersFrom(firstOf(index)) })),
  ]
  const identity = JSON.stringify([
    name,
    shards,
    replicas,
    groups,
    ...(timers === undefined ? [] : [encodeTimers(timers)]),
    ...(placement ? [placement] : []),
  ])
  const clusterId = createHash('sha256').update(identity).digest('hex').slice(0, 16)
  return {
    clusterId,
    epoch: 1,
    shards,
    replicas,
    nodes: sorted,
    groups,
    ...(timers === undefined ? {} : { timers: onlyTimers(timers) }),
    ...(placement && { placement }),
    ...(placement === 'gathered' && { initialSize: { groups: 1, nodes: replicas } }),
  }
}

/** Whether the map shows no sign that a node has joined, left or been replaced since the bootstrap. */
export function hasInitialLayout({ nodes, groups, shards, replicas }: ClusterMap): boolean {
  if (nodes.some(({ directoryId }) => directoryId !== 0)) return false
  // Ids stand in for addresses, because two nodes that have moved may share an address for a while.
  const initialMembers = nodes.map(({ id }) => ({ id, address: id }))
  return (
    JSON.stringify(makeClusterMap({ nodes: initialMembers, groups: groups.length - 1, shards, replicas }).groups) ===
    JSON.stringify(groups)
  )
}
