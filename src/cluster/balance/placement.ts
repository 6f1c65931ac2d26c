/**
 * Computes a group's next Raft configuration from the current one, the desired members, and which of them are ready. It
 * is a pure function: every leader derives the same result from the same facts, so the next leader continues a change
 * that its predecessor left unfinished.
 *
 * Invariants:
 * 1. Only a learner that has caught up becomes a voter (hazard D5.43).
 * 2. While a desired node is not ready, an undesired voter, or an earlier incarnation on a desired node, keeps its
 *    slot. The number of voters therefore does not drop during a change.
 * 3. No change leaves fewer active voters than a majority of the new configuration. Such a change could not be
 *    committed, or the group could not continue after it.
 * 4. After a change, at most one incarnation per node is a voter. A voter that is neither desired nor needed leaves in
 *    the same change that adds its successor.
 * 5. Among the active voters that could keep a slot, those in the zones that the group uses least do.
 */
import { type MemberId, type NodeId, nodeOf } from '../../base/node-id.js'
import type { Configuration } from '../../raft/types.js'
import type { Zones } from '../../shard/map/replica-placement.js'

export interface GroupFacts {
  /** The current configuration, which must not be a joint one. */
  readonly configuration: Configuration
  /** The nodes that should hold the group. */
  readonly desiredNodes: readonly NodeId[]
  /** By desired node: the member that the node has reported to host. A node that has not responded has no entry. */
  readonly reportedMembers: ReadonlyMap<NodeId, MemberId>
  /** Whether a learner has caught up far enough to become a voter. */
  readonly isCaughtUp: (member: MemberId) => boolean
  /** Whether a member has responded recently, and can write. The leader always counts as active. */
  readonly isActive: (member: MemberId) => boolean
  /** Default: no two nodes share a zone. */
  readonly zones?: Zones
}

export interface GroupMembers {
  readonly voters: readonly MemberId[]
  readonly learners: readonly MemberId[]
}

/** Returns the group's next members; null if they are as desired already, or if no step is possible now. */
export function nextMembers(facts: GroupFacts): GroupMembers | null {
  const { configuration, desiredNodes, isCaughtUp, isActive } = facts
  const { voters, learners } = configuration
  const memberOn = (node: NodeId) => {
    const reported = facts.reportedMembers.get(node)
    if (reported !== undefined) return reported
    return voters.find((member) => nodeOf(member) === node) ?? learners.find((member) => nodeOf(member) === node)
  }
  const desired = desiredNodes.map(memberOn).filter((member) => member !== undefined)
  const ready = desired.filter(
    (member) => voters.includes(member) || (learners.includes(member) && isActive(member) && isCaughtUp(member)),
  )
  const isTaken = (node: NodeId) => ready.some((member) => nodeOf(member) === node)
  const spare = voters.filter((voter) => !isTaken(nodeOf(voter)))
  let nextVoters = [...ready]
  const neighbors = (voter: MemberId) => facts.zones?.neighbors(nextVoters.map(nodeOf), nodeOf(voter)) ?? 0
  while (nextVoters.length < desiredNodes.length && spare.length > 0) {
    spare.sort((left, right) => Number(isActive(right)) - Number(isActive(left)) || neighbors(left) - neighbors(right))
    nextVoters.push(spare.shift()!)
  }
  nextVoters.sort()
  const activeCount = nextVoters.filter(isActive).length
  if (activeCount * 2 <= nextVoters.length) nextVoters = [...voters].sort()
  const nextLearners = desired.filter((member) => !nextVoters.includes(member)).sort()
  const isSame = isSameSet(nextVoters, voters) && isSameSet(nextLearners, learners)
  return isSame ? null : { voters: nextVoters, learners: nextLearners }
}

function isSameSet(left: readonly MemberId[], right: readonly MemberId[]): boolean {
  return left.length === right.length && left.every((member) => right.includes(member))
}

/** Whether a configuration matches the desired members exactly, with no learner and no change in progress. */
export function hasDesiredMembers(
  { voters, learners, votersOutgoing }: Configuration,
  desiredNodes: readonly NodeId[],
): boolean {
  if (votersOutgoing.length > 0 || learners.length > 0 || voters.length !== desiredNodes.length) return false
  return desiredNodes.every((node) => voters.some((voter) => nodeOf(voter) === node))
}

/**
 * Tracks a learner's progress. It has caught up once it has received, within one election timeout, everything that the
 * leader had at the start of that round (Raft thesis §4.2.1), however long the earlier rounds took.
 */
export class CatchUp {
  #targetIndex: number
  #startedMs: number
  #isDone = false

  constructor(lastIndex: number, nowMs: number) {
    this.#targetIndex = lastIndex
    this.#startedMs = nowMs
  }

  get isDone(): boolean {
    return this.#isDone
  }

  /** Records that the learner's log matches up to `matchIndex`, while the leader's log ends at `lastIndex`. */
  reached(matchIndex: number, lastIndex: number, nowMs: number, roundMs: number): void {
    if (this.#isDone || matchIndex < this.#targetIndex) return
    this.#isDone = nowMs - this.#startedMs <= roundMs || matchIndex === lastIndex
    this.#targetIndex = lastIndex
    this.#startedMs = nowMs
  }

  /** Starts over, because the learner has been silent and its earlier progress no longer counts. */
  reset(lastIndex: number, nowMs: number): void {
    this.#isDone = false
    this.#targetIndex = lastIndex
    this.#startedMs = nowMs
  }
}
