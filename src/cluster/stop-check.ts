/**
 * Decides whether it is safe to stop a node: whether every group can still commit without it.
 *
 * Invariants:
 * 1. A voter counts only if it has just written to its disk, follows the current leader, and holds what that leader had
 *    when the survey began. The voters that count must all reach each other, because any of them may have to lead.
 * 2. The answer holds for each configuration through which a group passes on its way to the members in the map.
 * 3. Whatever is unknown is a reason not to stop.
 */
import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { isTransient } from '../base/retry.js'
import { pause } from '../base/waiting.js'
import { metaGroup } from '../protocol/entries/command.js'
import type { ClusterGroup, ClusterMap } from '../shard/map/cluster-map.js'
import type { MajorityCheckOptions } from './majority-check.js'
import type { PeerReplica } from './peer-status.js'
import { nameGroups } from './peer-status.js'
import { type Survey, surveyNodes } from './survey.js'

/** The result of `cluster.checkStop`. */
export interface StopCheck {
  /** Whether every group can still commit if the node stops now. */
  readonly isSafe: boolean
  /** Why it is not safe, in sentences for people. Empty if it is safe. */
  readonly reasons: readonly string[]
}

/** A group's leader, with the last index that it first reported. */
type Leader = PeerReplica & { readonly targetIndex: number }

const mapTimeoutMs = 2000
const retryPauseMs = 100
/** The first responses of a survey that took longer than this may be outdated. */
const maxSurveyAgeMs = 500

/** @internal Repeats the check until it is safe to stop the node. Rejects with UnavailableError `TIMEOUT`. */
export async function waitForSafeStop(
  options: MajorityCheckOptions,
  nodeId: NodeId,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<StopCheck> {
  const { runtime } = options
  const deadlineMs = runtime.nowMs() + timeoutMs
  let reasons: readonly string[] = []
  do {
    const check = await checkStop(options, nodeId, deadlineMs - runtime.nowMs(), signal)
    if (check.isSafe) return check
    // A check that the deadline has cut short blames healthy nodes.
    if (reasons.length === 0 || deadlineMs - runtime.nowMs() > retryPauseMs) reasons = check.reasons
    await pause(runtime, retryPauseMs, signal)
  } while (runtime.nowMs() < deadlineMs)
  const message = `It is still not safe to stop node ${nodeId} after ${timeoutMs} ms: ${reasons.join('; ')}`
  throw new UnavailableError(message, 'TIMEOUT')
}

/** @internal See `Administration.checkStop`. */
export async function checkStop(
  options: MajorityCheckOptions,
  nodeId: NodeId,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<StopCheck> {
  const { runtime } = options
  const startedMs = runtime.nowMs()
  let reasons = await findReasons(options, nodeId, startedMs + timeoutMs, signal)
  if (reasons.length === 0 && runtime.nowMs() - startedMs > maxSurveyAgeMs)
    reasons = await findReasons(options, nodeId, startedMs + timeoutMs, signal)
  return { isSafe: reasons.length === 0, reasons }
}

async function findReasons(
  options: MajorityCheckOptions,
  nodeId: NodeId,
  deadlineMs: number,
  signal: AbortSignal | undefined,
): Promise<string[]> {
  const { runtime, router, keeper } = options
  const remainingMs = () => Math.max(1, deadlineMs - runtime.nowMs())
  const latest = await keeper
    .latest({ timeoutMs: Math.min(mapTimeoutMs, Math.ceil(remainingMs() / 2)), ...(signal && { signal }) })
    .catch((error: unknown) => (isTransient(error, { idempotent: true }) ? undefined : Promise.reject(error)))
  if (latest !== undefined && nodeId !== options.nodeId) checkKnown(latest, nodeId)
  const map = latest ?? router.map
  const targets = new Map<number, number>()
  const reasonsOf = (survey: Survey) => reasonsNotToStop(map, nodeId, survey, targets)
  const isEnough = (survey: Survey) => reasonsOf(survey).length === 0
  const surveyOptions = { timeoutMs: remainingMs(), signal, probesLinks: true, isEnough }
  const reasons = reasonsOf(await surveyNodes(options, map.nodes, surveyOptions))
  return latest === undefined && reasons.length === 0 ? ['the cluster map could not be read in time'] : reasons
}

/** A misspelled id must not be called safe. */
function checkKnown({ nodes, removed = [] }: ClusterMap, nodeId: NodeId): void {
  const ids = nodes.map(({ id }) => id)
  if (!ids.includes(nodeId) && !removed.includes(nodeId))
    throw new InvalidArgumentError(`The cluster has no node ${nodeId}: its members are ${ids.join(', ')}`)
}

/**
 * Returns one sentence for all groups with the same obstacle. `targets` remembers where each leader's log first
 * ended, because a follower under load never has the latest one.
 */
function reasonsNotToStop(map: ClusterMap, nodeId: NodeId, survey: Survey, targets: Map<number, number>): string[] {
  const leaders = new Map<number, Leader>()
  for (const replica of [...survey.responses.values()].flatMap(({ groups }) => groups)) {
    const { group, role, term, lastIndex } = replica
    if (role !== 'leader' || term < (leaders.get(group)?.term ?? 0)) continue
    targets.set(group, Math.min(lastIndex, targets.get(group) ?? lastIndex))
    leaders.set(group, { ...replica, targetIndex: targets.get(group)! })
  }
  const groupsByObstacle = new Map<string, number[]>()
  for (const group of map.groups) {
    const obstacle = obstacleOf(group, nodeId, leaders.get(group.id), survey)
    if (obstacle !== null) groupsByObstacle.getOrInsert(obstacle, []).push(group.id)
  }
  return Array.from(groupsByObstacle, ([obstacle, groups]) => `${nameGroups(groups)}: ${obstacle}`)
}

function obstacleOf(
  { members, beginsOn }: ClusterGroup,
  nodeId: NodeId,
  leader: Leader | undefined,
  survey: Survey,
): string | null {
  if (beginsOn !== undefined) return members.includes(nodeId) ? 'the first replicas are starting' : null
  if (leader === undefined) {
    const faults = members.flatMap((id) => faultOfNode(id, survey) ?? [])
    return ['no leader responds', ...faults].join(', and ')
  }
  const { voters, learners, isChanging } = leader
  if (isChanging) return 'the members are changing'
  const others = voters.filter((id) => id !== nodeId)
  const working = others.filter((id) => faultOfVoter(id, leader, survey) === null)
  const faults = [...others.flatMap((id) => faultOfVoter(id, leader, survey) ?? []), ...faultsOfLinks(working, survey)]
  // A learner may become a voter at any moment, but only if it works.
  const lost = faults.length + Number([...voters, ...learners, ...members].includes(nodeId))
  const size = Math.min(voters.length, members.length)
  if (2 * lost < size) {
    const isFull = (id: NodeId) => survey.responses.get(id)?.diskSpace?.state === 'full'
    const full = working.filter(isFull)
    // A group that refuses writes anyway must not prevent the restarts that enlarge its volumes.
    const isNeeded = leader.group !== metaGroup && !isFull(nodeId) && faultOfVoter(nodeId, leader, survey) === null
    const tipsOver = 2 * (faults.length + full.length) < size && 2 * (lost + full.length) >= size
    return isNeeded && tipsOver
      ? `writes would be refused, because disk space is below the reserve on ${full.join(', ')}`
      : null
  }
  if (faults.length > 0) return `no majority would remain, because ${faults.join(' and ')}`
  if (size < members.length) return 'no majority would remain, because new replicas are still catching up'
  if (!members.includes(nodeId)) return `the replica on ${nodeId} has not been removed yet`
  return `no majority would remain, because there ${size === 1 ? 'is only 1 replica' : `are only ${size} replicas`}`
}

/** Leaves out the worst connected node until the rest all reach each other, and returns one fault for each. */
function faultsOfLinks(nodes: readonly NodeId[], survey: Survey): string[] {
  const [worst] = nodes
    .map((id) => ({ id, unreached: nodes.filter((other) => other !== id && !survey.areLinked(id, other)) }))
    .sort((one, other) => other.unreached.length - one.unreached.length)
  if (worst === undefined || worst.unreached.length === 0) return []
  const rest = nodes.filter((id) => id !== worst.id)
  return [`${worst.id} cannot reach ${worst.unreached.join(', ')}`, ...faultsOfLinks(rest, survey)]
}

function faultOfNode(id: NodeId, { responses, unwritable }: Survey): string | null {
  const status = responses.get(id)
  if (status === undefined) return `${id} does not respond`
  if (status.isClosed) return `${id} is closing`
  if (status.failureScope === 'node') return `${id} has failed`
  return unwritable.has(id) ? `${id} cannot write to its disk` : null
}

function faultOfVoter(id: NodeId, leader: Leader, survey: Survey): string | null {
  const fault = faultOfNode(id, survey)
  if (fault !== null) return fault
  const { groups, failedReplicas = [] } = survey.responses.get(id)!
  const replica = groups.find(({ group }) => group === leader.group)
  if (replica?.isStopped || failedReplicas.some(({ group }) => group === leader.group))
    return `the replica on ${id} is corrupt`
  // The replica of a node that has lost its disk is a learner, while its predecessor is still a voter.
  if (replica === undefined || leader.learners.includes(id)) return `${id} is catching up`
  if (replica.term !== leader.term || replica.leader === null) return `${id} is not in contact with the leader`
  if (Math.min(replica.commitIndex, replica.durableIndex) < leader.targetIndex) return `${id} is catching up`
  return leader.silent.includes(id) ? `${id} is not in contact with the leader` : null
}
