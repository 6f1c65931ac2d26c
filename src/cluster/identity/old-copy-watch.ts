/**
 * OldCopyWatch is the control loop around the engine's CopyGuard. It exchanges stamps with the nodes to which no Raft
 * message goes, such as other followers, stores the peers' stamps, and gives up the replicas of an old copy.
 *
 * Invariants:
 * 1. It sends and writes nothing while no log grows and all nodes have responded.
 * 2. A held replica is destroyed only if its group no longer exists, or has a leader with a sound state that a majority
 *    has just confirmed. Held replicas are silent, so they are no part of that majority.
 */
import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { memberId, type NodeId } from '../../base/node-id.js'
import { requestHealth, StateHealth } from '../../engine/corruption/state-health.js'
import type { HeldReplica } from '../../engine/old-copies/own-lineage.js'
import type { Replica } from '../../engine/replica.js'
import { askNode, askNodes } from '../../transport/rpc/node-context.js'
import { MembershipResponse, membershipQuery } from '../balance/replica-service.js'
import { TaskFailures } from '../balance/task-failures.js'
import type { BalanceContext } from '../member-context.js'

const intervalMs = 1000
/** A search for a clone ends about five seconds after its first response, but a peer may never get that response. */
const maxPeerSearchMs = 10_000

type OldCopyWatchOptions = Pick<
  BalanceContext,
  'nodeId' | 'runtime' | 'messenger' | 'router' | 'engine' | 'host' | 'timers' | 'onNotice' | 'refreshMap'
>

export class OldCopyWatch {
  readonly #context: OldCopyWatchOptions
  readonly #loop: ControlLoop
  readonly #failures: TaskFailures
  /** When this node began to send its requests. */
  #askedMs = 0
  /** When the wait for the witnesses began, or last began again. */
  #waitStartMs = 0
  #isStoring = false
  #isReleasing = false

  constructor(context: OldCopyWatchOptions) {
    this.#context = context
    this.#loop = new ControlLoop(context.runtime, () => this.#reconcile())
    this.#failures = new TaskFailures('refilling an old copy', context)
  }

  start(): void {
    const { engine, router, runtime } = this.#context
    this.#askedMs = this.#waitStartMs = runtime.nowMs()
    engine.copyGuard.start(
      router.map.replicas,
      (node) => !router.node(node) && router.map.removed?.includes(node) === true,
    )
    router.onUpdate(() => this.#dropSuperseded())
    this.#loop.wakeWithin(0)
  }

  /** A change of leader needs no earlier pass. */
  wake(): void {}

  get #peers(): NodeId[] {
    const { router, nodeId } = this.#context
    return router.map.nodes.flatMap(({ id }) => (id === nodeId ? [] : [id]))
  }

  #reconcile(): void {
    const { engine, host, router, timers } = this.#context
    const { copyGuard } = engine
    this.#waitForWitnesses()
    for (const node of this.#peers) if (!copyGuard.isKnownTo(node)) host.requestStamps(node)
    copyGuard.prune((node) => router.node(node) !== undefined)
    this.#dropSuperseded()
    if (!this.#isStoring) inBackground(this.#store())
    if (!this.#isReleasing && copyGuard.held.length > 0) inBackground(this.#release())
    this.#loop.wakeWithin(Math.min(intervalMs, this.#isWaiting ? timers.electionTimeoutMs / 5 : intervalMs))
  }

  /** A replica grants no vote for an election timeout after it starts. Every reachable node should respond by then. */
  get #isWaiting(): boolean {
    const { runtime, timers } = this.#context
    return runtime.nowMs() - this.#waitStartMs < timers.electionTimeoutMs
  }

  /** A node that may be a clone sends no stamps, so the wait begins again while this node or a witness is one. */
  #waitForWitnesses(): void {
    const { engine, runtime, timers, messenger } = this.#context
    const { copyGuard } = engine
    const nowMs = runtime.nowMs()
    const isWitnessSearching = [...copyGuard.searchingPeers].some((node) => !copyGuard.hasHeard(node))
    copyGuard.searchingPeers.clear()
    if (messenger.isHeld) this.#askedMs = nowMs
    if (messenger.isHeld || (isWitnessSearching && this.#isWaiting && nowMs - this.#askedMs < maxPeerSearchMs)) {
      this.#waitStartMs = nowMs
      copyGuard.abstainsUntilMs = nowMs + timers.electionTimeoutMs
    }
    if (this.#peers.every((node) => copyGuard.hasHeard(node))) copyGuard.abstainsUntilMs = Number.NEGATIVE_INFINITY
  }

  /**
   * A sole voter is not held, and leads even if its group has moved away since the copy was taken. It is destroyed like
   * any removed replica, when the group's real leader confirms that it is no member.
   */
  #dropSuperseded(): void {
    const { engine, router, nodeId } = this.#context
    const drop = async ({ group, member, incarnation }: Replica, node: NodeId) => {
      const { response } = await askNode(this.#context, node, membershipQuery(group, member))
      if (response === MembershipResponse.no && !this.#loop.signal.aborted)
        await engine.incarnations.destroy(group, incarnation)
    }
    for (const replica of engine.copyGuard.spared.filter(({ stopped }) => !stopped))
      for (const node of router.membersOf(replica.group))
        if (node !== nodeId) drop(replica, node).catch((error: unknown) => this.#failures.report(error))
  }

  async #store(): Promise<void> {
    const { engine } = this.#context
    if (engine.disk.fault !== null) return
    this.#isStoring = true
    await engine.copyGuard.peers.store()
    this.#isStoring = false
  }

  /** Destroys the held replicas that their groups can do without. The leaders then ask for new ones. */
  async #release(): Promise<void> {
    const { engine, refreshMap } = this.#context
    this.#isReleasing = true
    try {
      // Without the meta group, no leader could add a new replica.
      await refreshMap()
      const release = async (replica: HeldReplica) => {
        if ((await this.isDispensable(replica)) && !this.#loop.signal.aborted)
          await engine.incarnations.destroy(replica.group, replica.incarnation)
      }
      await Promise.all(engine.copyGuard.held.map(release))
    } catch (error) {
      this.#failures.report(error)
    } finally {
      this.#isReleasing = false
    }
  }

  /** Implements invariant 2. The map must be the latest. */
  async isDispensable({ group, incarnation }: HeldReplica): Promise<boolean> {
    const { router, nodeId } = this.#context
    if (!router.map.groups.some(({ id }) => id === group)) return true
    // The leader of a group that is moving may be on any node.
    const outcomes = await askNodes(this.#context, this.#peers, membershipQuery(group, memberId(nodeId, incarnation)))
    const leader = outcomes.find(({ response }) => response !== undefined && response !== MembershipResponse.unknown)
    if (leader === undefined) return false
    const health = await requestHealth(this.#context, leader.node, { group, minIndex: 0, wantsPromise: false })
    return health !== null && health >= StateHealth.sound
  }

  close(): void {
    this.#loop.close()
    // The directory waits for this write before it closes.
    inBackground(this.#store())
  }
}
