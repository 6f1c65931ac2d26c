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

import { Reader, Writer } from '../../base/codec.js'
import { QuorateError } from '../../base/errors.js'
import { lifeOf, type MemberId, memberId, type NodeId, nodeOf } from '../../base/node-id.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import type { Timers } from '../../base/timers.js'
import type { Host } from '../../engine/host.js'
import type { Lives } from '../../engine/incarnations.js'
import type { Replica } from '../../engine/replica.js'
import type { Configuration, PeerProgress } from '../../raft/types.js'
import type { Router } from '../../shard/router.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import { Gathering } from './leader-colocation.js'
import { OrphanDetector } from './orphan-detector.js'
import { CatchUp, isAsWanted, nextMembers } from './placement.js'
import { encodeMember, replicaRequestTimeoutMs, serveReplicaRequests } from './replica-service.js'

export interface ReconcilerOptions {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly router: Router
  readonly host: Host
  readonly lives: Lives
  /** Brings the router's map up to date. Rejects with a QuorateError if the latest map cannot be read now. */
  readonly refreshMap: () => Promise<unknown>
  readonly timers: Timers
  /** The interval between reconcile passes while no group needs a change. */
  readonly intervalMs: number
}

/** A leader's working state for a group that needs attention. It is discarded when the leadership ends. */
interface Care {
  readonly replica: Replica
  readonly term: number
  /** By desired node: the member that the node has reported to host. */
  readonly lives: Map<NodeId, MemberId>
  /** By node: when to send the next request. It is infinite while a request is in flight. */
  readonly askAtMs: Map<NodeId, number>
  readonly catchUps: Map<MemberId, CatchUp>
  /** The map epoch that was last confirmed to be the latest. */
  checkedEpoch: number
  isChecking: boolean
  isChanging: boolean
}

/** The interval between reconcile passes while a group needs a change. */
const busyIntervalMs = 50
/** The minimum interval between passes. Hundreds of groups may change in a row, and each pass covers all of them. */
const leastIntervalMs = 10
const askAgainAfterFailureMs = 250
const askAgainAfterAnswerMs = 1000
const handOnAgainAfterMs = 2000

export class Reconciler {
  readonly #options: ReconcilerOptions
  readonly #cares = new Map<number, Care>()
  readonly #orphans: OrphanDetector
  readonly #gathering = new Gathering()
  /** By group: the earliest time of the next attempt to transfer its leadership. */
  readonly #handOnAtMs = new Map<number, number>()
  #cancelTimer: Cancel | null = null
  #nextScanMs = 0
  #lastScanMs = Number.NEGATIVE_INFINITY
  #closed = false

  constructor(options: ReconcilerOptions) {
    this.#options = options
    this.#orphans = new OrphanDetector(options, (replica) => {
      if (!this.#closed) this.#endOwn(replica.group, replica.life)
    })
    serveReplicaRequests(options)
    options.router.onUpdate(() => this.wake())
  }

  start(): void {
    this.wake()
  }

  /** Requests a reconcile pass soon, because something has changed. */
  wake(): void {
    this.#schedule(Math.max(0, this.#lastScanMs + leastIntervalMs - this.#options.runtime.nowMs()))
  }

  #schedule(delayMs: number): void {
    if (this.#closed) return
    const { runtime } = this.#options
    const atMs = runtime.nowMs() + delayMs
    if (this.#cancelTimer !== null && this.#nextScanMs <= atMs) return
    this.#cancelTimer?.()
    this.#nextScanMs = atMs
    this.#cancelTimer = runtime.schedule(delayMs, () => {
      this.#cancelTimer = null
      this.#scan()
    })
  }

  #scan(): void {
    const { host, router, runtime, intervalMs } = this.#options
    this.#lastScanMs = runtime.nowMs()
    let isBusy = false
    const { replicas } = host
    this.#gathering.look(replicas, (group) => router.membersOf(group), runtime.nowMs())
    for (const replica of replicas) {
      if (replica.stopped) continue
      if (replica.core.role !== 'leader') {
        this.#cares.delete(replica.group)
        this.#orphans.check(replica)
        if (!router.membersOf(replica.group).includes(this.#options.nodeId)) isBusy = true
        continue
      }
      this.#orphans.forget(replica.group)
      const wanted = router.membersOf(replica.group)
      const isWell =
        isAsWanted(replica.core.configuration, wanted) && replica.core.progress().every(({ isActive }) => isActive)
      if (!wanted.includes(this.#options.nodeId)) this.#handOn(replica, wanted)
      else if (isWell && !replica.core.wasHandedOver) this.#gather(replica, wanted)
      if (isWell) this.#cares.delete(replica.group)
      else if (this.#lookAfter(this.#careOf(replica), wanted)) isBusy = true
    }
    this.#schedule(isBusy ? busyIntervalMs : intervalMs * (0.75 + runtime.random() / 2))
  }

  #gather(replica: Replica, wanted: readonly NodeId[]): void {
    const place = this.#gathering.placeOf(replica.group, wanted)
    if (place !== undefined && place !== this.#options.nodeId) this.#handOn(replica, [place])
  }

  /**
   * Transfers the leadership to the most up-to-date voter among the given nodes, if there is one. A leader that should
   * not hold the group does this because clients look for the group on its desired members.
   */
  #handOn(replica: Replica, wanted: readonly NodeId[]): void {
    const { core } = replica
    const nowMs = this.#options.runtime.nowMs()
    // A group accepts neither writes nor configuration changes during a transfer, so a failed one is not retried at
    // once.
    if (nowMs < (this.#handOnAtMs.get(replica.group) ?? 0)) return
    let next: PeerProgress | undefined
    for (const each of core.progress()) {
      const { peer, isActive, state, matchIndex } = each
      if (
        !isActive ||
        state !== 'replicate' ||
        !wanted.includes(nodeOf(peer)) ||
        !core.configuration.voters.includes(peer)
      )
        continue
      if (next === undefined || matchIndex > next.matchIndex) next = each
    }
    if (next === undefined) return
    this.#handOnAtMs.set(replica.group, nowMs + handOnAgainAfterMs)
    void replica.transfer(next.peer)
  }

  #careOf(replica: Replica): Care {
    const { group, core } = replica
    let care = this.#cares.get(group)
    if (care === undefined || care.replica !== replica || care.term !== core.term) {
      care = {
        replica,
        term: core.term,
        lives: new Map(),
        askAtMs: new Map(),
        catchUps: new Map(),
        checkedEpoch: 0,
        isChecking: false,
        isChanging: false,
      }
      this.#cares.set(group, care)
    }
    return care
  }

  /**
   * Takes one step for a group that differs from the map or has a silent member. Returns whether the next pass should
   * come soon.
   */
  #lookAfter(care: Care, wanted: readonly NodeId[]): boolean {
    const { core } = care.replica
    if (care.checkedEpoch !== this.#options.router.map.epoch) {
      void this.#checkMap(care)
      return false
    }
    this.#askNodes(care, wanted)
    this.#watchLearners(care)
    const { configuration } = core
    if (care.isChanging) return true
    // The leader leaves a joint configuration by itself.
    if (configuration.votersOutgoing.length > 0) return true
    const active = new Set(core.progress().flatMap(({ peer, isActive }) => (isActive ? [peer] : [])))
    active.add(care.replica.member)
    const next = nextMembers({
      configuration,
      wanted,
      lives: care.lives,
      isCaughtUp: (member) => care.catchUps.get(member)?.isDone === true,
      isActive: (member) => active.has(member),
    })
    if (next !== null) void this.#change(care, configuration, next.voters, next.learners)
    return next !== null || configuration.learners.length > 0
  }

  /** Confirms that the map is the latest one. */
  async #checkMap(care: Care): Promise<void> {
    if (care.isChecking) return
    care.isChecking = true
    try {
      await this.#options.refreshMap()
      care.checkedEpoch = this.#options.router.map.epoch
      this.wake()
    } catch (error) {
      // The meta group is unavailable. The next pass tries again.
      if (!(error instanceof QuorateError)) throw error
    } finally {
      care.isChecking = false
    }
  }

  /**
   * Sends `prepare-replica` to each desired node that is not a member yet or is silent. The node reports its replica,
   * and creates one if it has none.
   */
  #askNodes(care: Care, wanted: readonly NodeId[]): void {
    const { nodeId, runtime } = this.#options
    const { core, member: own } = care.replica
    const { voters, learners } = core.configuration
    const progress = new Map(core.progress().map((each) => [each.peer, each]))
    care.lives.set(nodeId, own)
    for (const node of wanted) {
      if (node === nodeId || (care.askAtMs.get(node) ?? 0) > runtime.nowMs()) continue
      const known = care.lives.get(node)
      const member = [...voters, ...learners].find(
        (each) => nodeOf(each) === node && (known === undefined || each === known),
      )
      if (member !== undefined && progress.get(member)?.isActive) continue
      void this.#ask(care, node)
    }
    for (const node of [...care.lives.keys()]) if (!wanted.includes(node)) care.lives.delete(node)
  }

  async #ask(care: Care, node: NodeId): Promise<void> {
    const { messenger, router, runtime } = this.#options
    const address = router.addressOf(node)
    if (address === undefined) return
    care.askAtMs.set(node, Number.POSITIVE_INFINITY)
    let pauseMs = askAgainAfterFailureMs
    try {
      // The request names its recipient, because another node may have taken over the address.
      const request = new Writer(80).varint(care.replica.group).text(node).finish()
      const reply = new Reader(
        await messenger.request(address, 'prepare-replica', request, { timeoutMs: replicaRequestTimeoutMs }),
      )
      care.lives.set(node, memberId(node, reply.u32()))
      pauseMs = askAgainAfterAnswerMs
      this.wake()
    } catch (error) {
      // The node may be down or still starting. It is asked again later.
      if (!(error instanceof QuorateError)) throw error
    } finally {
      care.askAtMs.set(node, runtime.nowMs() + pauseMs)
    }
  }

  #watchLearners(care: Care): void {
    const { runtime, timers } = this.#options
    const { core } = care.replica
    const nowMs = runtime.nowMs()
    const { learners } = core.configuration
    for (const member of [...care.catchUps.keys()]) if (!learners.includes(member)) care.catchUps.delete(member)
    for (const { peer, matchIndex, isActive } of core.progress()) {
      if (!learners.includes(peer)) continue
      const catchUp = care.catchUps.get(peer)
      if (catchUp === undefined) care.catchUps.set(peer, new CatchUp(core.lastIndex, nowMs))
      else if (isActive) catchUp.reached(matchIndex, core.lastIndex, nowMs, timers.electionTimeoutMs)
      else catchUp.lost(core.lastIndex, nowMs)
    }
  }

  async #change(
    care: Care,
    before: Configuration,
    voters: readonly MemberId[],
    learners: readonly MemberId[],
  ): Promise<void> {
    care.isChanging = true
    const outcome = await care.replica.configure(voters, learners)
    care.isChanging = false
    if (outcome === null) {
      for (const member of [...before.voters, ...before.learners]) {
        if (!voters.includes(member) && !learners.includes(member)) this.#dismiss(care.replica.group, member)
      }
      this.wake()
    }
  }

  /**
   * Notifies a removed member. The request may be lost, because a replica without a leader checks its own membership.
   */
  #dismiss(group: number, member: MemberId): void {
    const { messenger, router, nodeId } = this.#options
    if (nodeOf(member) === nodeId) return this.#endOwn(group, lifeOf(member))
    const address = router.addressOf(nodeOf(member))
    if (address === undefined) return
    messenger
      .request(address, 'destroy-replica', encodeMember(group, member), { timeoutMs: replicaRequestTimeoutMs })
      .catch(() => {})
  }

  /** Destroys a local replica that is no longer a member. The engine reports any disk failure that occurs meanwhile. */
  #endOwn(group: number, life: number): void {
    this.#options.lives.destroy(group, life).catch(() => {})
  }

  /** Starts no further work. */
  close(): void {
    this.#closed = true
    this.#cancelTimer?.()
  }
}
