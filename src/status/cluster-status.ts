/**
 * Collects the status of all nodes of a cluster, from a member or from a client.
 *
 * Invariants:
 * 1. The call always returns within its timeout. A node that does not respond is reported in the result.
 * 2. A node that refuses the caller for lack of permission is never reported as unresponsive.
 * 3. Whatever the cluster map shows is taken from the map, because it is known also of nodes that do not respond.
 */
import type { ArchiveStatus } from '../base/archive-types.js'
import { messageOf, RefusedError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { checkTimeout } from '../base/options/options.js'
import type { CheckStatus } from '../cluster/check/report.js'
import { statusMethod, statusQuery } from '../cluster/peer-status.js'
import type { WaitOptions } from '../kv/kv.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { ClusterContext } from '../shard/router.js'
import type { RequestMessenger } from '../transport/rpc/messenger.js'
import { askNode } from '../transport/rpc/node-context.js'
import { archiveProblems, archiveWarnings, mergeArchives, standbyWarnings } from './archive.js'
import { contactWarnings, linkWarnings } from './broken-links.js'
import { certificateProblems, certificateWarnings } from './certificates.js'
import { clockWarnings } from './clock.js'
import { checkProblems, mergeChecks, storageWarnings } from './corruption.js'
import {
  copyWarnings,
  describeDrain,
  describeLeaderless,
  describeRestore,
  type Findings,
  replicationOf,
  shortageOf,
  spaceWarnings,
} from './findings.js'
import type { DrainState, MeasuredStatus, NodeStatus, Replication } from './node-status.js'
import { votersByGroup, type ZoneEntry, zonesOf, zoneWarnings } from './zones.js'

const defaultTimeoutMs = 2000

/** A node's status as it is sent over the network, with `failure` as a message instead of an error. */
export type NodeReport = Omit<MeasuredStatus, 'failure'> & { readonly failure: string | null }

/** One node in a `ClusterStatus`. */
export interface NodeEntry {
  /** The id of the node. */
  readonly id: NodeId
  /** The address of the node. */
  readonly address: string
  /** Null if the node does not respond. */
  readonly status: NodeReport | null
  /** The reason why `status` is null. */
  readonly silence?: string
  /** Present if `status` is null because the node does not permit this client to ask. The node itself is running. */
  readonly isForbidden?: true
  /** Present if the node is draining or drained. */
  readonly drain?: DrainState
  /** The `zone` with which the node last started. */
  readonly zone?: string
  /** Present if `status` is null, but no group counts on the node. Its silence is then only a warning. */
  readonly holdsNothing?: true
}

/** One group in a `ClusterStatus`. */
export interface GroupEntry {
  /** The id of the group. */
  readonly group: number
  /** Null if none of the responding nodes leads the group. */
  readonly leader: NodeId | null
  /** Present if `leader` is null, but a majority of the group follows this node, which has not responded. */
  readonly unreachedLeader?: NodeId
  /** The nodes that should have a replica of the group. */
  readonly members: readonly NodeId[]
  /** The number of voters among the `responding` replicas. Null if no leader has reported its status. */
  readonly live: number | null
  /**
   * The nodes whose replicas really respond: the node has responded to this call, its replica is running and can
   * write, and the leader, if there is one, is in contact with it. Replicas that are still catching up are not included.
   */
  readonly responding?: readonly NodeId[]
  /** Present while the group serves no requests, because a restore is running or was interrupted. */
  readonly isRestoring?: true
  /** How many shards the group owns. Group 0 owns none, because it stores the cluster map. */
  readonly shards: number
}

/** The number of shards that have yet to move from one group to another. */
export interface MoveEntry {
  /** The group that owns the shards. */
  readonly from: number
  /** The group to which the shards are to move. */
  readonly to: number
  /** The number of shards. */
  readonly shards: number
}

/** The status of a whole cluster, as `store.clusterStatus()` returns it. */
export interface ClusterStatus {
  /** The id of the cluster. */
  readonly clusterId: string
  /**
   * The protocol version that the cluster uses, which determines its features. It rises when all members support a
   * higher one. Absent while the cluster is bootstrapping.
   */
  readonly protocolVersion?: number
  /** Every member of the cluster, whether or not it responds. */
  readonly nodes: readonly NodeEntry[]
  /** Every group, with its leader and its replicas. */
  readonly groups: readonly GroupEntry[]
  /** The zones of the members. Absent if no member has one. */
  readonly zones?: readonly ZoneEntry[]
  /** The shard moves that are pending or in progress. */
  readonly moves: readonly MoveEntry[]
  /** A description of each current problem. Empty while the cluster is healthy. */
  readonly problems: readonly string[]
  /** What needs no repair yet but deserves attention, such as a drained node or a certificate that expires soon. */
  readonly warnings?: readonly string[]
  /** The replication factor, and the number of nodes that may hold replicas. */
  readonly replication?: Replication
  /** The last and the running checks of replicas. Absent if no responding node reports them. */
  readonly checks?: CheckStatus
  /** The state of continuous backup. Absent if no responding member has the option `archive`. */
  readonly archive?: ArchiveStatus
}

export interface ClusterStatusSource extends ClusterContext {
  /** Returns the status of this node. */
  readonly own: () => MeasuredStatus | Promise<MeasuredStatus>
}

export function toReport({ failure, ...status }: MeasuredStatus): NodeReport {
  return { ...status, failure: failure === null ? null : messageOf(failure) }
}

/**
 * Serves this node's status to other nodes and to clients. A client that is restricted to a key prefix is refused,
 * because job names and error messages reveal data outside its prefix.
 */
export function serveStatus(messenger: RequestMessenger, own: () => MeasuredStatus | Promise<MeasuredStatus>): void {
  const encode = (status: MeasuredStatus) => Buffer.from(JSON.stringify(toReport(status)))
  messenger.handle(statusMethod, ({ identity }) => {
    if (identity?.rights?.prefix.length)
      throw new RefusedError('NOT_ALLOWED', 'A client with a key prefix is not allowed to read the status')
    const status = own()
    return status instanceof Promise ? status.then(encode) : encode(status)
  })
}

/** Rejects with RefusedError `NOT_ALLOWED` if every node that responds refuses this client. */
export async function statusOfCluster(source: ClusterStatusSource, options: WaitOptions): Promise<ClusterStatus> {
  const { router, nodeId } = source
  checkTimeout('timeoutMs', options.timeoutMs ?? defaultTimeoutMs)
  options.signal?.throwIfAborted()
  const { map } = router
  const own = source.own()
  const entryOf = async ({ id, address }: Pick<NodeEntry, 'id' | 'address'>): Promise<NodeEntry> =>
    id === nodeId ? { id, address, status: toReport(await own) } : queryNode(source, { id, address }, options)
  const [ownStatus, entries] = await Promise.all([own, Promise.all(router.currentNodes().map(entryOf))])
  options.signal?.throwIfAborted()
  const forbidden = entries.find(({ isForbidden }) => isForbidden)
  if (forbidden !== undefined && entries.every(({ status }) => status === null))
    throw new RefusedError(
      'NOT_ALLOWED',
      `This client has no permission to read the status of the cluster: use the credentials of a node, or of a client without a prefix. ${forbidden.silence}`,
    )
  const voters = votersByGroup(
    map,
    entries.flatMap(({ status }) => status?.groups ?? []),
  )
  const needed = new Set([...voters.values(), ...map.groups.map(({ members }) => members)].flat())
  const nodes = entries.map((entry): NodeEntry => {
    const { zone, isDrained } = map.nodes.find(({ id }) => id === entry.id) ?? {}
    return {
      ...entry,
      ...(zone && { zone }),
      ...(isDrained && { drain: drainOf(entry, entries) }),
      ...(entry.status === null && !needed.has(entry.id) && { holdsNothing: true }),
    }
  })
  const zones = zonesOf(map, voters)
  const groups = map.groups.map(({ id, members }) => ({
    group: id,
    members,
    shards: router.shardsOf(id).length,
    ...healthOfGroup(id, members, nodes),
  }))
  const checks = mergeChecks(nodes.flatMap(({ status }) => status?.checks ?? []))
  const archive = mergeArchives(nodes.flatMap(({ status }) => status?.archive ?? []))
  // The version never falls, so the highest report is the most recent one.
  const versions = [ownStatus, ...nodes.map(({ status }) => status)].flatMap((status) => status?.protocolVersion ?? [])
  const { problems, warnings } = findingsOfCluster(map, nodes, groups, checks, ownStatus)
  return {
    clusterId: map.clusterId,
    ...(versions.length > 0 && { protocolVersion: Math.max(...versions) }),
    nodes,
    groups,
    ...(zones.length > 0 && { zones }),
    moves: movesOf(map),
    replication: replicationOf(map),
    ...(checks && { checks }),
    ...(archive && { archive }),
    problems: [...problems, ...archiveProblems(archive)],
    warnings: [...zoneWarnings(map, zones), ...archiveWarnings(archive), ...warnings],
  }
}

async function queryNode(
  source: ClusterStatusSource,
  { id, address }: Pick<NodeEntry, 'id' | 'address'>,
  { timeoutMs = defaultTimeoutMs, signal }: WaitOptions,
): Promise<NodeEntry> {
  const outcome = await askNode(source, { id, address }, { ...statusQuery, timeoutMs, signal })
  // The fields beyond those of PeerStatus are only displayed.
  if (outcome.failure === undefined) return { id, address, status: outcome.response as NodeReport }
  const silence = messageOf(outcome.error)
  return { id, address, status: null, silence, ...(outcome.failure === 'forbidden' && { isForbidden: true }) }
}

/** A node that does not respond is drained once no leader counts it as a voter. */
function drainOf({ id, status }: NodeEntry, nodes: readonly NodeEntry[]): DrainState {
  const isVoter = nodes.some((node) =>
    node.status?.groups.some(({ role, voters }) => role === 'leader' && voters.includes(id)),
  )
  return isVoter || (status?.groups.length ?? 0) > 0 ? 'draining' : 'drained'
}

function healthOfGroup(
  group: number,
  members: readonly NodeId[],
  nodes: readonly NodeEntry[],
): Pick<GroupEntry, 'leader' | 'unreachedLeader' | 'live' | 'responding' | 'isRestoring'> {
  const running = nodes.flatMap(({ id, status }) => {
    const replica = status?.groups.find((each) => each.group === group && !each.isStopped)
    return replica === undefined ? [] : [{ ...replica, node: id, canWrite: status?.diskFault === undefined }]
  })
  const isRestoring = running.some(({ node }) =>
    nodes.find(({ id }) => id === node)?.status?.restoring?.includes(group),
  )
  const restoring = isRestoring && { isRestoring }
  // A partitioned leader may not know yet that it was replaced, so the highest term wins.
  const [leader] = running.filter(({ role }) => role === 'leader').sort((left, right) => right.term - left.term)
  if (leader === undefined) {
    // A member that refuses this client is running, and may be the leader.
    const unasked = nodes.filter(({ id, isForbidden }) => isForbidden && members.includes(id)).map(({ id }) => id)
    const named = unasked.find((id) => running.some((replica) => replica.leader === id)) ?? null
    const isFollowed = (id: NodeId) => running.filter((replica) => replica.leader === id).length > members.length / 2
    const unreached = nodes.find(({ id, status }) => named === null && status === null && isFollowed(id))
    return {
      leader: named,
      ...(unreached && { unreachedLeader: unreached.id }),
      live: null,
      responding: [...running.filter(({ canWrite }) => canWrite).map(({ node }) => node), ...unasked].sort(),
      ...restoring,
    }
  }
  // The leader's view can be seconds old. It is all there is for a node that cannot be asked, such as a removed one.
  const responds = (voter: NodeId): boolean => {
    const entry = nodes.find(({ id }) => id === voter)
    const isUnknown = entry === undefined || entry.isForbidden
    if (entry?.status?.catchingUp?.includes(group) || leader.behind?.includes(voter)) return false
    // The new replica of a node that lost its disk knows no voters yet, while the leader still counts the old one.
    return (
      isUnknown || running.some(({ node, voters, canWrite }) => node === voter && canWrite && voters.includes(voter))
    )
  }
  const responding = leader.voters
    .filter((voter) => !leader.silent.includes(voter) && !leader.learners.includes(voter) && responds(voter))
    .sort()
  return { leader: leader.node, live: responding.length, responding, ...restoring }
}

/** Reports what concerns the whole cluster once, and the other findings with the id of their node. */
function findingsOfCluster(
  map: ClusterMap,
  nodes: readonly NodeEntry[],
  groups: readonly GroupEntry[],
  checks: CheckStatus | undefined,
  own: NodeStatus,
): Findings {
  const shortage = shortageOf(map)
  const restoring = groups.filter(({ isRestoring }) => isRestoring).map(({ group }) => group)
  const shared = [...(restoring.length > 0 ? [describeRestore(restoring)] : []), ...shortage.problems]
  const problems = [...shared, ...checkProblems(checks)]
  const reports = nodes.flatMap(({ status }) => status ?? [])
  const warnings = [
    ...shortage.warnings,
    ...standbyWarnings(reports),
    ...linkWarnings(own.role === 'client' ? [...reports, own] : reports),
  ]
  for (const { id, status, silence, isForbidden, drain, holdsNothing } of nodes) {
    if (drain !== undefined) warnings.push(`${id}: ${describeDrain(drain)}`)
    if (status === null && !isForbidden) warnings.push(...contactWarnings(id, reports))
    if (isForbidden) warnings.push(`node ${id} does not permit this client to read its status: ${silence}`)
    else if (holdsNothing)
      warnings.push(`node ${id} does not respond, but holds no replicas; remove it if it will not return: ${silence}`)
    else if (status === null) problems.push(`node ${id} does not respond: ${silence}`)
    else {
      const repeated = [
        ...shared,
        describeRestore(status.restoring ?? []),
        ...checkProblems(status.checks),
        ...archiveProblems(status.archive),
      ]
      problems.push(...status.problems.filter((text) => !repeated.includes(text)).map((text) => `${id}: ${text}`))
      const texts = [
        ...copyWarnings(status),
        ...certificateWarnings(status.certificates),
        ...clockWarnings(status),
        ...storageWarnings(status),
        ...spaceWarnings(status),
      ]
      warnings.push(...texts.map((text) => `${id}: ${text}`))
    }
  }
  // A minority of a group may still name a leader that is gone. A majority would soon elect another one.
  for (const { group, leader, unreachedLeader, members } of groups) {
    const text = describeLeaderless(group)
    const isKnown = !unreachedLeader && !nodes.some(({ id, isForbidden }) => isForbidden && members.includes(id))
    if (leader === null && isKnown && !problems.some((problem) => problem.endsWith(text))) problems.push(text)
  }
  // A node that lost its disk responds, so nobody reports its replicas as missing until their leaders notice.
  for (const { group, live, members, responding = [] } of groups) {
    const isReported = problems.some((problem) => problem.includes(`group ${group} has `))
    const missing = members.filter(
      (id) => !responding.includes(id) && nodes.some((node) => node.id === id && node.status),
    )
    if (live !== null && live < members.length && missing.length > 0 && !isReported)
      problems.push(
        `group ${group} has ${live} of ${members.length} replicas: none is ready on ${missing.join(' and ')}`,
      )
  }
  if (own.role === 'client') {
    problems.push(...certificateProblems(own.certificates).map((text) => `this client: ${text}`))
    warnings.push(
      ...[...certificateWarnings(own.certificates), ...clockWarnings(own)].map((text) => `this client: ${text}`),
    )
  }
  return { problems, warnings }
}

/** Describes a node's state in a few words, for the status page and the command line. */
export function describeNode({ status, isForbidden, drain }: NodeEntry): string {
  const isCatchingUp = status !== null && (status.catchingUp?.length || copyWarnings(status).length)
  return [
    status?.state ?? (isForbidden ? 'no permission to ask' : 'does not respond'),
    ...(drain === undefined ? [] : [drain]),
    ...(status?.failure && status.failureScope !== 'replica' ? ['failed'] : []),
    ...(status?.diskFault ? [`disk ${status.diskFault}`] : []),
    ...(isCatchingUp && !status?.diskFault && !status?.failedReplicas?.length ? ['catching up'] : []),
    ...(status?.failedReplicas?.some(({ isLastCopy }) => !isLastCopy) ? ['replacing a corrupt replica'] : []),
    ...(status?.failedReplicas?.some(({ isLastCopy }) => isLastCopy) ? ['holds a corrupt last copy'] : []),
  ].join(', ')
}

/** Counts the pending shard moves by source and target group. */
export function movesOf({ moved = [] }: ClusterMap): MoveEntry[] {
  const moves = new Map<string, MoveEntry>()
  for (const { group: from, target: to } of moved) {
    if (to === 0) continue
    const { shards } = moves.get(`${from} ${to}`) ?? { shards: 0 }
    moves.set(`${from} ${to}`, { from, to, shards: shards + 1 })
  }
  return [...moves.values()]
}

/** Returns a line for each release, with the nodes that run it. */
export function describeReleases(
  nodes: readonly { readonly id: string; readonly status: Pick<NodeStatus, 'release'> | null }[],
): string[] {
  const idsByRelease = new Map<string, string[]>()
  for (const { id, status } of nodes) idsByRelease.getOrInsertComputed(status?.release ?? 'unknown', () => []).push(id)
  return [...idsByRelease].map(([release, ids]) => `release ${release}: ${ids.join(', ')}`)
}
