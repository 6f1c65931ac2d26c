/**
 * Encodes the cluster map as positional MessagePack arrays, for the meta group, the data directory and the wire.
 *
 * Invariants:
 * 1. New fields are only appended, and fields that this release does not know are preserved in `more`.
 * 2. A decoded map is consistent: ids are unique, and every member and shard owner exists.
 */

import { decode, encode } from '@msgpack/msgpack'
import { CorruptionError, InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { firstProtocolVersion } from '../../base/protocol.js'
import { checkTimers, type Timers } from '../../base/timers.js'
import { metaGroup } from '../../protocol/entries/command.js'
import type { ClusterGroup, ClusterMap, MapNode } from './cluster-map.js'
import {
  checkAddress,
  checkInteger,
  checkNodeId,
  checkZone,
  highestProtocolVersion,
  maxGroups,
  maxNodes,
  maxReplicas,
  maxShards,
} from './map-checks.js'

export function encodeClusterMap(map: ClusterMap): Uint8Array {
  const nodes = map.nodes.map(
    ({ id, address, directoryId, maxProtocolVersion, isDrained, isAbsent, zone, unknownFields = [] }) =>
      withOptionalFields(
        [id, address, directoryId],
        [maxProtocolVersion, isDrained === undefined ? null : Number(isDrained), isAbsent && 1, zone],
        unknownFields,
      ),
  )
  const groups = map.groups.map(({ id, members, beginsOn, isClosing, unknownFields = [] }) =>
    withOptionalFields(
      [id, members],
      [beginsOn && [beginsOn.node, beginsOn.directoryId], isClosing && 1],
      unknownFields,
    ),
  )
  const moved = map.moved?.map(({ shard, group, epoch, target }) => [shard, group, epoch, target])
  const initialSize = map.initialSize && [map.initialSize.groups, map.initialSize.nodes]
  const moves = map.moves?.map(({ shard, from, to, epoch, endedAtMs }) => [shard, from, to, epoch, endedAtMs])
  const requests = map.requests?.map(({ id, group }) => [id, group])
  const { protocolVersion, timers, untimed, lastGroup, extraGroups, unknownFields = [] } = map
  const optional = [
    protocolVersion,
    timers && encodeTimers(timers),
    untimed,
    initialSize,
    moved,
    lastGroup,
    extraGroups || undefined,
    moves,
    requests,
    map.restore && [map.restore.backupId, Number(map.restore.isDone)],
    map.placement && Number(map.placement === 'spread'),
    map.removed,
    map.successors?.map(({ node, groups: inherited }) => [node, inherited]),
    map.hasGuardedIndexes && 1,
  ]
  return encode(
    withOptionalFields([map.clusterId, map.epoch, map.shards, map.replicas, nodes, groups], optional, unknownFields),
  )
}

/**
 * Appends the optional and unknown fields to the required ones, omitting trailing nulls, so that a map of 0.1.0-preview
 * keeps its encoding.
 */
function withOptionalFields(
  fields: readonly unknown[],
  optional: readonly unknown[],
  unknownFields: readonly unknown[],
): unknown[] {
  const all = [...optional.map((field) => field ?? null), ...unknownFields]
  return [...fields, ...all.slice(0, all.findLastIndex((field) => field !== null) + 1)]
}

export function encodeTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): number[] {
  return [electionTimeoutMs, heartbeatIntervalMs]
}

/** Decodes and validates a map. Throws CorruptionError `MALFORMED`. */
export function decodeClusterMap(bytes: Uint8Array): ClusterMap {
  try {
    const fields = decode(bytes, {
      maxArrayLength: maxShards,
      maxStrLength: 4096,
      maxMapLength: 0,
    }) as [
      string,
      number,
      number,
      number,
      [string, string, number, number?, (0 | 1)?, 1?, string?, ...unknown[]][],
      [number, string[], [string, number]?, 1?, ...unknown[]][],
      number?,
      [number, number]?,
      string[]?,
      [number, number]?,
      [number, number, number, number][]?,
      number?,
      number?,
      [number, number, number, number, number][]?,
      [string, number][]?,
      [string, 0 | 1]?,
      (0 | 1)?,
      string[]?,
      [string, number[]][]?,
      1?,
      ...unknown[],
    ]
    const [clusterId, epoch, shards, replicas, nodes, groups, protocolVersion, timers, untimed, ...optional] = fields
    const [initialSize, moved, lastGroup, extraGroups, moves, requests, restore, spread, ...latest] = optional
    const [removed, successors, guarded, ...unknownFields] = latest
    if (!/^[0-9a-f]{16}$/.test(clusterId)) throw new InvalidArgumentError('The cluster id is not 16 hexadecimal digits')
    checkInteger('epoch', epoch, 1, Number.MAX_SAFE_INTEGER)
    checkInteger('groups', groups.length, 2, maxGroups + 1)
    checkInteger('shards', shards, 1, maxShards)
    checkInteger('replicas', replicas, 1, maxReplicas)
    checkInteger('nodes', nodes.length, 1, maxNodes)
    const map: ClusterMap = {
      clusterId,
      epoch,
      shards,
      replicas,
      nodes: nodes.map(([id, address, directoryId, maxProtocolVersion, drained, absent, zone, ...others]): MapNode => {
        checkInteger('directoryId', directoryId, 0, 0xffffffff)
        return {
          id: checkNodeId(id),
          address: checkAddress(address),
          directoryId,
          ...versionField('maxProtocolVersion', maxProtocolVersion),
          ...(drained === undefined || drained === null ? {} : { isDrained: drained === 1 }),
          ...(absent ? { isAbsent: true as const } : {}),
          ...(zone ? { zone: checkZone(zone) } : {}),
          ...unknownFieldsOf(others),
        }
      }),
      groups: groups.map(
        ([id, members, beginsOn, closing, ...others]): ClusterGroup => ({
          id,
          members: members.map(checkNodeId),
          ...(beginsOn ? { beginsOn: { node: checkNodeId(beginsOn[0]), directoryId: beginsOn[1] } } : {}),
          ...(closing ? { isClosing: true as const } : {}),
          ...unknownFieldsOf(others),
        }),
      ),
      ...versionField('protocolVersion', protocolVersion),
      ...timersField(timers),
      ...untimedField(untimed),
      ...shardFields(initialSize, moved, lastGroup, extraGroups, moves, requests),
      ...(restore ? { restore: { backupId: restore[0], isDone: restore[1] === 1 } } : {}),
      ...(typeof spread === 'number' ? { placement: spread ? 'spread' : 'gathered' } : {}),
      ...successionFields(removed, successors),
      ...(guarded ? { hasGuardedIndexes: true as const } : {}),
      ...unknownFieldsOf(unknownFields),
    }
    const known = new Set(map.nodes.map(({ id }) => id))
    if (known.size < map.nodes.length) throw new InvalidArgumentError('Two nodes have the same id')
    if (new Set(map.groups.map(({ id }) => id)).size < map.groups.length)
      throw new InvalidArgumentError('Two groups have the same id')
    if (map.groups[0]!.id !== metaGroup) throw new InvalidArgumentError('The first group is not the meta group')
    for (const { id, members } of map.groups) {
      checkInteger('group', id, 0, 0xfffe)
      const distinct = new Set(members)
      if (members.length === 0 || distinct.size < members.length || members.some((member) => !known.has(member))) {
        throw new InvalidArgumentError(
          `Group ${id} has no members, a duplicate member, or a member that is not a node of the cluster`,
        )
      }
    }
    const ids = new Set(map.groups.map(({ id }) => id))
    for (const { shard, group, target } of map.moved ?? []) {
      if (shard >= shards || !ids.has(group) || !ids.has(target || group))
        throw new InvalidArgumentError(`Shard ${shard} is out of range, or is assigned to a group that does not exist`)
    }
    return map
  } catch (cause) {
    throw new CorruptionError('The cluster map is malformed', 'MALFORMED', { cause })
  }
}

function timersField(field: readonly [number, number] | null | undefined): { readonly timers?: Timers } {
  if (field === undefined || field === null) return {}
  const [electionTimeoutMs, heartbeatIntervalMs] = field
  const timers = { electionTimeoutMs, heartbeatIntervalMs }
  checkTimers(timers)
  return { timers }
}

function untimedField(field: readonly string[] | null | undefined): { readonly untimed?: readonly NodeId[] } {
  return field === undefined || field === null ? {} : { untimed: field.map(checkNodeId) }
}

function successionFields(
  removed: readonly string[] | null | undefined,
  successors: readonly (readonly [string, readonly number[]])[] | null | undefined,
): Pick<ClusterMap, 'removed' | 'successors'> {
  return {
    ...(removed && { removed: removed.map(checkNodeId) }),
    ...(successors && {
      successors: successors.map(([node, groups]) => ({ node: checkNodeId(node), groups: [...groups] })),
    }),
  }
}

function shardFields(
  initialSize: readonly [number, number] | null | undefined,
  moved: readonly (readonly [number, number, number, number])[] | null | undefined,
  lastGroup: number | null | undefined,
  extraGroups: number | null | undefined,
  moves: readonly (readonly [number, number, number, number, number])[] | null | undefined,
  requests: readonly (readonly [string, number])[] | null | undefined,
): Pick<ClusterMap, 'initialSize' | 'moved' | 'lastGroup' | 'extraGroups' | 'moves' | 'requests'> {
  if (initialSize) checkInteger('initial groups', initialSize[0], 1, maxGroups)
  return {
    ...(initialSize ? { initialSize: { groups: initialSize[0], nodes: initialSize[1] } } : {}),
    ...(moved ? { moved: moved.map(([shard, group, epoch, target]) => ({ shard, group, epoch, target })) } : {}),
    ...(lastGroup ? { lastGroup } : {}),
    ...(extraGroups ? { extraGroups } : {}),
    ...(moves
      ? { moves: moves.map(([shard, from, to, epoch, endedAtMs]) => ({ shard, from, to, epoch, endedAtMs })) }
      : {}),
    ...(requests ? { requests: requests.map(([id, group]) => ({ id, group })) } : {}),
  }
}

function versionField<Name extends string>(
  name: Name,
  value: number | null | undefined,
): { readonly [name in Name]?: number } {
  if (value === undefined || value === null) return {}
  checkInteger(name, value, firstProtocolVersion, highestProtocolVersion)
  return { [name]: value } as { readonly [name in Name]: number }
}

function unknownFieldsOf(unknownFields: readonly unknown[]): { readonly unknownFields?: readonly unknown[] } {
  return unknownFields.length === 0 ? {} : { unknownFields }
}
