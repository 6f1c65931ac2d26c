/**
 * Quorum arithmetic over any number that each voter has, such as a match index, a round, or a vote (1 or 0).
 *
 * 1. A majority of n voters is floor(n / 2) + 1 of them.
 * 2. In a joint configuration, a quorum is a majority of the incoming voters and a majority of the outgoing voters
 *    (Raft paper §6).
 * 3. Learners and non-members never count.
 * 4. A configuration without voters has no quorum.
 * 5. An id that is listed twice counts once, which `normalizeConfiguration` ensures.
 */
import type { MemberId } from '../base/node-id.js'
import { invariant } from './invariant.js'
import type { Configuration, PeerProgress } from './types.js'

/** Reused between calls, which is safe because the core is synchronous. This code runs for every acknowledgement. */
const scratch: number[] = []

/** The largest number that a majority of these voters has reached, or 0 if there are no voters. */
export function majorityValue(voters: readonly MemberId[], numberOf: (voter: MemberId) => number): number {
  const count = voters.length
  if (count === 0) return 0
  // Insertion sort in descending order, which suits small groups and allocates nothing.
  for (let position = 0; position < count; position++) {
    const value = numberOf(voters[position]!)
    let slot = position
    while (slot > 0 && scratch[slot - 1]! < value) {
      scratch[slot] = scratch[slot - 1]!
      slot--
    }
    scratch[slot] = value
  }
  return scratch[Math.floor(count / 2)]!
}

/** The largest number that a quorum of the configuration has reached. The numbers must not be negative. */
export function quorumValue(configuration: Configuration, numberOf: (voter: MemberId) => number): number {
  const incoming = majorityValue(configuration.voters, numberOf)
  if (configuration.votersOutgoing.length === 0) return incoming
  return Math.min(incoming, majorityValue(configuration.votersOutgoing, numberOf))
}

/** Whether the voters for which `holds` is true form a quorum. */
export function hasQuorum(configuration: Configuration, holds: (voter: MemberId) => boolean): boolean {
  return quorumValue(configuration, (voter) => (holds(voter) ? 1 : 0)) === 1
}

/** Whether a follower counts as redundancy: it responds to its leader, and its disk accepts entries. */
export function isWorking({ isActive, isStalled }: PeerProgress): boolean {
  return isActive && !isStalled
}

/** Whether a member is an incoming or outgoing voter in this configuration. */
export function isVoter(configuration: Configuration, id: MemberId): boolean {
  return configuration.voters.includes(id) || configuration.votersOutgoing.includes(id)
}

/** Whether a member is a voter or a learner in this configuration. */
export function isMember(configuration: Configuration, id: MemberId): boolean {
  return isVoter(configuration, id) || configuration.learners.includes(id)
}

/** Whether two configurations have the same members in the same roles, in any order. */
export function sameMembers(left: Configuration, right: Configuration): boolean {
  return (['voters', 'learners', 'votersOutgoing'] as const).every(
    (part) => left[part].length === right[part].length && left[part].every((id) => right[part].includes(id)),
  )
}

/** All voters, outgoing voters and learners, without duplicates. */
export function membersOf(configuration: Configuration): MemberId[] {
  return [...new Set([...configuration.voters, ...configuration.votersOutgoing, ...configuration.learners])]
}

/** All incoming and outgoing voters, without duplicates. */
export function votersOf(configuration: Configuration): MemberId[] {
  return [...new Set([...configuration.voters, ...configuration.votersOutgoing])]
}

/** Returns a copy without duplicate ids. Throws if a member is both a voter and a learner. */
export function normalizeConfiguration(configuration: Configuration): Configuration {
  const voters = [...new Set(configuration.voters)]
  const learners = [...new Set(configuration.learners)]
  const votersOutgoing = [...new Set(configuration.votersOutgoing)]
  for (const learner of learners) invariant(!voters.includes(learner), `Node ${learner} is both a voter and a learner`)
  return { voters, learners, votersOutgoing }
}
