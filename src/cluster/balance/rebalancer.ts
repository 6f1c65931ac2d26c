/**
 * Rebalancer is the control loop that adapts the groups to the nodes. It runs on every node, where it starts the groups
 * that the map assigns to the node, closes emptied groups, and replaces members that have been unreachable for long. On
 * the leader of the meta group it also adds groups as the cluster scales out, spreads replicas over zones, and evens
 * out replicas and load.
 *
 * Its decisions are changes of the map (rebalance-plan.ts, replica-plan.ts). The shard movers then move the shards
 * (shard-mover.ts), and the reconcilers the members (reconciler.ts).
 *
 * Invariants:
 * 1. Correctness depends on no remembered state: every step may run twice, or on several nodes at once.
 * 2. Only one data directory starts a group, and only while the latest map says so. Two groups therefore never have the
 *    same id.
 * 3. A replica is destroyed along with its group only when the latest map no longer has the group. The map drops a
 *    group only after the group's log has closed it; a group closes only without shards, and accepts none afterwards.
 * 4. A restart moves nothing: a member is replaced only after `deadAfterMs` of silence, or by a node that has just
 *    joined and would get replicas anyway. The replacement must have shown that it can write.
 * 5. A group gets shards only when a majority of its desired members are voters, so acknowledged data is never on fewer
 *    nodes than before. It waits a while for the others, because a bare majority cannot survive a failure.
 * 6. Balancing proceeds one step at a time, each after all groups have completed the previous one.
 * 7. Balancing waits a limited time for open snapshots, which a new replica or another group cannot serve.
 */

import { ControlLoop } from '../../base/control-loop.js'
import { type NodeId, nodeOf } from '../../base/node-id.js'
import { writableNodes } from '../../engine/disk-watch.js'
import { pinProtectionMs } from '../../engine/machine/pins/pins.js'
import type { Replica } from '../../engine/replica.js'
import { CommandStatus, metaGroup, stampEntry } from '../../protocol/entries/command.js'
import { encodeMoveEntry, MoveAction } from '../../protocol/entries/move-entry.js'
import { isWorking } from '../../raft/quorum.js'
import type { ClusterGroup, ClusterMap } from '../../shard/map/cluster-map.js'
import { withReturned } from '../../shard/map/node-changes.js'
import type { BalanceContext } from '../member-context.js'
import { type LoadReport, LoadReporter } from './load-report.js'
import {
  countEmptyNodes,
  isEmptied,
  missingGroups,
  withFewerGroups,
  withGroupStarted,
  withGroups,
  withLoadBalanced,
  withoutGroup,
  withoutUnstarted,
  withPlacement,
  withStrayShardsReassigned,
} from './rebalance-plan.js'
import { findNewcomer, withEvenReplicas, withMemberReplaced, withSuccession, withZonesSpread } from './replica-plan.js'
import { TaskFailures } from './task-failures.js'

/** A member that has been silent, or unable to write, for this long is replaced. */
const defaultDeadAfterMs = 15 * 60_000
/** A node that has been silent for this long gets no replicas, and a node that joins takes over the ones it has. */
const silentAfterMs = 2000
/** The set of nodes must be stable for this long before rebalancing, because nodes often join one after another. */
const settledAfterMs = 3000
/** The shorter wait that applies once enough empty nodes have joined to hold new groups by themselves. */
const settledWithEmptyNodesMs = 250
/** While a group is starting, its members check this often whether it is ready for shards. */
const startingIntervalMs = 25
/** Once a majority of a new group's members are voters, the group waits this long for the others. */
const lastMembersTimeoutMs = 5000
/** A new group that has not started within this time is dropped, and planned again elsewhere. */
const startTimeoutMs = 30_000
/** A node that failed to start a group, or to write, is passed over for this long, if another node is available. */
const avoidedMs = 10 * 60_000
/** The interval between load reports. Load is not measured over a shorter interval. */
const reportIntervalMs = 10_000
/** While replicas are uneven, the delay between checks whether the next one can move, and its growth per check. */
const nextMemberAfterMs = 100
const nextMemberBackoff = 1.25

type RebalancerOptions = Pick<
  BalanceContext,
  | 'nodeId'
  | 'runtime'
  | 'messenger'
  | 'router'
  | 'engine'
  | 'host'
  | 'ownership'
  | 'onNotice'
  | 'directoryId'
  | 'deadAfterMs'
  | 'links'
  | 'isFull'
  | 'refreshMap'
  | 'changeMap'
  | 'intervalMs'
>

export class Rebalancer {
  readonly #context: RebalancerOptions
  readonly #loop: ControlLoop
  readonly #failures: TaskFailures
  /** The names of the tasks in flight. */
  readonly #busy = new Set<string>()
  /**
   * By condition name: the time since which it has held, in this pass and in the previous one. A condition that a pass
   * does not observe starts over.
   */
  #heldSince = new Map<string, number>()
  #heldSincePrevious = new Map<string, number>()
  /** By node that failed to start a group in time, or to write: the time until which it is passed over. */
  readonly #avoided = new Map<NodeId, number>()
  readonly #loadReporter: LoadReporter
  #nextReportAtMs = 0
  #reportPauseMs = reportIntervalMs
  /** The epoch of the last map in which the replicas were found to be uneven. */
  #unevenEpoch = 0
  /** The time at which snapshots first postponed the balancing that is still due. */
  #postponedSinceMs: number | null = null

  constructor(context: RebalancerOptions) {
    this.#context = context
    this.#failures = new TaskFailures('rebalancing', context)
    this.#loop = new ControlLoop(context.runtime, () => this.#reconcile())
    this.#loadReporter = new LoadReporter(context)
    context.router.onUpdate(() => this.wake())
  }

  start(): void {
    this.#loop.start(this.#context.intervalMs)
  }

  /** Requests a reconcile pass in the next event loop tick. */
  wake(): void {
    this.#loop.wake()
  }

  /** Requests a pass, unless a periodic one comes first. The delay is rounded up, so that the pass is not early. */
  #wakeWithin(delayMs: number): void {
    if (delayMs < this.#context.intervalMs) this.#loop.wakeWithin(Math.max(1, Math.ceil(delayMs)))
  }

  #reconcile(): void {
    const { router, host, engine, nodeId } = this.#context
    const { map } = router
    const directoryId = this.#context.directoryId()
    this.#heldSincePrevious = this.#heldSince
    this.#heldSince = new Map()
    if (router.node(nodeId)?.isAbsent && engine.disk.fault === null)
      this.#change('back', (latest) => withReturned(latest, nodeId))
    for (const { id, beginsOn } of map.groups)
      if (
        beginsOn?.node === nodeId &&
        beginsOn.directoryId === directoryId &&
        engine.incarnations.incarnationOf(id) === undefined
      )
        this.#runOnce(`begin ${id}`, () => this.#startGroup(id))
    const isStarting = ({ beginsOn, members }: ClusterGroup) => beginsOn !== undefined && members.includes(nodeId)
    if (map.groups.some(isStarting)) this.#wakeWithin(startingIntervalMs)
    // Every node times the start of a group, so that a new leader of the meta group does not wait all over again.
    for (const { id, beginsOn } of map.groups) if (beginsOn !== undefined) this.#hasHeldFor(`unbegun ${id}`, 0)
    for (const replica of host.replicas) {
      const { group } = replica
      if (!map.groups.some(({ id }) => id === group)) this.#runOnce(`end ${group}`, () => this.#destroyReplica(replica))
      else if (!replica.stopped && replica.isCurrent) this.#reconcileGroup(replica, map)
    }
  }

  #reconcileGroup(replica: Replica, map: ClusterMap): void {
    const { group } = replica
    const wanted = map.groups.find(({ id }) => id === group)!
    if (wanted.beginsOn !== undefined && this.#isReadyForShards(replica, wanted))
      this.#change(`begun ${group}`, (latest) => withGroupStarted(latest, group))
    if (isEmptied(map, group) && !replica.machine.pins.protects(replica.logTimeMs()))
      this.#runOnce(`close ${group}`, () => this.#closeGroup(replica))
    const activeNodes = replica.core.progress().flatMap((each) => (isWorking(each) ? [nodeOf(each.peer)] : []))
    // This iterates over the desired members, because a node that was already down when it was chosen is not a Raft
    // peer.
    for (const node of wanted.members) {
      if (node === this.#context.nodeId || activeNodes.includes(node)) continue
      if (this.#isDead(replica, node)) this.#runOnce(`replace ${group}`, () => this.#replaceMember(replica, node))
    }
    if (group === metaGroup) this.#rebalance(map)
  }

  /** Records that a desired member of a group does not work, and returns whether that has lasted for too long. */
  #isDead({ group }: Replica, node: NodeId): boolean {
    const { links, deadAfterMs = defaultDeadAfterMs } = this.#context
    // The silence from before this node became the leader counts, or frequent elections would postpone this forever.
    const waitMs = links.silentForMs(node) >= deadAfterMs ? Math.min(silentAfterMs, deadAfterMs) : deadAfterMs
    return this.#hasHeldFor(`silent ${group} ${node}`, waitMs)
  }

  #nodesWhere(matches: (node: NodeId) => boolean): Set<NodeId> {
    return new Set(this.#context.router.map.nodes.map(({ id }) => id).filter(matches))
  }

  #silentNodes(): Set<NodeId> {
    return this.#nodesWhere((id) => this.#context.links.silentForMs(id) >= silentAfterMs)
  }

  /** Whether nothing that is known without a request speaks against giving a node a replica. */
  #isFit(node: NodeId): boolean {
    return !this.#context.isFull(node) && this.#context.links.silentForMs(node) < silentAfterMs
  }

  async #replaceMember({ group, core }: Replica, node: NodeId): Promise<void> {
    const { router, changeMap } = this.#context
    const fit = this.#nodesWhere((id) => this.#isFit(id))
    if (withMemberReplaced(router.map, group, node, fit) === null) return
    if (!this.#silentNodes().has(node)) fit.add(node)
    const writable = await writableNodes(this.#context, [...fit])
    // A follower that is back counts as stalled while it fetches a Raft snapshot, and a new member is no peer at first.
    const peers = core.progress().filter(({ peer }) => nodeOf(peer) === node)
    if (writable.has(node) && (peers.length === 0 || peers.some(({ isActive }) => isActive))) return
    await changeMap(
      (latest) => withMemberReplaced(latest, group, node, writable, this.#silentNodes()),
      this.#loop.signal,
    )
  }

  /** Gives a silent member's replicas to a node that has just joined, if that node can write. */
  async #makeSuccessor(node: NodeId): Promise<void> {
    const { runtime, changeMap } = this.#context
    const writable = await writableNodes(this.#context, [node])
    if (writable.size === 0) this.#avoided.set(node, runtime.nowMs() + avoidedMs)
    await changeMap((latest) => {
      const succession = findNewcomer(latest, writable, this.#silentNodes())
      return succession === undefined ? null : withSuccession(latest, succession)
    }, this.#loop.signal)
  }

  #isReadyForShards({ core, group, appliedIndex }: Replica, { members }: ClusterGroup): boolean {
    // A later configuration may be known only to this leader.
    const committed = core.configurationAt(appliedIndex)
    if (committed === undefined || committed.votersOutgoing.length > 0) return false
    const failing = core.progress().flatMap((each) => (isWorking(each) ? [] : [each.peer]))
    const voters = committed.voters.filter(
      (voter) => members.includes(nodeOf(voter)) && !failing.includes(voter),
    ).length
    if (voters === members.length) return true
    return 2 * voters > members.length && this.#hasHeldFor(`majority ${group}`, lastMembersTimeoutMs)
  }

  #rebalance(map: ClusterMap): void {
    const nowMs = this.#context.runtime.nowMs()
    const unstarted = map.groups.filter(({ beginsOn }) => beginsOn !== undefined)
    const late = unstarted.filter(({ id }) => this.#hasHeldFor(`unbegun ${id}`, startTimeoutMs))
    for (const { beginsOn } of late) this.#avoided.set(beginsOn!.node, nowMs + avoidedMs)
    for (const [node, untilMs] of this.#avoided) if (untilMs < nowMs) this.#avoided.delete(node)
    const lateIds = late.map(({ id }) => id)
    if (late.length > 0) this.#change('give up', (latest) => withoutUnstarted(latest, lateIds))
    if (withStrayShardsReassigned(map) !== null) this.#change('strays', withStrayShardsReassigned)
    const nodes = map.nodes.map(({ id, zone }) => `${id} ${zone}`).join()
    const isReadyToGrow = missingGroups(map) > 0 && countEmptyNodes(map) >= map.replicas
    const isSettled = this.#hasHeldFor(`nodes ${nodes}`, isReadyToGrow ? settledWithEmptyNodesMs : settledAfterMs)
    if (unstarted.length > 0) return
    const fit = this.#nodesWhere((id) => this.#isFit(id) && !this.#avoided.has(id))
    const newcomer = findNewcomer(map, fit, this.#silentNodes())?.to
    // A successor does not wait for further nodes, because it counts as ready until it has been chosen.
    if (newcomer !== undefined) return this.#runOnce('succeed', () => this.#makeSuccessor(newcomer))
    if (!isSettled) return
    if (missingGroups(map) > 0)
      this.#change('grow', (latest) => {
        const count = missingGroups(latest)
        const isBusy = latest.groups.some(({ beginsOn }) => beginsOn !== undefined)
        const avoided = this.#nodesWhere((id) => !fit.has(id))
        return count === 0 || isBusy ? null : withGroups(latest, count, avoided)
      })
    else if (withFewerGroups(map) !== null) this.#change('shrink', withFewerGroups)
    // With no more nodes than replicas, every node holds every group, so the shards can only need gathering.
    else if (map.nodes.length > map.replicas || withPlacement(map) !== null) this.#evenOutWhenDue(map, nowMs)
  }

  #evenOutWhenDue(map: ClusterMap, nowMs: number): void {
    const all = new Set(map.nodes.map(({ id }) => id))
    const isUneven = (withZonesSpread(map, all) ?? withEvenReplicas(map, all) ?? withPlacement(map)) !== null
    if (isUneven && map.epoch !== this.#unevenEpoch) {
      this.#unevenEpoch = map.epoch
      this.#reportPauseMs = nextMemberAfterMs
      this.#nextReportAtMs = Math.min(this.#nextReportAtMs, nowMs + nextMemberAfterMs)
    }
    if (nowMs >= this.#nextReportAtMs) {
      const isMeasured = this.#reportPauseMs === reportIntervalMs
      this.#reportPauseMs = isUneven
        ? Math.min(nextMemberBackoff * this.#reportPauseMs, reportIntervalMs)
        : reportIntervalMs
      this.#nextReportAtMs = nowMs + this.#reportPauseMs
      this.#runOnce('even out', () => this.#evenOut(isMeasured))
    }
    this.#wakeWithin(this.#nextReportAtMs - nowMs)
  }

  /**
   * Moves one replica or one shard, or gathers or spreads the shards, if that is an improvement. `isMeasured`: enough
   * time has passed since the previous load report to measure the load.
   */
  async #evenOut(isMeasured: boolean): Promise<void> {
    const { refreshMap, router, runtime, changeMap } = this.#context
    await refreshMap()
    const { map } = router
    if (
      areShardsMoving(map) &&
      withZonesSpread(
        map,
        this.#nodesWhere((id) => this.#isFit(id)),
      ) === null
    )
      return
    const report = await this.#loadReporter.collect()
    if (report === null) return
    const next = await this.#nextStep(map, report, isMeasured)
    if (!next) this.#postponedSinceMs = null
    else if (report.hasPins) {
      this.#postponedSinceMs ??= runtime.nowMs()
      if (runtime.nowMs() - this.#postponedSinceMs < pinProtectionMs) return
    }
    // Any change that was made to the map meanwhile takes priority.
    if (next) await changeMap((latest) => (latest.epoch === map.epoch ? next : null), this.#loop.signal)
  }

  async #nextStep(map: ClusterMap, { present, loads }: LoadReport, isMeasured: boolean): Promise<ClusterMap | null> {
    const shardStep = withPlacement(map) ?? (isMeasured && loads ? withLoadBalanced(map, loads) : null)
    const silent = this.#nodesWhere((id) => !present.has(id))
    if ((shardStep ?? withZonesSpread(map, present) ?? withEvenReplicas(map, present, silent)) === null) return null
    const withSpace = [...present].filter((node) => !this.#context.isFull(node))
    // A node with a hung disk reports its load like any other.
    const writable = await writableNodes(this.#context, withSpace)
    // Surviving the loss of a zone must not wait for shard moves, which a full node can hold up indefinitely.
    const spread = withZonesSpread(map, writable, silent)
    if (spread !== null || areShardsMoving(map)) return spread
    const targets = shardStep?.groups.filter(({ id }) =>
      shardStep.moved?.some(({ target }) => target !== 0 && target === id),
    )
    const isAtRisk = targets?.some(({ members }) => members.some((node) => present.has(node) && !writable.has(node)))
    return withEvenReplicas(map, writable, silent) ?? (isAtRisk ? null : shardStep)
  }

  /** Records that a condition holds, and returns whether it has held in every pass for `durationMs`. */
  #hasHeldFor(name: string, durationMs: number): boolean {
    const nowMs = this.#context.runtime.nowMs()
    const sinceMs = this.#heldSincePrevious.get(name) ?? nowMs
    this.#heldSince.set(name, sinceMs)
    const remainingMs = sinceMs + durationMs - nowMs
    if (remainingMs > 0) this.#wakeWithin(remainingMs)
    return remainingMs <= 0
  }

  /**
   * Runs a task unless one of this name is in flight. If it fails, the next pass repeats it if that is still needed.
   */
  #runOnce(name: string, task: () => Promise<unknown>): void {
    if (this.#busy.has(name)) return
    this.#busy.add(name)
    task()
      .catch((error: unknown) => {
        if (!this.#loop.signal.aborted) this.#failures.report(error)
      })
      .finally(() => this.#busy.delete(name))
  }

  #change(name: string, change: (map: ClusterMap) => ClusterMap | null): void {
    this.#runOnce(name, () => this.#context.changeMap(change, this.#loop.signal))
  }

  async #startGroup(group: number): Promise<void> {
    const { router, engine, refreshMap, nodeId } = this.#context
    // A stale map may name a group that this node started, and gave up, long ago.
    await refreshMap()
    const directoryId = this.#context.directoryId()
    const { beginsOn } = router.map.groups.find(({ id }) => id === group) ?? {}
    if (beginsOn?.node === nodeId && beginsOn.directoryId === directoryId)
      await engine.incarnations.bootstrapGroup(group, nodeId)
  }

  /** Destroys the replica of a group that is no longer in the map. */
  async #destroyReplica({ group, incarnation }: Replica): Promise<void> {
    const { router, engine, refreshMap } = this.#context
    await refreshMap()
    if (!router.map.groups.some(({ id }) => id === group)) await engine.incarnations.destroy(group, incarnation)
  }

  /** Commits to the group's log that it has no shards and will accept none, and then removes the group from the map. */
  async #closeGroup(replica: Replica): Promise<void> {
    const { ownership, changeMap } = this.#context
    const { group } = replica
    const shards = ownership.shardsOf(group)
    const entry = encodeMoveEntry(0, 0, { action: MoveAction.close, shards })
    stampEntry(entry, replica.logTimeMs())
    const isClosed = await new Promise<boolean>((resolve) =>
      replica.propose(entry, (results) => resolve(results?.[0]?.status === CommandStatus.ok)),
    )
    if (isClosed) await changeMap((latest) => withoutGroup(latest, group), this.#loop.signal)
  }

  close(): void {
    this.#loop.close()
  }
}

function areShardsMoving({ moved = [] }: ClusterMap): boolean {
  return moved.some(({ target }) => target !== 0)
}
