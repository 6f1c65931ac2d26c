/**
 * RepairService acts on the verdicts of replica checks. A group's leader decides whether the odd replica may be rebuilt
 * now, and orders it to discard its state. The engine then rebuilds it from the replicas that agreed.
 *
 * Invariants:
 * 1. A verdict names a load id, so it never affects a replica that was rebuilt or replaced after the comparison.
 * 2. An order is sent only while the replicas that agreed are healthy, can write, and are a majority of the voters.
 * 3. No order is sent while another replica of the group is known to be corrupt or catching up. Within a term, the
 *    leader remembers its last order. Across terms, every responding voter must have reached the leader's term, and a
 *    replica ignores the orders of other terms.
 */
import { Reader } from '../../base/codec.js'
import { incarnationOf, type NodeId, nodeOf } from '../../base/node-id.js'
import { writableNodes } from '../../engine/disk-watch.js'
import type { Replica } from '../../engine/replica.js'
import { notifyNode } from '../../transport/rpc/node-context.js'
import type { MemberContext } from '../member-context.js'
import { checkRequestTimeoutMs, isSameMembers, requestViews, type Views } from './group-views.js'
import {
  blocked,
  busy,
  CheckMethod,
  type DiscardOrder,
  decodeOrder,
  encodeObstacle,
  encodeOrder,
  encodeView,
  type Obstacle,
  type ReplicaView,
  readVerdict,
  type Verdict,
} from './messages.js'
import { isMajority } from './verdict.js'

const leaderChanged = blocked('the leader of the group is changing')

type RepairServiceOptions = Pick<MemberContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'engine'>

export class RepairService {
  readonly #context: RepairServiceOptions
  /** The last order that each local replica has sent as a leader. */
  readonly #orders = new WeakMap<Replica, DiscardOrder>()
  readonly #loadIds = new WeakMap<Replica, string>()

  constructor(context: RepairServiceOptions) {
    this.#context = context
    const { messenger } = context
    messenger.handle(CheckMethod.view, (_from, request) => {
      const replica = this.#running(new Reader(request).varint())
      return encodeView(replica === undefined ? null : this.#viewOf(replica))
    })
    messenger.handle(CheckMethod.repair, async (_from, request) =>
      encodeObstacle(await this.#repair(readVerdict(new Reader(request)))),
    )
    messenger.handle(CheckMethod.discard, async (_from, request) => {
      await this.#discard(decodeOrder(request))
      return new Uint8Array(0)
    })
  }

  #running(group: number): Replica | undefined {
    const replica = this.#context.engine.host.replica(group)
    return replica?.stopped === false ? replica : undefined
  }

  #viewOf(replica: Replica): ReplicaView {
    const { member, core, isLeader, corruption } = replica
    const { voters, learners, votersOutgoing } = core.configuration
    const { term, commitIndex } = core
    const isChanging = votersOutgoing.length > 0 || core.configurationAt(commitIndex)?.votersOutgoing.length !== 0
    const loadId = this.#loadIds.get(replica) ?? Buffer.from(this.#context.runtime.randomBytes(8)).toString('hex')
    this.#loadIds.set(replica, loadId)
    const raft = { term, isLeader, knowsLeader: core.leader !== null, commitIndex, voters, isChanging, learners }
    // Replacing the database rebuilds every replica, even one that has no record in the corrupt file.
    const isCorrupt = corruption !== null || this.#context.engine.repairs.isReplacingDatabase
    return { member, loadId, isCorrupt, ...raft }
  }

  /** Takes the next step towards the rebuild. The response says why the odd replica may still have its state. */
  async #repair(verdict: Verdict): Promise<Obstacle> {
    const { group, odd, agreeing } = verdict
    const replica = this.#running(group)
    if (!replica?.isLeader) return leaderChanged
    const { term, voters, learners } = this.#viewOf(replica)
    const earlier = this.#orders.get(replica)
    const writable = await writableNodes(this.#context, agreeing.map(nodeOf))
    const views = await requestViews(this.#context, group, [...voters, ...learners].map(nodeOf), undefined)
    const own = this.#viewOf(replica)
    if (replica.stopped || !own.isLeader || own.term !== term || !isSameMembers(own.voters, voters))
      return leaderChanged
    // The views may predate an order that was sent meanwhile.
    if (this.#orders.get(replica) !== earlier) return blocked('another check is rebuilding a replica')
    const obstacle = obstacleOf(own, views)
    if (obstacle !== null) return obstacle
    if (!voters.includes(odd) || views.get(nodeOf(odd))?.loadId !== verdict.loadId)
      return blocked('the replica has changed since the comparison')
    const works = (node: NodeId) => views.has(node) && writable.has(node)
    const healthy = voters.filter((voter) => voter !== odd && agreeing.includes(voter) && works(nodeOf(voter)))
    if (!isMajority(healthy.length, voters.length))
      return blocked('the replicas that agreed are no longer a responding majority of the voters')
    // An earlier order may still be in flight, or its replica may be rebuilding without responding. The order may also
    // have been lost, so it is sent again.
    const isPending =
      earlier?.term === term &&
      isSameMembers(earlier.voters, voters) &&
      !healthy.includes(earlier.odd) &&
      (views.get(nodeOf(earlier.odd))?.loadId ?? earlier.loadId) === earlier.loadId
    const order = { ...(isPending ? earlier : verdict), agreeing: healthy, term, voters }
    this.#orders.set(replica, order)
    await notifyNode(this.#context, nodeOf(order.odd), CheckMethod.discard, encodeOrder(order), checkRequestTimeoutMs)
    return blocked(`the rebuild on node ${nodeOf(order.odd)} has not been confirmed`)
  }

  async #discard({ group, index, odd, loadId, agreeing, term, voters }: DiscardOrder): Promise<void> {
    const replica = this.#running(group)
    if (replica === undefined) return
    const own = this.#viewOf(replica)
    if (own.loadId !== loadId || own.isCorrupt) return
    if (own.term !== term || own.isChanging || !isSameMembers(own.voters, voters)) return
    const sources = agreeing.map(nodeOf)
    const reason = `At log index ${index}, its data differs from that of the majority (${sources.join(', ')})`
    await this.#context.engine.repairs.declareDivergent(group, incarnationOf(odd), reason, sources)
  }
}

/** Returns why no replica of the leader's group may be discarded now, or null. */
function obstacleOf(leader: ReplicaView, views: Views): Obstacle | null {
  const [learner] = leader.learners.map(nodeOf)
  if (learner !== undefined)
    return (views.has(learner) ? busy : blocked)(`the new replica on ${learner} has not caught up`)
  if (leader.isChanging) return blocked('the members of the group are changing')
  for (const voter of leader.voters) {
    const view = views.get(nodeOf(voter))
    if (view === undefined) continue
    if (view?.member !== voter || view.isCorrupt) return busy(`the replica on ${nodeOf(voter)} is being rebuilt`)
    if (view.term !== leader.term) return blocked(`node ${nodeOf(voter)} is not in contact with the leader`)
  }
  return null
}
