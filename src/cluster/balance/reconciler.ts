/**
 * Reconciler is the control loop for group membership. It runs on every node. For each group that the node leads, it
 * moves the Raft configuration towards the cluster map: it asks nodes to create replicas, adds them as learners, waits
 * until they have caught up, and changes the voters in one joint change. It also destroys local replicas that turn out
 * to have been removed (orphan-detector.ts).
 *
 * Invariants:
 * 1. No state passes from one leader to the next: the group's configuration, the map and the nodes' responses determine
 *    each step. Every step may run twice (hazards D5.41, m2).
 * 2. Before a leader acts on a map, it confirms with a linearizable read that the map is the latest. A stale leader
 *    with a stale map therefore cannot undo a later change.
 * 3. A slow or dead node delays only its own replica: nodes are asked concurrently, each with a timeout, and whatever
 *    does not depend on their responses proceeds meanwhile (hazard D5.46).
 * 4. The leaders of busy groups with the same members are co-located on one node (leader-colocation.ts). Leadership
 *    that was transferred, by an operator or by this loop, stays where it is until it is lost.
 * 5. A replica is destroyed only after a leader has confirmed, by a round of its voters, that neither a committed
 *    configuration nor any later one names the replica's incarnation. A removed incarnation never returns, so this
 *    stays true.
 */

import { inBackground } from '../../base/background.js'
import { Reader, Writer } from '../../base/codec.js'
import { ControlLoop } from '../../base/control-loop.js'
import { incarnationOf, type MemberId, memberId, type NodeId, nodeOf } from '../../base/node-id.js'
import { jitter } from '../../base/retry.js'
import type { Replica } from '../../engine/replica.js'
import { isWorking } from '../../raft/quorum.js'
import type { Configuration } from '../../raft/types.js'
import { Zones } from '../../shard/map/replica-placement.js'
import { notifyNode } from '../../transport/rpc/node-context.js'
import { readySuccessors } from '../leadership-transfer.js'
import type { BalanceContext } from '../member-context.js'
import { LeaderColocation } from './leader-colocation.js'
import { OrphanDetector } from './orphan-detector.js'
import { CatchUp, hasDesiredMembers, nextMembers } from './placement.js'
import { encodeMember, replicaRequestTimeoutMs, serveReplicaRequests } from './replica-service.js'
import { TaskFailures } from './task-failures.js'

/** A leader's working state for a group that needs attention. It is discarded when the leadership ends. */
interface GroupState {
  readonly replica: Replica
  readonly term: number
  /** By desired node: the member that the node has reported to host. */
  readonly reportedMembers: Map<NodeId, MemberId>
  /** By node: when to send the next request. It is infinite while a request is in flight. */
  readonly nextRequestAtMs: Map<NodeId, number>
  readonly catchUps: Map<MemberId, CatchUp>
  /** The map epoch that was last confirmed to be the latest. */
  checkedEpoch: number
  isChecking: boolean
  isChanging: boolean
}

/** The interval between reconcile passes while a group needs a change. */
const busyIntervalMs = 50
/** The minimum interval between passes. Hundreds of groups may change in a row, and each pass covers all of them. */
const minIntervalMs = 10
const retryAfterFailureMs = 250
const retryAfterResponseMs = 1000
const transferRetryMs = 2000

type ReconcilerOptions = Pick<
  BalanceContext,
  | 'nodeId'
  | 'runtime'
  | 'messenger'
  | 'router'
  | 'directory'
  | 'engine'
  | 'host'
  | 'timers'
  | 'onNotice'
  | 'directoryId'
  | 'refreshMap'
  | 'intervalMs'
>

export class Reconciler {
  readonly #context: ReconcilerOptions
  readonly #groupStates = new Map<number, GroupState>()
  readonly #orphans: OrphanDetector
  readonly #failures: TaskFailures
  readonly #colocation = new LeaderColocation()
  /** By group: the earliest time of the next attempt to transfer its leadership. */
  readonly #nextTransferAtMs = new Map<number, number>()
  readonly #loop: ControlLoop
  #lastPassMs = Number.NEGATIVE_INFINITY

  constructor(context: ReconcilerOptions) {
    this.#context = context
    this.#loop = new ControlLoop(context.runtime, () => this.#reconcile())
    this.#failures = new TaskFailures('changing the members of a group', context)
    this.#orphans = new OrphanDetector(context, (replica) => {
      if (!this.#loop.signal.aborted) this.#destroyLocal(replica.group, replica.incarnation)
    })
    serveReplicaRequests(context)
    context.router.onUpdate(() => this.wake())
  }

  start(): void {
    this.wake()
  }

  /** Requests a reconcile pass soon, because something has changed. */
  wake(): void {
    this.#loop.wakeWithin(Math.max(0, this.#lastPassMs + minIntervalMs - this.#context.runtime.nowMs()))
  }

  #reconcile(): void {
    const { host, engine, router, runtime, intervalMs } = this.#context
    this.#lastPassMs = runtime.nowMs()
    let isBusy = false
    const { replicas } = host
    this.#colocation.sample(replicas, (group) => router.membersOf(group), runtime.nowMs())
    for (const replica of replicas) {
      if (replica.stopped) continue
      if (replica.core.role !== 'leader') {
        this.#groupStates.delete(replica.group)
        this.#orphans.check(replica)
        if (!router.membersOf(replica.group).includes(this.#context.nodeId)) isBusy = true
        continue
      }
      this.#orphans.forget(replica.group)
      const wanted = router.membersOf(replica.group)
      const isHealthy =
        hasDesiredMembers(replica.core.configuration, wanted) &&
        replica.core.progress().every(({ isActive }) => isActive)
      if (!wanted.includes(this.#context.nodeId) || engine.disk.fault !== null)
        this.#transferLeadership(replica, wanted)
      else if (isHealthy && !replica.core.wasHandedOver) this.#colocate(replica, wanted)
      if (isHealthy) this.#groupStates.delete(replica.group)
      else if (this.#reconcileGroup(this.#stateOf(replica), wanted)) isBusy = true
    }
    this.#loop.wakeWithin(isBusy ? busyIntervalMs : jitter(runtime, intervalMs, 0.75, 1.25))
  }

  #colocate(replica: Replica, wanted: readonly NodeId[]): void {
    const preferred = this.#colocation.preferredLeader(replica.group, wanted)
    if (preferred === undefined || preferred === this.#context.nodeId) return
    // A follower needs longer to hand over the shard that it is copying, and a short move would start again.
    if (this.#context.router.map.moved?.some(({ group, target }) => group === replica.group && target !== 0)) return
    this.#transferLeadership(replica, [preferred])
  }

  /**
   * Transfers the leadership to the most up-to-date voter among the given nodes, if there is one. A leader that should
   * not hold the group does this because clients look for the group on its desired members. So does one with a
   * disk fault: the core notices that only if the log has something to write.
   */
  #transferLeadership(replica: Replica, wanted: readonly NodeId[]): void {
    const nowMs = this.#context.runtime.nowMs()
    // A group accepts neither writes nor configuration changes during a transfer, so a failed one is not retried at
    // once.
    if (nowMs < (this.#nextTransferAtMs.get(replica.group) ?? 0)) return
    // An election that cannot be stored would leave the group without a leader, and so without reads.
    const hasSpace = (node: NodeId) => !this.#context.host.isTooFull(node)
    if (replica.quorumValue((node) => Number(hasSpace(node))) === 0) return
    const [next] = readySuccessors(replica.core)
      .filter(({ peer }) => wanted.includes(nodeOf(peer)) && hasSpace(nodeOf(peer)))
      .sort((left, right) => right.matchIndex - left.matchIndex)
    if (next === undefined) return
    this.#nextTransferAtMs.set(replica.group, nowMs + transferRetryMs)
    void replica.transfer(next.peer)
  }

  #stateOf(replica: Replica): GroupState {
    const { group, core } = replica
    let groupState = this.#groupStates.get(group)
    if (groupState === undefined || groupState.replica !== replica || groupState.term !== core.term) {
      groupState = {
        replica,
        term: core.term,
        reportedMembers: new Map(),
        nextRequestAtMs: new Map(),
        catchUps: new Map(),
        checkedEpoch: 0,
        isChecking: false,
        isChanging: false,
      }
      this.#groupStates.set(group, groupState)
    }
    return groupState
  }

  /**
   * Takes one step for a group that differs from the map or has a silent member. Returns whether the next pass should
   * come soon.
   */
  #reconcileGroup(groupState: GroupState, wanted: readonly NodeId[]): boolean {
    const { core } = groupState.replica
    if (groupState.checkedEpoch !== this.#context.router.map.epoch) {
      void this.#checkMap(groupState)
      return false
    }
    this.#prepareReplicas(groupState, wanted)
    this.#watchLearners(groupState)
    const { configuration } = core
    if (groupState.isChanging) return true
    // The leader leaves a joint configuration by itself.
    if (configuration.votersOutgoing.length > 0) return true
    const active = new Set(core.progress().flatMap((each) => (isWorking(each) ? [each.peer] : [])))
    active.add(groupState.replica.member)
    const next = nextMembers({
      configuration,
      desiredNodes: wanted,
      reportedMembers: groupState.reportedMembers,
      isCaughtUp: (member) => groupState.catchUps.get(member)?.isDone === true,
      isActive: (member) => active.has(member),
      zones: new Zones(this.#context.router.map),
    })
    if (next !== null) void this.#change(groupState, configuration, next.voters, next.learners)
    return next !== null || configuration.learners.length > 0
  }

  /** Confirms that the map is the latest one. */
  async #checkMap(groupState: GroupState): Promise<void> {
    if (groupState.isChecking) return
    groupState.isChecking = true
    try {
      await this.#context.refreshMap()
      groupState.checkedEpoch = this.#context.router.map.epoch
      this.wake()
    } catch (error) {
      // The meta group is unavailable. The next pass tries again.
      this.#failures.report(error)
    } finally {
      groupState.isChecking = false
    }
  }

  /**
   * Sends `prepare-replica` to each desired node that is not a member yet or is silent. The node reports its replica,
   * and creates one if it has none.
   */
  #prepareReplicas(groupState: GroupState, wanted: readonly NodeId[]): void {
    const { nodeId, runtime } = this.#context
    const { core, member: own } = groupState.replica
    const { voters, learners } = core.configuration
    const progress = new Map(core.progress().map((each) => [each.peer, each]))
    groupState.reportedMembers.set(nodeId, own)
    for (const node of wanted) {
      if (node === nodeId || (groupState.nextRequestAtMs.get(node) ?? 0) > runtime.nowMs()) continue
      const known = groupState.reportedMembers.get(node)
      const member = [...voters, ...learners].find(
        (each) => nodeOf(each) === node && (known === undefined || each === known),
      )
      if (member !== undefined && progress.get(member)?.isActive) continue
      void this.#prepareReplica(groupState, node)
    }
    for (const node of [...groupState.reportedMembers.keys()])
      if (!wanted.includes(node)) groupState.reportedMembers.delete(node)
  }

  async #prepareReplica(groupState: GroupState, node: NodeId): Promise<void> {
    const { messenger, router, runtime } = this.#context
    const address = router.addressOf(node)
    if (address === undefined) return
    groupState.nextRequestAtMs.set(node, Number.POSITIVE_INFINITY)
    let pauseMs = retryAfterFailureMs
    try {
      // The request names its recipient, because another node may have taken over the address.
      const request = new Writer(80).varint(groupState.replica.group).text(node).finish()
      const reply = new Reader(
        await messenger.request(address, 'prepare-replica', request, { timeoutMs: replicaRequestTimeoutMs }),
      )
      const member = memberId(node, reply.u32())
      // A directory that has been replaced may not know that yet, and must not take its successor's vote.
      if (reply.remaining > 0 && reply.u32() !== router.node(node)?.directoryId) return
      groupState.reportedMembers.set(node, member)
      pauseMs = retryAfterResponseMs
      this.wake()
    } catch (error) {
      // The node may be down or still starting. It is asked again later.
      this.#failures.report(error)
    } finally {
      groupState.nextRequestAtMs.set(node, runtime.nowMs() + pauseMs)
    }
  }

  #watchLearners(groupState: GroupState): void {
    const { runtime, timers } = this.#context
    const { core } = groupState.replica
    const nowMs = runtime.nowMs()
    const { learners } = core.configuration
    for (const member of [...groupState.catchUps.keys()])
      if (!learners.includes(member)) groupState.catchUps.delete(member)
    for (const { peer, matchIndex, isActive } of core.progress()) {
      if (!learners.includes(peer)) continue
      const catchUp = groupState.catchUps.get(peer)
      if (catchUp === undefined) groupState.catchUps.set(peer, new CatchUp(core.lastIndex, nowMs))
      else if (isActive) catchUp.reached(matchIndex, core.lastIndex, nowMs, timers.electionTimeoutMs)
      else catchUp.reset(core.lastIndex, nowMs)
    }
  }

  async #change(
    groupState: GroupState,
    before: Configuration,
    voters: readonly MemberId[],
    learners: readonly MemberId[],
  ): Promise<void> {
    groupState.isChanging = true
    const outcome = await groupState.replica.configure(voters, learners)
    groupState.isChanging = false
    if (outcome === null) {
      for (const member of [...before.voters, ...before.learners]) {
        if (!voters.includes(member) && !learners.includes(member))
          this.#notifyRemoved(groupState.replica.group, member)
      }
      this.wake()
    }
  }

  /**
   * Notifies a removed member. The request may be lost, because a replica without a leader checks its own membership.
   */
  #notifyRemoved(group: number, member: MemberId): void {
    if (nodeOf(member) === this.#context.nodeId) return this.#destroyLocal(group, incarnationOf(member))
    const request = encodeMember(group, member)
    inBackground(notifyNode(this.#context, nodeOf(member), 'destroy-replica', request, replicaRequestTimeoutMs))
  }

  /** Destroys a local replica that is no longer a member. The engine reports any disk failure that occurs meanwhile. */
  #destroyLocal(group: number, incarnation: number): void {
    this.#context.engine.incarnations.destroy(group, incarnation).catch(() => {})
  }

  /** Starts no further work. */
  close(): void {
    this.#loop.close()
  }
}
