/**
 * Checks one group: compares its voters, has an odd replica rebuilt, waits for that, and compares again.
 *
 * Invariants:
 * 1. The outcome is always that of the last comparison, so `repaired` means that the replicas are equal now.
 * 2. The check ends by itself: the number of comparisons and the wait for each rebuild are limited.
 * 3. The coordinator only asks for a rebuild. The group's leader decides whether it is safe (repair-service.ts).
 */
import { type MemberId, type NodeId, nodeOf } from '../../base/node-id.js'
import { jitter, pollUntil, proportionalDelay } from '../../base/retry.js'
import { pause } from '../../base/waiting.js'
import type { ClusterContext } from '../../shard/router.js'
import { askNode, permittedResponse } from '../../transport/rpc/node-context.js'
import { checkRequestTimeoutMs, isSameMembers, latestOf, requestViews, surveyGroup, type Views } from './group-views.js'
import { blocked, busy, CheckMethod, decodeObstacle, type Obstacle, type Verdict, writeVerdict } from './messages.js'
import { collectDigests } from './replica-digests.js'
import type { CheckProgress, GroupCheck, ReplicaCheck, ReplicaDifference } from './report.js'
import { describeDifference, differenceOf, judge, votersIn } from './verdict.js'

export interface GroupCheckRequest {
  readonly group: number
  readonly checkId: string
  readonly isBackground: boolean
  readonly repair: boolean
  readonly signal: AbortSignal
  /** `fraction` is the part of the current comparison that is done. */
  readonly onProgress: (phase: CheckProgress['phase'], fraction: number) => void
}

export interface GroupResult {
  readonly check: GroupCheck
  /** The difference that remains, or null. */
  readonly difference: ReplicaDifference | null
  /** When the last comparison started, by the coordinator's wall clock. */
  readonly atMs: number
}

interface Comparison {
  readonly index: number | null
  readonly atMs: number
  /** What the replicas reported just before the comparison. */
  readonly views: Views
  readonly voters: readonly MemberId[]
  readonly replicas: readonly ReplicaCheck[]
  readonly warnings: readonly string[]
}

/** What all comparisons of a group have found so far. */
interface Findings {
  readonly rebuilt: Map<NodeId, ReplicaCheck>
  readonly warnings: Set<string>
}

/** A group has at most seven voters, so at most three are odd. The rest allows for restarts and changes of members. */
const maxRebuilds = 5
/** How often a comparison is repeated for a replica that runs, but was busy, behind or just replaced. */
const maxRepeats = 2
const repeatPauseMs = 500
const minPollMs = 20
const maxPollMs = 1000
/** How long a rebuild may fail to start or continue, for example during an election. */
const maxBlockedMs = 10_000
/** How long the check waits for one rebuild, which continues in any case. */
const maxRebuildMs = 3600_000
/** The voters have changed before the rebuild could start, so the verdict may have lost its majority. */
const outdated = Symbol('outdated')

export async function checkGroup(context: ClusterContext, request: GroupCheckRequest): Promise<GroupResult> {
  const { group, repair, signal } = request
  const findings: Findings = { rebuilt: new Map(), warnings: new Set() }
  for (let rebuilds = 0, repeats = 0; ;) {
    const comparison = await compare(context, request)
    const { replicas, warnings } = comparison
    for (const warning of warnings) findings.warnings.add(warning)
    // A corrupt replica is being rebuilt already, so an odd one has to wait for it.
    const target = replicas.find(({ state }) => state === 'corrupt') ?? replicas.find(({ state }) => state === 'odd')
    if (target === undefined) {
      if (repeats++ === maxRepeats || !(await mayCompleteNow(context, request, comparison)))
        return resultOf(group, comparison, findings, null)
      await pause(context.runtime, jitter(context.runtime, repeatPauseMs, 1, 2), signal)
      continue
    }
    const obstacle = !repair
      ? 'no repair was requested'
      : replicas.length === 1
        ? 'the group has no other replica'
        : rebuilds++ === maxRebuilds
          ? `${maxRebuilds} attempts did not make the replicas equal`
          : await rebuild(context, request, comparison, target)
    if (obstacle === outdated) continue
    if (obstacle !== null) return resultOf(group, comparison, findings, obstacle)
    for (const replica of replicas)
      if (replica === target || replica.state === 'corrupt')
        findings.rebuilt.set(replica.node, { ...replica, isRebuilt: true })
    await awaitRejoin(context, request, target.node)
  }
}

async function compare(context: ClusterContext, request: GroupCheckRequest): Promise<Comparison> {
  const { group, checkId, isBackground, signal, onProgress } = request
  onProgress('comparing', 0)
  const atMs = context.runtime.wallClockMs()
  const views = await surveyGroup(context, group, signal)
  // If no replica is running, the nodes in the map can still say that theirs are corrupt.
  const voters = (latestOf(views)?.voters ?? (context.router.membersOf(group) as readonly string[])).toSorted()
  const digests = await collectDigests(context, {
    group,
    checkId,
    signal,
    nodes: voters.map(nodeOf),
    isUrgent: () => !isBackground,
    onProgress: ({ fraction }) => onProgress('comparing', fraction),
  })
  const replicas = judge(voters, digests.replicas)
  const index = replicas.some(({ digest }) => digest !== undefined) ? digests.index : null
  const warnings = digests.replicas.flatMap((result) =>
    result.outcome === 'digest' ? (result.warnings ?? []).map((warning) => `${result.node}: ${warning}`) : [],
  )
  return { index, atMs, views, voters, replicas, warnings }
}

/** Whether some voters were not compared, although all voters are running now. */
async function mayCompleteNow(
  context: ClusterContext,
  { group, signal }: GroupCheckRequest,
  { replicas }: Comparison,
): Promise<boolean> {
  if (!replicas.some(({ state }) => state === 'unavailable')) return false
  const views = await surveyGroup(context, group, signal)
  return latestOf(views)?.voters.every((voter) => Boolean(views.get(nodeOf(voter)))) ?? false
}

/** Resolves to null once the replica has been replaced, or to the reason why it has not been. */
async function rebuild(
  context: ClusterContext,
  { group, signal, onProgress }: GroupCheckRequest,
  { index, views, voters, replicas }: Comparison,
  target: ReplicaCheck,
): Promise<string | null | typeof outdated> {
  const { runtime } = context
  const odd = voters.find((voter) => nodeOf(voter) === target.node)!
  const agreeing = target.state === 'odd' ? votersIn('equal', voters, replicas) : []
  const verdict = { group, index: index ?? 0, odd, loadId: views.get(target.node)?.loadId ?? '', agreeing }
  const startedMs = runtime.nowMs()
  let advancedMs = startedMs
  onProgress('rebuilding', 1)
  for (;;) {
    const obstacle = await advanceRebuild(context, verdict, voters, signal)
    if (obstacle === null || obstacle === outdated) return obstacle
    const nowMs = runtime.nowMs()
    if (obstacle.isBusy) advancedMs = nowMs
    if (nowMs - advancedMs >= maxBlockedMs || nowMs - startedMs >= maxRebuildMs) return obstacle.reason
    await pause(runtime, proportionalDelay(nowMs - startedMs, minPollMs, maxPollMs), signal)
  }
}

/** Gives a rebuilt replica time to hear from its leader, so that the cluster looks healthy when the check returns. */
async function awaitRejoin(context: ClusterContext, { group, signal }: GroupCheckRequest, node: NodeId): Promise<void> {
  const knowsLeader = async () => (await requestViews(context, group, [node], signal)).get(node)?.knowsLeader !== false
  await pollUntil({ runtime: context.runtime, delayMs: minPollMs, timeoutMs: maxBlockedMs, signal }, knowsLeader)
}

/**
 * Resolves to null once the replica that was compared is gone. A verdict without agreeing replicas only observes,
 * because a corrupt replica starts its own rebuild.
 */
async function advanceRebuild(
  context: ClusterContext,
  verdict: Verdict,
  voters: readonly MemberId[],
  signal: AbortSignal,
): Promise<Obstacle | null | typeof outdated> {
  const { group, odd, loadId, agreeing } = verdict
  const views = await surveyGroup(context, group, signal)
  const latest = latestOf(views)
  const view = views.get(nodeOf(odd))
  if (latest?.voters.includes(odd) === false)
    return latest.isChanging ? blocked('the members of the group are changing') : null
  if (view === undefined) return blocked(`node ${nodeOf(odd)} does not respond`)
  const isSound = view?.member === odd && !view.isCorrupt
  // A node reports a corrupt file for each affected group, even if it has rebuilt that replica by then.
  if (isSound && (view.loadId !== loadId || agreeing.length === 0)) return null
  if (!latest?.isLeader) return blocked('the group has no leader')
  if (!isSound) {
    const hasSource = latest.voters.some((voter) => voter !== odd && views.get(nodeOf(voter))?.isCorrupt === false)
    return hasSource ? busy('the rebuild is still running') : blocked('no healthy replica responds')
  }
  if (!isSameMembers(latest.voters, voters)) return outdated
  const payload = writeVerdict(verdict).finish()
  // The leader itself waits for two requests.
  const timeoutMs = 3 * checkRequestTimeoutMs
  const query = { method: CheckMethod.repair, payload, decode: decodeObstacle, timeoutMs, signal }
  return (
    permittedResponse(await askNode(context, nodeOf(latest.member), query)) ?? blocked('the leader does not respond')
  )
}

/** `obstacle` says why a corrupt or odd replica was not rebuilt. */
function resultOf(
  group: number,
  { index, atMs, replicas: last }: Comparison,
  { rebuilt, warnings }: Findings,
  obstacle: string | null,
): GroupResult {
  const difference = differenceOf(group, last)
  const describe = (state: ReplicaCheck['state'], verb: string) =>
    last
      .filter((replica) => replica.state === state)
      .map(({ node, reason }) => `the replica of group ${group} on ${node} ${verb}: ${reason}`)
  const alarms = [
    ...(difference === null ? [] : [describeDifference(difference)]),
    ...describe('corrupt', 'is corrupt'),
  ]
  const reasons = [
    ...alarms,
    ...(obstacle === null ? [] : [`not repaired: ${obstacle}`]),
    ...describe('unavailable', 'was not compared'),
  ]
  const resolved = rebuilt.size > 0 ? 'repaired' : 'equal'
  const outcome = alarms.length > 0 ? 'inconsistent' : reasons.length > 0 ? 'incomplete' : resolved
  // A rebuild is reported only if the last comparison confirms it.
  const byNode = new Map(rebuilt)
  for (const replica of last)
    if (!byNode.has(replica.node) || replica.state !== 'equal') byNode.set(replica.node, replica)
  const replicas = [...byNode.values()].sort((one, other) => (one.node < other.node ? -1 : 1))
  return {
    check: {
      group,
      outcome,
      index,
      ...(reasons.length > 0 && { reason: reasons.join('; ') }),
      replicas,
      ...(warnings.size > 0 && { warnings: [...warnings] }),
    },
    difference,
    atMs,
  }
}
