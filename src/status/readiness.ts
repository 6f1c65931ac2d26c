/**
 * Readiness knows whether a member's groups can count on it, so that a rollout may stop the next member.
 *
 * Invariants:
 * 1. A group is awaited from the member's start, and again after a disk fault, when its voter here needs a Raft snapshot,
 *    or when the map makes this node a successor in it. Rebalancing causes none of these.
 * 2. Only the group's leader can tell what is missing: a member with an empty disk does not know that an earlier
 *    incarnation is a voter, and one that was away does not know what was committed. The leader is asked for its status,
 *    which every release serves.
 * 3. The wait ends if the node is neither a voter nor a successor. Otherwise it ends when this incarnation is a voter
 *    in a committed configuration, and has stored and applied what the leader had a moment ago.
 * 4. Nothing depends on another node's readiness, so a cold start cannot deadlock.
 * 5. A node that may be a clone ends no wait unless all its peers are down. It can then be ready only as the sole voter
 *    of its groups, because any other group needs a leader's response. If a peer ignores it, it waits again.
 */
import { inBackground } from '../base/background.js'
import { ControlLoop } from '../base/control-loop.js'
import { type NodeId, nodeOf } from '../base/node-id.js'
import { proportionalDelay } from '../base/retry.js'
import type { CloneGuard } from '../cluster/identity/clone-guard.js'
import type { MemberContext } from '../cluster/member-context.js'
import type { Controller } from '../cluster/membership.js'
import { type PeerReplica, statusQuery } from '../cluster/peer-status.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { Replica } from '../engine/replica.js'
import { askNode } from '../transport/rpc/node-context.js'
import { LagWatch } from './lag-watch.js'
import type { NodeStatus } from './node-status.js'

/** An awaited group. */
interface Wait {
  readonly sinceMs: number
  /** Set once the group's leader has said that it counts on this node. */
  isNeeded?: true
  /** The leader's last index at some time. It stays fixed, because a follower under load never has the latest one. */
  target?: { readonly index: number; readonly term: number; readonly atMs: number } | undefined
}

/** A replica's last change of leader. */
interface LeaderChange extends Pick<GroupStatus, 'term' | 'leader'> {
  readonly atMs: number
  /** Whether the next term began while the leader was still known, as in a transfer. */
  readonly isHandover: boolean
}

const minPollMs = 20
const maxPollMs = 1000
const query = { ...statusQuery, timeoutMs: 2000 }
/** How long to wait for word that a lost replica is still a voter of a group that has since been moved elsewhere. */
const otherGroupsMs = 500
/** A replica that reaches an older target than this gets a new one. */
const maxTargetAgeMs = 5000
/** For how many election timeouts a planned change may leave a replica without a leader. */
const transitionTimeouts = 5

type ReadinessOptions = Pick<
  MemberContext,
  'nodeId' | 'runtime' | 'messenger' | 'router' | 'engine' | 'host' | 'timers'
>

export class Readiness implements Controller {
  readonly #context: ReadinessOptions
  readonly #clones: CloneGuard
  readonly #lag: LagWatch
  readonly #loop: ControlLoop
  readonly #waits = new Map<number, Wait>()
  readonly #asking = new Set<NodeId>()
  readonly #leaderChanges = new WeakMap<Replica, LeaderChange>()
  /** The groups in which this node is a successor. */
  #inherited: readonly number[] = []
  #isStarted = false

  constructor(context: ReadinessOptions, clones: CloneGuard) {
    this.#context = context
    this.#clones = clones
    this.#lag = new LagWatch(context.runtime)
    this.#loop = new ControlLoop(context.runtime, () => this.#poll())
  }

  start(): void {
    this.#isStarted = true
    for (const { id } of this.#context.router.map.groups) this.#await(id)
    this.#loop.wakeWithin(0)
  }

  wake(): void {
    if (this.#waits.size > 0) this.#loop.wakeWithin(minPollMs)
  }

  /** Records that a replica's role, term or leader has changed. */
  onStatus({ group, term, leader }: GroupStatus): void {
    const { host, runtime } = this.#context
    const replica = host.replica(group)
    if (replica === undefined) return
    const last = this.#leaderChanges.get(replica)
    const atMs = last?.leader === null ? last.atMs : runtime.nowMs()
    this.#leaderChanges.set(replica, { term, leader, atMs, isHandover: Boolean(last?.leader && last.term < term) })
  }

  facts(): Pick<NodeStatus, 'diskFault' | 'catchingUp' | 'inTransition'> {
    const { engine, host } = this.#context
    if (this.#isStarted) this.#update()
    const { fault } = engine.disk
    return {
      ...(fault !== null && { diskFault: fault }),
      catchingUp: [...this.#waits.keys()].sort((one, other) => one - other),
      inTransition: host.replicas.filter((replica) => this.#isInTransition(replica)).map(({ group }) => group),
    }
  }

  /** Names the voters that are far behind in a group that this node leads. */
  lagOf(group: number): Pick<NodeStatus['groups'][number], 'behind'> {
    const replica = this.#context.host.replica(group)
    const behind = replica === undefined ? [] : this.#lag.behind(replica)
    return behind.length === 0 ? {} : { behind }
  }

  #isInTransition(replica: Replica): boolean {
    const { nodeId, runtime, router, timers } = this.#context
    const { group, leader, stopped, core, member } = replica
    if (leader !== null || stopped || this.#waits.has(group)) return false
    const change = this.#leaderChanges.get(replica)
    // The host reports a change in its next cycle.
    if (change?.leader !== null) return true
    if (runtime.nowMs() - change.atMs > transitionTimeouts * timers.electionTimeoutMs) return false
    const wanted = router.map.groups.find(({ id }) => id === group)
    const stays = wanted?.members.includes(nodeId) && wanted.beginsOn === undefined && !wanted.isClosing
    return change.isHandover || !stays || !core.configuration.voters.includes(member)
  }

  #await(group: number): void {
    if (this.#waits.has(group)) return
    this.#waits.set(group, { sinceMs: this.#context.runtime.nowMs() })
    // Each pass may start a wait that ends at once, as for a corrupt leader that fetches a Raft snapshot.
    this.wake()
  }

  /** Starts and ends the waits as far as that takes no request. */
  #update(): void {
    const { nodeId, router, engine, host, messenger } = this.#context
    const listed = router.map.successors?.find(({ node }) => node === nodeId)?.groups ?? []
    for (const group of listed) if (!this.#inherited.includes(group)) this.#await(group)
    this.#inherited = listed
    const { silentPeers } = this.#clones
    const isUnfit = engine.disk.fault !== null || silentPeers === 'ignoring'
    for (const { group, core, member } of host.replicas) {
      const isBehind = isUnfit || engine.raftSnapshots.receiving(group) !== undefined
      if (isBehind && core.configuration.voters.includes(member)) this.#await(group)
    }
    // A node that may be a clone follows its leaders, but acknowledges nothing.
    if (isUnfit || (messenger.isHeld && silentPeers !== 'down')) return
    for (const [group, wait] of this.#waits) if (this.#isOver(group, wait)) this.#waits.delete(group)
  }

  #isOver(group: number, wait: Wait): boolean {
    const { nodeId, runtime, router, host } = this.#context
    const wanted = router.map.groups.find(({ id }) => id === group)
    if (wanted === undefined || wanted.beginsOn !== undefined) return true
    const replica = host.replica(group)
    // A group of other nodes whose leader does not respond must not keep this one from serving.
    if (replica === undefined)
      return !wait.isNeeded && !wanted.members.includes(nodeId) && runtime.nowMs() - wait.sinceMs >= otherGroupsMs
    if (replica.stopped) return false
    if (replica.isLeader) return true
    if (wait.target === undefined || !hasReached(replica, wait.target.index)) return false
    if (runtime.nowMs() - wait.target.atMs <= maxTargetAgeMs) return isCommittedVoter(replica)
    wait.target = undefined
    return false
  }

  #poll(): void {
    const { nodeId, runtime, router, host } = this.#context
    this.#update()
    this.#lag.sample(host.replicas)
    let delayMs = maxPollMs
    for (const [group, { sinceMs }] of this.#waits) {
      const replica = host.replica(group)
      delayMs = Math.min(delayMs, proportionalDelay(runtime.nowMs() - sinceMs, minPollMs, maxPollMs))
      // A running replica learns of its leader by itself.
      for (const node of replica?.stopped === false
        ? [replica.leader && nodeOf(replica.leader)]
        : router.membersOf(group))
        if (node !== null && node !== nodeId && !this.#asking.has(node)) inBackground(this.#ask(node))
    }
    this.#loop.wakeWithin(delayMs)
  }

  async #ask(node: NodeId): Promise<void> {
    this.#asking.add(node)
    const { response } = await askNode(this.#context, node, query)
    this.#asking.delete(node)
    for (const replica of response?.groups ?? []) if (replica.role === 'leader') this.#learnFrom(replica)
  }

  #learnFrom({ group, term, voters, lastIndex }: PeerReplica): void {
    const { nodeId, runtime, router } = this.#context
    const wait = this.#waits.get(group)
    if (wait === undefined) return
    const isSuccessor = this.#inherited.includes(group) && router.membersOf(group).includes(nodeId)
    if (!isSuccessor && !voters.includes(nodeId)) this.#waits.delete(group)
    wait.isNeeded = true
    // A new leader does not know yet how much of its log is committed, and may lack its predecessor's last entries.
    if (term > (wait.target?.term ?? 0)) wait.target = { index: lastIndex, term, atMs: runtime.nowMs() }
  }

  close(): void {
    this.#loop.close()
  }
}

/** A corrupt replica may be unable to apply its entries, and is reported for that. */
function hasReached({ core, appliedIndex, corruption }: Replica, index: number): boolean {
  return Math.min(core.status().durableIndex, corruption === null ? appliedIndex : core.commitIndex) >= index
}

/** While a joint configuration adds a voter, the group still needs a majority without it. */
function isCommittedVoter({ core, member }: Replica): boolean {
  const { voters = [], votersOutgoing = [] } = core.configurationAt(core.commitIndex) ?? {}
  return (votersOutgoing.length > 0 ? votersOutgoing : voters).includes(member)
}
