/**
 * Describes in words what follows from the status of a node or a local store. There are three levels of findings:
 *
 * 1. A reason for not being ready: the node cannot serve, or its groups cannot count on it.
 * 2. A problem: something needs repair. Every reason for not being ready is also a problem.
 * 3. A warning: something is intended or still works, but an operator should know about it.
 *
 * Invariant: a finding quotes an error only after a colon, because the probes publish what comes before it.
 */
import { messageOf } from '../base/errors.js'
import { nameGroups } from '../cluster/peer-status.js'
import type { DiskFault } from '../engine/disk-watch.js'
import { describeSpace } from '../engine/space/space-monitor.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import { archiveProblems, archiveWarnings, standbyWarnings } from './archive.js'
import { linkWarnings } from './broken-links.js'
import { certificateProblems, certificateWarnings } from './certificates.js'
import { clockWarnings } from './clock.js'
import { checkProblems, storageWarnings } from './corruption.js'
import type { DrainState, NodeStatus, Replication } from './node-status.js'
import type { LocalStatus } from './store-status.js'

/** A status before its findings are added. */
export type NodeFacts = Omit<NodeStatus, 'problems' | 'warnings'>
type LocalFacts = Omit<LocalStatus, 'problems' | 'warnings'>

export interface Findings {
  readonly problems: readonly string[]
  readonly warnings: readonly string[]
}

const diskFaults: Readonly<Record<DiskFault, string>> = {
  stalled: 'the disk is stalled: it completes no writes',
  full: 'the disk is full: the node stores nothing until you delete other files, enlarge the volume or replace the node',
}

/** Returns the reason why the process should be restarted, if there is one. */
export function notLiveReasons({ failure, failureScope }: NodeFacts): string[] {
  return failure === null || failureScope === 'replica' ? [] : [`the node has stopped serving: ${messageOf(failure)}`]
}

/** Returns the reasons why a node cannot serve. The node is ready if there are none. */
export function notReadyReasons(facts: NodeFacts): string[] {
  const { state, waitingFor = [], diskFault, failedReplicas = [], restoring = [], unreachable = [] } = facts
  const reasons: string[] = []
  if (facts.isClosed) reasons.push('the node is closed')
  if (facts.isCutOff) {
    const details = unreachable.map(({ id, reason }) => `${id} (${reason})`).join(', ')
    reasons.push(`the node cannot reach any node of the cluster${details && `: ${details}`}`)
  } else if (facts.isLeaderless) reasons.push('none of the data groups has a leader')
  reasons.push(...notLiveReasons(facts))
  if (diskFault !== undefined) reasons.push(diskFaults[diskFault])
  for (const { group, stage, reason, isLastCopy, isOldCopy } of failedReplicas)
    if (stage === 'catching-up') reasons.push(`the corrupt replica of group ${group} is being rebuilt`)
    else if (isOldCopy) reasons.push(`the replica of group ${group} does not vote: ${reason}`)
    else if (!isLastCopy) reasons.push(`the replica of group ${group} is corrupt, and waits to be rebuilt: ${reason}`)
  for (const { id, address, reason } of waitingFor)
    reasons.push(`the cluster is waiting for its initial member ${id} at ${address}: ${reason}`)
  if (state === 'founding' && waitingFor.length === 0) reasons.push('the cluster is bootstrapping')
  if (state === 'joining') reasons.push('the node has not joined the cluster yet')
  if (state === 'removed') reasons.push('the node was removed from the cluster')
  if (restoring.length > 0) reasons.push(describeRestore(restoring))
  return state === 'member' ? [...reasons, ...groupReasons(facts)] : reasons
}

function groupReasons(facts: NodeFacts): string[] {
  const { groups, inTransition = [], catchingUp = [], failedReplicas = [] } = facts
  const leaderless = groups.filter(
    ({ group, leader, isStopped }) => leader === null && !isStopped && !inTransition.includes(group),
  )
  const explained = [...leaderless, ...failedReplicas].map(({ group }) => group)
  const behind = catchingUp.filter((group) => !explained.includes(group))
  const isBehind = behind.length > 0 && facts.diskFault === undefined
  return [
    ...leaderless.map(({ group }) => describeLeaderless(group)),
    ...(isBehind ? [`the node is catching up: it does not vote with current data in ${nameGroups(behind)} yet`] : []),
  ]
}

export function describeRestore(groups: readonly number[]): string {
  const subject = groups.length === 1 ? `group ${groups[0]} serves` : `groups ${groups.join(', ')} serve`
  return `${subject} no requests until the restore of a backup is complete; if it was interrupted, run it again with the same backup`
}

export function describeLeaderless(group: number): string {
  return `group ${group} has no leader`
}

export function describeDrain(drain: DrainState): string {
  return drain === 'draining'
    ? 'the node is draining: its replicas are moving to other nodes'
    : 'the node is drained: it holds no replicas until it is undrained'
}

/** Describes the replicas that are being filled although no group counts on them yet, as in rebalancing. */
export function copyWarnings(facts: Pick<NodeFacts, 'id' | 'groups' | 'catchingUp' | 'failedReplicas'>): string[] {
  const { id, groups, catchingUp = [], failedReplicas = [] } = facts
  const explained = [...catchingUp, ...failedReplicas.map(({ group }) => group)]
  const copied = groups
    .filter(({ receiving, learners, isStopped }) => !isStopped && (receiving || learners.includes(id)))
    .map(({ group }) => group)
    .filter((group) => !explained.includes(group))
  return copied.length === 0 ? [] : [`the node is catching up in the background: it is copying ${nameGroups(copied)}`]
}

/** Returns the warnings that concern this node only. */
export function ownWarnings(facts: NodeFacts): string[] {
  const { drain, certificates } = facts
  return [
    ...(drain === undefined ? [] : [describeDrain(drain)]),
    ...copyWarnings(facts),
    ...certificateWarnings(certificates),
    ...clockWarnings(facts),
    ...storageWarnings(facts),
    ...spaceWarnings(facts),
    ...linkWarnings([facts]),
  ]
}

export function replicationOf({ replicas, nodes }: ClusterMap): Replication {
  return { wanted: replicas, eligibleNodes: nodes.filter(({ isDrained }) => !isDrained).length }
}

/**
 * Reports that the cluster has too few nodes for its replication factor. For a cluster of one node this is only a
 * warning, because that is how a single node runs with the default options.
 */
export function shortageOf(map: ClusterMap): Findings {
  const { wanted, eligibleNodes } = replicationOf(map)
  if (eligibleNodes >= wanted) return { problems: [], warnings: [] }
  const nodes = eligibleNodes === 1 ? '1 node' : `${eligibleNodes} nodes`
  const remedy = eligibleNodes < map.nodes.length ? 'add or undrain a node' : 'add a node'
  const text = `the cluster has too few nodes: each group should have ${wanted} replicas, but only ${nodes} can hold them; ${remedy}`
  return map.nodes.length === 1 ? { problems: [], warnings: [text] } : { problems: [text], warnings: [] }
}

export function findingsOf(facts: NodeFacts, map: ClusterMap): Findings {
  const { failedReplicas = [], leaderless = [], inTransition = [], isCutOff, isLeaderless } = facts
  const shortage = shortageOf(map)
  const problems = [
    ...notReadyReasons(facts),
    ...certificateProblems(facts.certificates),
    ...(isCutOff || isLeaderless ? [] : leaderless.map(describeLeaderless)),
    ...inTransition.map(describeLeaderless),
    // A last copy still serves its other keys, so it does not affect readiness.
    ...failedReplicas
      .filter(({ isLastCopy }) => isLastCopy)
      .map(
        ({ group, reason }) =>
          `the replica of group ${group} is corrupt, and no other replica has a healthy copy; restore a backup: ${reason}`,
      ),
    ...(facts.identityProblems ?? []),
    ...checkProblems(facts.checks),
    ...spaceProblems(facts),
    ...archiveProblems(facts.archive),
    ...missingReplicas(facts, replicationOf(map).eligibleNodes),
    ...shortage.problems,
  ]
  return {
    problems: [...new Set(problems)],
    warnings: [
      ...ownWarnings(facts),
      ...archiveWarnings(facts.archive),
      ...standbyWarnings([facts]),
      ...shortage.warnings,
    ],
  }
}

/** Describes the groups that this node leads and that have fewer responding and current replicas than they could have. */
function missingReplicas({ groups }: NodeFacts, eligibleNodes: number): string[] {
  return groups.flatMap(({ group, live, wanted, silent, learners, stalled = [], behind = [] }) => {
    const possible = Math.min(wanted, eligibleNodes)
    const lagging = behind.filter((node) => !learners.includes(node) && !silent.includes(node))
    if (live === null || (live >= possible && silent.length + lagging.length === 0)) return []
    // A node that is both a silent voter and a learner responds: its new replica is replacing its old one.
    const lost = silent.filter((node) => !learners.includes(node) && !stalled.includes(node))
    const describe = (nodes: readonly string[], singular: string, plural: string) =>
      nodes.length === 0 ? [] : [`${nodes.join(' and ')} ${nodes.length === 1 ? singular : plural}`]
    const faults = [
      ...describe(lost, 'does not respond', 'do not respond'),
      ...describe(stalled, 'acknowledges no writes', 'acknowledge no writes'),
    ]
    const causes = [...faults, ...describe([...lagging, ...learners], 'is catching up', 'are catching up')]
    const reason = causes.join(', and ') || 'a replica is about to be added'
    return [
      `group ${group} has ${live - lagging.length} of ${Math.max(possible, live + silent.length)} replicas: ${reason}`,
    ]
  })
}

/** Returns the reasons why a local store's process should be restarted, and why the store cannot serve. */
export function localProbes({ failure, isClosed }: LocalFacts): Record<'notLive' | 'notReady', string[]> {
  const notLive = failure === null ? [] : [`the store has stopped serving: ${messageOf(failure)}`]
  return { notLive, notReady: [...notLive, ...(isClosed ? ['the store is closed'] : [])] }
}

export function localFindings(facts: LocalFacts): Findings {
  const { archive, diskSpace } = facts
  const problems = [...localProbes(facts).notReady, ...archiveProblems(archive)]
  const warnings = archiveWarnings(archive)
  ;(diskSpace?.state === 'full' ? problems : warnings).push(...spaceWarnings(facts))
  return { problems, warnings }
}

/** Disk space is a problem only once writes are refused, and never affects readiness. */
export function spaceWarnings({ diskSpace }: Pick<NodeStatus, 'diskSpace'>): string[] {
  return diskSpace === undefined || diskSpace.state === 'ok' ? [] : [describeSpace(diskSpace)]
}

export function spaceProblems({ fullGroups = [] }: Pick<NodeStatus, 'fullGroups'>): string[] {
  if (fullGroups.length === 0) return []
  const subject = fullGroups.length === 1 ? `group ${fullGroups[0]} refuses` : `groups ${fullGroups.join(', ')} refuse`
  return [`${subject} writes that add data, because too few members have disk space; reads and deletes still work`]
}
