/**
 * Decides what the digests of a group's replicas mean, and describes the result. All functions are pure.
 *
 * Invariants:
 * 1. A majority is one of all voters, whether or not they produced a digest.
 * 2. A digest counts only if it comes from the incarnation that is the voter.
 * 3. A missing digest is never evidence of corruption.
 */
import { incarnationOf, type MemberId, type NodeId, nodeOf } from '../../base/node-id.js'
import { groupRecords, type ReplicaDigest } from '../../engine/corruption/digest-messages.js'
import type { CheckOutcome, CheckSummary, GroupCheck, ReplicaCheck, ReplicaDifference } from './report.js'

type Digest = Extract<ReplicaDigest, { outcome: 'digest' }>

/** From best to worst. */
export const checkOutcomes: readonly CheckOutcome[] = ['equal', 'repaired', 'incomplete', 'inconsistent']
const maxListed = 10

export function isMajority(count: number, voters: number): boolean {
  return 2 * count > voters
}

export function worstOf(outcomes: readonly CheckOutcome[]): CheckOutcome {
  return checkOutcomes.findLast((outcome) => outcomes.includes(outcome)) ?? 'equal'
}

/** Whether a group needs no further attention. */
export function isResolved(outcome: CheckOutcome): boolean {
  return outcome === 'equal' || outcome === 'repaired'
}

/** Classifies each voter. `results` has one entry per voter, in the same order. */
export function judge(voters: readonly MemberId[], results: readonly ReplicaDigest[]): ReplicaCheck[] {
  const digests = results.filter(
    (result, at): result is Digest => result.outcome === 'digest' && result.incarnation === incarnationOf(voters[at]!),
  )
  const countOf = ({ digest }: Digest) => digests.filter((other) => other.digest === digest).length
  const majority = digests.find((each) => isMajority(countOf(each), voters.length))
  return results.map((result): ReplicaCheck => {
    const { node } = result
    if (result.outcome !== 'digest')
      return { node, state: result.outcome === 'corrupt' ? 'corrupt' : 'unavailable', reason: result.reason }
    if (!digests.includes(result)) return { node, state: 'unavailable', reason: 'the replica is being replaced' }
    const { digest, keys, bytes } = result
    const others = (majority === undefined ? digests : [majority]).filter((other) => other.digest !== digest)
    if (others.length === 0) return { node, state: 'equal', digest, keys, bytes }
    const state = majority === undefined ? 'undecided' : 'odd'
    return { node, state, digest, keys, bytes, differingShards: differingShards(result, others) }
  })
}

function differingShards(own: Digest, others: readonly Digest[]): number[] {
  const all = [own, ...others].map(({ shards }) => new Map(shards.map(({ shard, digest }) => [shard, digest])))
  return [...new Set(all.flatMap((shards) => [...shards.keys()]))]
    .filter((shard) => shard !== groupRecords && all.some((shards) => shards.get(shard) !== all[0]!.get(shard)))
    .sort((one, other) => one - other)
}

/** Returns the voters whose replicas are in a state. */
export function votersIn(
  state: ReplicaCheck['state'],
  voters: readonly MemberId[],
  replicas: readonly ReplicaCheck[],
): MemberId[] {
  return voters.filter((voter) => replicas.some((each) => each.node === nodeOf(voter) && each.state === state))
}

/** Returns how the replicas of one comparison differ, or null if they do not. */
export function differenceOf(group: number, replicas: readonly ReplicaCheck[]): ReplicaDifference | null {
  const byDigest = new Map<string, NodeId[]>()
  for (const { node, digest } of replicas) if (digest !== undefined) byDigest.getOrInsert(digest, []).push(node)
  const sets = [...byDigest.values()].sort((one, other) => other.length - one.length)
  return sets.length < 2 ? null : { group, sets, hasMajority: isMajority(sets[0]!.length, replicas.length) }
}

export function describeDifference({ group, sets, hasMajority }: ReplicaDifference): string {
  const [first, ...others] = sets
  if (hasMajority)
    return `the data of group ${group} on ${others.flat().join(' and ')} differs from the majority on ${first!.join(', ')}`
  const versions = sets.map((nodes) => nodes.join(', ')).join(' / ')
  return `the replicas of group ${group} hold different data (${versions}), and no majority agrees`
}

/** Describes what a check found in a group, and what it did. Empty if the replicas were equal. */
export function describeFindings({ group, outcome, reason, replicas }: GroupCheck): string {
  const rebuilt = replicas.flatMap(({ node, state, reason: cause, isRebuilt }) => {
    const finding = state === 'odd' ? 'differed from the majority' : `was corrupt (${cause})`
    return isRebuilt ? [`the replica of group ${group} on ${node} ${finding}, and has been rebuilt`] : []
  })
  return [...rebuilt, ...(isResolved(outcome) ? [] : [reason])].join('; ')
}

export function describeSummary({ outcome, unresolvedGroups, rebuilt }: CheckSummary): string {
  const groups = `${unresolvedGroups.length === 1 ? 'group' : 'groups'} ${listOf(unresolvedGroups)}`
  const replicas = listOf(rebuilt.map(({ group, node }) => `group ${group} on ${node}`))
  return [
    outcome,
    ...(unresolvedGroups.length === 0 ? [] : [`not confirmed equal: ${groups}`]),
    ...(rebuilt.length === 0 ? [] : [`rebuilt: ${replicas}`]),
  ].join('; ')
}

function listOf(items: readonly (string | number)[]): string {
  const more = items.length > maxListed ? ` and ${items.length - maxListed} more` : ''
  return items.slice(0, maxListed).join(', ') + more
}
