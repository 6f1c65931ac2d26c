/**
 * The healing phase at the end of a run. Faults stop, all nodes restart, and the cluster must recover fully.
 *
 * - R18: Every node opens, every group serves a write, and all replicas converge, within limits of simulated time.
 * - R14, S3, D1: Every key matches the log, whether it is read through the KV interface, scanned, or read from each
 *   replica's own state.
 * - C4: A replica check repairs all damage, and the last one finds equal digests.
 * - H3, H4: A member is safe to stop if every group has at least three replicas, and all members are ready.
 * - K1: The history is linearizable.
 * - K3, K4: The outcomes that clients received agree with the applied log (`requests.ts`).
 * - I1 to I3: Built indexes are guarded and agree with their values, also in a store that is restored from a backup.
 * - A4, A5: Totals can be read, and equal a count from scratch, also in that restored store.
 * - Q8: The queue becomes empty, and its workers close.
 * - X6: Every transaction call ends, a new one commits, and no prepared part or commit record remains.
 *
 * Finally all nodes lose power at once, and all committed data must survive.
 */

import { fromLatin1, toLatin1 } from '../../src/base/bytes.js'
import { OutcomeUnknownError } from '../../src/base/errors.js'
import { nodeOf } from '../../src/base/node-id.js'
import { missingGroups } from '../../src/cluster/balance/rebalance-plan.js'
import type { CheckOutcome } from '../../src/cluster/check/report.js'
import { isRelinquished } from '../../src/engine/machine/moves.js'
import { OwnershipPhase } from '../../src/engine/machine/records/shard-ownership.js'
import type { Replica } from '../../src/engine/replica.js'
import type { Node } from '../../src/node/node.js'
import { metaGroup } from '../../src/protocol/entries/command.js'
import { shardOf } from '../../src/protocol/keys/sharding.js'
import { pinGraceMs } from '../../src/protocol/messages/pin-protocol.js'
import type { ClusterMap } from '../../src/shard/map/cluster-map.js'
import type { History, Operation } from '../../src/testing/history.js'
import { checkHistory } from '../../src/testing/history-checker.js'
import type { ViolationCode } from '../violation.js'
import type { NodeInvariants } from './checks/checker.js'
import { checkKeyHistory } from './checks/known-order.js'
import { describeMisplacement } from './checks/placement.js'
import { queuePrefix } from './checks/queue-keys.js'
import type { UnfinishedState } from './checks/reference-steps.js'
import type { RequestLedger } from './checks/requests.js'
import type { StateDamage } from './checks/state-damage.js'
import type { NodeBackups } from './clients/backups.js'
import type { NodeIndexes } from './clients/indexes.js'
import type { NodeLockers } from './clients/lockers.js'
import type { NodeQueues } from './clients/queues.js'
import type { NodeTotals } from './clients/totals.js'
import type { NodeTransactions } from './clients/transactions.js'
import { type NodeWatchers, unboundedHistoryBytes } from './clients/watchers.js'
import type { NodeWorkload } from './clients/workload.js'
import { describeCluster } from './describe-cluster.js'
import { isKeyOfViews } from './index-plan.js'
import { keyName, keyNumbers } from './keys.js'
import { healthyNetwork, type SimulatedNetwork } from './network.js'
import type { NodePlan } from './plan.js'
import { examineRestored } from './restored-store.js'
import { describeError, type SimulatedNode } from './simulated-node.js'
import { listPrefix } from './transaction-plan.js'
import type { World } from './world.js'

export interface HealingEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly network: SimulatedNetwork
  readonly nodes: readonly SimulatedNode[]
  readonly members: readonly SimulatedNode[]
  readonly checker: NodeInvariants
  readonly damage: StateDamage
  readonly workload: NodeWorkload
  readonly transactions: NodeTransactions
  readonly requests: RequestLedger
  readonly watchers: NodeWatchers
  readonly backups: NodeBackups
  readonly lockers: NodeLockers
  readonly queues: NodeQueues | undefined
  readonly indexes: NodeIndexes | undefined
  readonly totals: NodeTotals | undefined
  readonly history: History
  /** Returns the latest committed cluster map. */
  map(): ClusterMap
  /** Returns the replicas of a node's current incarnation. */
  replicas(node: SimulatedNode): readonly Replica[]
  trace(node: string, event: string, detail?: string): void
}

/** The number of election timeouts within which each step must complete. */
const healElectionTimeouts = 80

/**
 * Extra time for steps that do not scale with the election timeout: a snapshot transfer whose source is gone is
 * abandoned after ten seconds, and membership is reconciled once per second.
 */
const fixedAllowanceUs = 60_000_000

/**
 * A lease expires by a clock that may be slow, and with some delay. After that, each waiter holds the lock for its
 * planned time.
 */
const leaseSlack = 1.25
const lockAllowanceMs = 10_000

export class NodeHealing {
  readonly #environment: HealingEnvironment

  constructor(environment: HealingEnvironment) {
    this.#environment = environment
  }

  async run(): Promise<void> {
    const { trace, nodes, checker, workload, backups, lockers, totals } = this.#environment
    trace('-', 'heal')
    this.#clearFaults()
    // Nodes that were paused may only now discover that their disk has failed.
    await this.#environment.world.runFor(this.#environment.plan.tuning.electionTimeoutMs * 2000)
    await this.#open()
    await this.#checkServes('1')
    await this.#acquireLocks()
    if (!(await this.#eventually(() => lockers.pending === 0)))
      this.#fail('L5', `${lockers.pending} clients are still waiting for locks that have no holder`)
    if (!(await this.#eventually(() => workload.pending + backups.pending === 0)))
      this.#fail(
        'R18',
        `${workload.pending} operations and ${backups.pending} backups are still pending long after their deadlines`,
      )
    await this.#drainQueue()
    await this.#awaitIndexCalls()
    await this.#awaitTotalsCalls()
    const { transactions = [], indexCalls = [] } = this.#environment.plan
    if (transactions.length + indexCalls.length > 0 || totals !== undefined) await this.#finishTransactions()
    if ((this.#environment.plan.backups?.length ?? 0) > 0) await this.#backUp()
    await this.#awaitPins()
    await this.#settleMoves()
    await this.#awaitExpiry()
    await this.#examineViews()
    await this.#converge()
    if (this.#environment.damage.wasDamaged()) await this.#compare(['equal', 'repaired'])
    await this.#readAll('after healing')
    await this.#converge()
    this.#checkStates('after healing')
    this.#checkHistory()
    await this.#awaitWatchers('after healing')
    await this.#checkHealth()
    trace('-', 'power-loss-all')
    for (const node of nodes) node.crash(true)
    await this.#open()
    await this.#checkServes('2')
    await this.#converge()
    await this.#readAll('after all power failed')
    // The cluster may have made writes of its own in the meantime.
    await this.#converge()
    this.#checkStates('after all power failed')
    await this.#awaitWatchers('after all power failed')
    await this.#compare(['equal'])
    await this.#checkHealth()
    await this.#examineRestoredViews()
    checker.reach('healed')
  }

  get #timeLimitUs(): number {
    const { plan, checker } = this.#environment
    let entries = 0
    for (const [, { committed }] of checker.groups) entries = Math.max(entries, committed.lastIndex)
    // At worst, log entries are replicated one per round trip, each with the latency of the disk and the network.
    const perEntryUs = 4 * (plan.disk.syncMeanUs + plan.disk.readMeanUs + 1000)
    return (
      plan.tuning.electionTimeoutMs * 1000 * healElectionTimeouts +
      fixedAllowanceUs +
      entries * perEntryUs * plan.groups
    )
  }

  #clearFaults(): void {
    const { network, nodes, plan } = this.#environment
    network.model = healthyNetwork(plan.network)
    network.heal()
    for (const node of nodes) {
      node.onEnded = () => {}
      node.operationsLeft = Number.POSITIVE_INFINITY
      node.disk.clearFaults()
      node.process?.slow(0)
      node.process?.resume()
    }
  }

  async #open(): Promise<void> {
    const { world, nodes } = this.#environment
    if (!(await this.#eventually(() => nodes.every(({ state, isAbsent }) => isAbsent || state === 'up')))) {
      this.#fail(
        'R18',
        `Some nodes are still not up long after the last fault: ${nodes.filter(({ up, isAbsent }) => !up && !isAbsent).map(({ name, state }) => `${name} ${state}`)}`,
      )
    }
    world.current = null
  }

  /** Restarts nodes that are down or have failed. A node may discover an earlier disk fault only at its next write. */
  #restart(): void {
    for (const node of this.#environment.nodes) {
      if (node.isAbsent) continue
      if (node.state === 'up' && (node.hasFailed || (this.#environment.plan.editsList && node.isStuckInBootstrap)))
        node.crash(false)
      if (node.state === 'down') node.start()
    }
  }

  /**
   * Polls the condition until it holds or the time limit passes. Checking all nodes after every event would be too
   * slow.
   */
  async #eventually(condition: () => boolean): Promise<boolean> {
    const { world, plan } = this.#environment
    const endUs = world.nowUs + this.#timeLimitUs
    for (;;) {
      this.#restart()
      if (condition()) return true
      if (world.nowUs >= endUs) return false
      await world.runFor(plan.tuning.electionTimeoutMs * 200)
    }
  }

  #fail(invariant: ViolationCode, message: string): never {
    return this.#environment.checker.violation(invariant, `${message}\n${describeCluster(this.#environment)}`)
  }

  /** Runs a function in a node's process, as the node's application would. */
  async #runOnNode<T>(
    node: SimulatedNode,
    description: string,
    task: (node: Node) => Promise<T>,
    invariant: ViolationCode = 'R18',
  ): Promise<T> {
    const { world } = this.#environment
    if (node.state !== 'up') await this.#open()
    const result = new Promise<T>((resolve, reject) => {
      node.process!.complete(0, () => {
        task(node.node!).then(resolve, reject)
      })
    })
    let settled = false
    const mark = (): void => {
      settled = true
    }
    result.then(mark, mark)
    if (!(await world.runUntil(() => settled, this.#timeLimitUs)))
      this.#fail(invariant, `No response to ${description} long after the last fault`)
    try {
      return await result
    } catch (error) {
      return this.#fail(invariant, `Error in ${description} long after the last fault: ${describeError(error)}`)
    }
  }

  /** Checks that every lock can be acquired (L5). */
  async #acquireLocks(): Promise<void> {
    const { lockers, plan } = this.#environment
    const nodes = this.#servingNodes()
    const ttlMs = Math.max(0, ...(plan.locks ?? []).map((lock) => lock.ttlMs))
    const heldMs = (plan.locks ?? []).reduce((sum, { holdMs }) => sum + holdMs, 0)
    const timeoutMs = ttlMs * leaseSlack + heldMs + lockAllowanceMs
    const node = nodes[plan.seed % nodes.length]!
    await this.#runOnNode(
      node,
      'an attempt to acquire every lock',
      (target) => lockers.acquireEach(target, timeoutMs),
      'L5',
    )
  }

  async #drainQueue(): Promise<void> {
    const { queues, plan } = this.#environment
    if (queues === undefined) return
    const nodes = this.#servingNodes()
    queues.drainOn(nodes[plan.seed % nodes.length]!)
    if (!(await this.#eventually(() => queues.calls === 0 && queues.remaining.length === 0)))
      this.#fail(
        'Q8',
        `${queues.calls} calls and these jobs and schedules remain long after the last fault: ${queues.remaining}`,
      )
    queues.close()
    if (!(await this.#eventually(() => queues.workers === 0)))
      this.#fail('Q8', `${queues.workers} queue workers do not close`)
  }

  async #awaitIndexCalls(): Promise<void> {
    const { indexes } = this.#environment
    if (indexes !== undefined && !(await this.#eventually(() => indexes.pending === 0)))
      this.#fail('R18', `${indexes.pending} calls on views are still pending long after their deadlines`)
  }

  async #awaitTotalsCalls(): Promise<void> {
    const { totals } = this.#environment
    if (totals === undefined) return
    // The call's own timeout comes first, because its error gives the reasons.
    totals.finish({ timeoutMs: this.#timeLimitUs / 2000 })
    if (!(await this.#eventually(() => totals.pending === 0)))
      this.#fail('A4', `${totals.pending} writers and readers of totals are still pending long after their deadlines`)
  }

  async #examineViews(): Promise<void> {
    const { indexes, totals, plan } = this.#environment
    if (indexes === undefined && totals === undefined) return
    const nodes = this.#servingNodes()
    const wait = { timeoutMs: this.#timeLimitUs / 1000 }
    const node = nodes[plan.seed % nodes.length]!
    if (indexes) await this.#runOnNode(node, 'a repair of the indexes', ({ kv }) => indexes.examine(kv, wait, 'healed'))
    if (totals) await this.#runOnNode(node, 'a read of totals', (own) => totals.examine(own, wait, 'healed'), 'A4')
    await this.#awaitResolution()
    await this.#awaitExpiry()
  }

  async #examineRestoredViews(): Promise<void> {
    const { indexes, totals, backups, network } = this.#environment
    if (backups.sample === undefined || (indexes === undefined && totals === undefined)) return
    await examineRestored(network, backups.sample, async (node) => {
      await indexes?.examine(node.kv, {}, 'restored')
      await totals?.examine(node, {}, 'restored')
    })
  }

  async #finishTransactions(): Promise<void> {
    const { transactions, plan } = this.#environment
    if (!(await this.#eventually(() => transactions.pending === 0)))
      this.#fail('X6', `${transactions.pending} transactions are still pending long after their deadlines`)
    const nodes = this.#servingNodes()
    const node = nodes[plan.seed % nodes.length]!
    await this.#runOnNode(node, 'a transaction', ({ kv }) => transactions.runLast(kv, this.#timeLimitUs / 1000), 'X6')
    await this.#awaitResolution()
  }

  async #awaitResolution(): Promise<void> {
    const { checker, plan } = this.#environment
    // A shard that is between two groups shows its records only once it has arrived.
    await this.#settleMoves()
    const isUnfinished = ({ parts, commits }: UnfinishedState) => parts.length + commits.length > 0
    const unfinished = () =>
      Array.from({ length: plan.shards }, (_, shard) => shard).filter((shard) =>
        [...checker.groups].some(
          ([, { reference }]) => reference.serves(shard) && isUnfinished(reference.steps.at(shard)),
        ),
      )
    if (!(await this.#eventually(() => unfinished().length === 0)))
      this.#fail('X6', `Shards ${unfinished()} still have prepared parts or commit records long after the last fault`)
  }

  async #backUp(): Promise<void> {
    const { backups, plan } = this.#environment
    const { taken } = backups
    const nodes = this.#servingNodes()
    const node = nodes[plan.seed % nodes.length]!
    // The node may have discovered a disk fault a moment ago, and be restarting.
    if (node.state !== 'up') await this.#open()
    backups.takeLast(node, this.#timeLimitUs / 1000)
    if (!(await this.#eventually(() => backups.taken > taken && backups.pending === 0)))
      this.#fail('R18', 'No backup succeeds long after the last fault')
  }

  /** Runs a replica check, after which no damage may remain (C4). */
  async #compare(expected: readonly CheckOutcome[]): Promise<void> {
    const { plan, damage } = this.#environment
    const nodes = this.#servingNodes()
    const node = nodes[plan.seed % nodes.length]!
    const report = await this.#runOnNode(node, 'a replica check', ({ cluster }) => cluster.check(), 'C4')
    if (!expected.includes(report.outcome))
      this.#fail(
        'C4',
        `A replica check long after the last fault reports ${JSON.stringify(report.groups.filter(({ outcome }) => outcome !== 'equal'))}`,
      )
    if (damage.remaining !== null) this.#fail('C4', `After a replica check, ${damage.remaining}`)
  }

  /** Checks that a rollout could proceed (H3, H4). */
  async #checkHealth(): Promise<void> {
    const { world, checker, map } = this.#environment
    const nodes = this.#servingNodes()
    const members = nodes.filter(({ role }) => role === 'member')
    // The call's own timeout comes first, because its error gives the reasons.
    const timeoutMs = Math.floor(this.#timeLimitUs / 2000)
    for (const member of members)
      await this.#runOnNode(member, `ready() on ${member.name}`, (node) => node.ready({ timeoutMs }), 'H4')
    if (map().groups.some((group) => group.members.length < 3)) return
    const random = world.stream(`stop check ${world.nowUs}`)
    const { name } = random.pick(members)
    const check = ({ cluster }: Node) => cluster.checkStop(name, { wait: true, timeoutMs })
    await this.#runOnNode(random.pick(nodes), `checkStop('${name}')`, check, 'H3')
    checker.reach('stop-safe-after-healing')
  }

  /** Checks that every group accepts a write. */
  async #checkServes(round: string): Promise<void> {
    const { plan, checker, world } = this.#environment
    const nodes = this.#servingNodes()
    const startedUs = world.nowUs
    for (let group = 0; group < plan.groups; group++) {
      // Shards are assigned to groups round-robin.
      const key = this.#keyOf(group)
      const node = nodes[(group + plan.seed) % nodes.length]!
      await this.#runOnNode(node, `a write of ${key}`, (target) => this.#write(target, key, `healed ${round} ${group}`))
    }
    const timeouts = (world.nowUs - startedUs) / 1000 / plan.tuning.electionTimeoutMs
    checker.reach(
      `served-within-${[1, 2, 4, 8, 16, 32].find((limit) => timeouts <= limit) ?? 'more'}-election-timeouts`,
    )
  }

  /**
   * Writes a key. In a slow group, a write may take longer than the plan's short session TTL, and a retry may
   * follow a shard that has moved. Only then may the outcome be unknown (docs/store/consistency.md), and a second write must
   * succeed.
   */
  async #write({ kv }: Node, key: string, value: string): Promise<void> {
    const { plan, world, map } = this.#environment
    const put = () => kv.put(key, value, { timeoutMs: this.#timeLimitUs / 1000 })
    const sessionEndUs = world.nowUs + plan.tuning.sessionTtlMs * 1000
    try {
      await put()
    } catch (error) {
      const hasMoved = map().moved?.some(({ shard }) => shard === shardOf(fromLatin1(key), plan.shards))
      const mayBeUnknown = world.nowUs >= sessionEndUs || hasMoved
      if (!(error instanceof OutcomeUnknownError && mayBeUnknown)) throw error
      await put()
    }
  }

  /**
   * Returns a key in a shard of the group at this position. The key sorts before all workload keys, so that the
   * workload's scans never see a write that is missing from the history.
   */
  #keyOf(group: number): string {
    const { plan } = this.#environment
    for (let number = 0; ; number++) {
      const key = `a-fresh-${number}`
      if (shardOf(fromLatin1(key), plan.shards) % plan.groups === group) return key
    }
  }

  /** Waits until every watcher has received all events (W5). */
  async #awaitWatchers(when: string): Promise<void> {
    const { watchers } = this.#environment
    const nodes = this.#servingNodes()
    if (!(await this.#eventually(() => watchers.behind(nodes) === null)))
      this.#fail('W5', `A watcher is behind ${when}: ${watchers.behind(nodes)}`)
  }

  /** Waits until every shard is in its target group and has left no data in any other group (S5, S8, S10). */
  async #settleMoves(): Promise<void> {
    const misplaced = () => describeMisplacement(this.#environment)
    if (await this.#eventually(() => (this.#unsettled() ?? misplaced()) === null)) return
    if (this.#unsettled() !== null) this.#fail('S5', this.#unsettled()!)
    this.#fail('S8', misplaced()!)
  }

  #unsettled(): string | null {
    const { members, checker, plan, map, replicas } = this.#environment
    for (const group of map().groups)
      if (group.beginsOn !== undefined || group.isClosing)
        return `A group is still being added or removed: ${JSON.stringify(group)}`
    if (missingGroups(map()) > 0) return `${missingGroups(map())} groups are missing`
    for (const { shard, group, target } of map().moved ?? []) {
      if (target !== 0)
        return `Shard ${shard} is still moving from group ${group} to group ${target} long after the last fault`
      if (!checker.group(group).reference.serves(shard))
        return `The cluster map assigns shard ${shard} to group ${group}, which does not serve it`
    }
    for (let shard = 0; shard < plan.shards; shard++)
      if (![...checker.groups].some(([, { reference }]) => reference.serves(shard)))
        return `No group serves shard ${shard}`
    for (const replica of members.flatMap((member) => replicas(member))) {
      for (const [shard, ownership] of replica.machine.ownerships) {
        const isDone = ownership.phase === OwnershipPhase.serving || (isRelinquished(ownership) && ownership.isClean)
        if (!isDone)
          return `${replica.member} has not finished moving shard ${shard} in group ${replica.group}: ${JSON.stringify(ownership)}`
        if (ownership.phase === OwnershipPhase.serving) continue
        for (const key of checker.writes.keys())
          if (shardOf(fromLatin1(key), plan.shards) === shard && replica.machine.read(fromLatin1(key)))
            return `${replica.member} still has ${key} in group ${replica.group}`
      }
    }
    return null
  }

  /**
   * Waits until all keys and leases with a TTL have expired, which must happen soon after their TTL has passed (L4).
   */
  async #awaitExpiry(): Promise<void> {
    const { checker } = this.#environment
    const isDone = () => [...checker.groups].every(([, { reference }]) => reference.hasNoExpiries)
    if (!(await this.#eventually(isDone)))
      this.#fail('L4', 'Expired keys or leases still exist long after the last fault')
  }

  async #converge(): Promise<void> {
    if (!(await this.#eventually(() => this.#converged())))
      this.#fail('R18', 'The replicas did not converge long after the last fault')
  }

  /** Returns the nodes that can serve requests: those in the cluster map, and client nodes. */
  #servingNodes(): readonly SimulatedNode[] {
    const { nodes } = this.#environment.map()
    return this.#environment.nodes.filter(
      ({ name, role, isAbsent }) => !isAbsent && (role === 'client' || nodes.some(({ id }) => id === name)),
    )
  }

  #converged(): boolean {
    const { checker, members } = this.#environment
    const map = this.#environment.map()
    for (const [group, { committed, configuration }] of checker.groups) {
      const wanted = map.groups.find(({ id }) => id === group)?.members
      // The group has been removed.
      if (wanted === undefined) continue
      if (configuration === null || configuration.votersOutgoing.length > 0 || configuration.learners.length > 0)
        return false
      if (configuration.voters.map(nodeOf).sort().join() !== [...wanted].sort().join()) return false
      for (const voter of configuration.voters) {
        const node = members.find(({ name }) => name === nodeOf(voter))
        const replica = node && this.#environment.replicas(node).find((each) => each.group === group)
        if (replica === undefined || replica.member !== voter) return false
        const { lastIndex } = replica.core
        if (lastIndex !== committed.lastIndex || replica.appliedIndex !== lastIndex) return false
        const { shape } = checker.stored(nodeOf(voter), group)
        if (shape.lastIndex !== lastIndex || shape.hashAt(lastIndex) !== committed.hashAt(lastIndex)) return false
      }
    }
    return true
  }

  /** Reads and scans every key. `when` also names a random stream, so rewording it changes what a seed does. */
  async #readAll(when: string): Promise<void> {
    const { plan, checker, world } = this.#environment
    const nodes = this.#servingNodes()
    const expected = this.#expected()
    const keys = [...new Set([...keyNumbers(plan.keys).map(keyName), ...expected.keys()])]
    const node = nodes[world.stream(`reader ${when}`).integer(0, nodes.length - 1)]!
    const found = await this.#runOnNode(node, 'a read of every key', ({ kv }) =>
      kv.getMany(keys.map(fromLatin1), { timeoutMs: this.#timeLimitUs / 1000 }),
    )
    for (const [position, key] of keys.entries()) {
      const entry = found[position]
      const wanted = expected.get(key)
      const value = entry === undefined ? undefined : toLatin1(entry.value)
      if (value !== wanted?.value || entry?.version !== wanted?.version || entry?.revision !== wanted?.revision) {
        this.#fail(
          'S3',
          `A read of ${key} ${when} returns version ${entry?.version} = ${value?.slice(0, 40)}, but the log has version ${wanted?.version} = ${wanted?.value.slice(0, 40)}`,
        )
      }
    }
    const scanned = await this.#runOnNode(node, 'a scan of all keys', async ({ kv }) => {
      const entries: [string, number][] = []
      for await (const { key, version } of kv.scan({ timeoutMs: this.#timeLimitUs / 1000 }))
        entries.push([toLatin1(key), version])
      return entries
    })
    const wanted = [...expected]
      .map(([key, { version }]): [string, number] => [key, version])
      .sort(([one], [other]) => (one < other ? -1 : 1))
    if (JSON.stringify(scanned) !== JSON.stringify(wanted))
      this.#fail('K6', `A scan ${when} returns ${JSON.stringify(scanned)}, but the log has ${JSON.stringify(wanted)}`)
    checker.reach('read-all')
  }

  #expected(): Map<string, { version: number; revision: number; value: string }> {
    const expected = new Map<string, { version: number; revision: number; value: string }>()
    for (const [group, { reference }] of this.#environment.checker.groups) {
      if (group !== metaGroup) for (const [key, value] of reference.values) expected.set(key, value)
    }
    return expected
  }

  /** Checks each replica's own state key by key, and the watch history that it would serve as leader. */
  #checkStates(when: string): void {
    const { members, checker, plan } = this.#environment
    /** For each group and shard, the oldest revision in the history of the first replica that was checked. */
    const oldest = new Map<string, number>()
    for (const member of members) {
      for (const replica of this.#environment.replicas(member)) {
        const { reference, configuration } = checker.group(replica.group)
        if (!configuration?.voters.includes(replica.member)) continue
        const { history } = replica.machine
        for (
          let shard = 0;
          history.isLoaded && plan.tuning.historyBytes >= unboundedHistoryBytes && shard < plan.shards;
          shard++
        ) {
          if (!reference.serves(shard)) continue
          const name = `shard ${shard} in group ${replica.group}`
          const first = history.oldest(shard)
          const other = oldest.get(name) ?? first
          if (other !== first)
            this.#fail(
              'W4',
              `The history of ${name} on ${member.name} starts at revision ${first} ${when}, but on another replica at ${other}`,
            )
          oldest.set(name, first)
        }
        for (let shard = 0; shard < plan.shards && replica.group !== metaGroup; shard++) {
          const entries = [...reference.values].filter(([, each]) => each.shard === shard)
          const bytes = entries.reduce((sum, [key, { value }]) => sum + key.length + value.length, 0)
          const size = replica.machine.loadOf(shard)
          if (size.keys !== entries.length || size.bytes !== bytes)
            this.#fail(
              'R14',
              `${member.name} counts ${size.keys} keys of ${size.bytes} bytes in shard ${shard} ${when}, but the log has ${entries.length} of ${bytes}`,
            )
          if (!reference.serves(shard)) continue
          const [guards, wanted] = [replica.machine.guards, reference.guards].map((each) =>
            each
              .covering(shard)
              .map(({ prefix, revision }) => `${prefix} at ${revision}`)
              .sort()
              .join(),
          )
          if (guards !== wanted)
            this.#fail('I3', `${member.name} guards [${guards}] in shard ${shard} ${when}, but the log has [${wanted}]`)
          const { generation = 0, parts, commits } = replica.machine.locks.recordOf(shard) ?? {}
          const unfinished = (parts?.size ?? 0) + (commits?.size ?? 0)
          if (unfinished > 0 || generation !== reference.steps.at(shard).generation)
            this.#fail(
              'X6',
              `${member.name} has ${unfinished} unfinished transactions and generation ${generation} in shard ${shard} ${when}, but the log has generation ${reference.steps.at(shard).generation}`,
            )
        }
        for (const [key, { version, revision, value }] of reference.values) {
          const record = replica.machine.read(fromLatin1(key))
          if (record?.version !== version || record.revision !== revision || toLatin1(record.value) !== value) {
            this.#fail(
              'R14',
              `${member.name} holds version ${record?.version} of ${key} in group ${replica.group} ${when}, but the log has version ${version}`,
            )
          }
        }
      }
    }
  }

  /** The pins of a dead reader delay the end of a move. Without moves, the run is spared that long wait. */
  async #awaitPins(): Promise<void> {
    const { world, members, replicas, map, plan } = this.#environment
    const isFreed = () => members.flatMap(replicas).every(({ machine }) => machine.pins.open.length === 0)
    const mayMove = map().moved !== undefined || plan.spareNodes > 0 || (plan.groupChanges?.length ?? 0) > 0
    for (let waitedMs = 0; mayMove && !isFreed(); waitedMs += 500) {
      if (waitedMs > 3 * pinGraceMs) this.#fail('R18', 'A pin is still open long after its readers have gone')
      await world.runFor(500_000)
    }
  }

  #checkHistory(): void {
    const { checker, requests, history, backups, lockers, queues, transactions } = this.#environment
    requests.check()
    transactions.ledger.checkLists()
    lockers.check()
    queues?.check()
    backups.check(requests.requested, requests.observed)
    const { writes } = checker
    const expiredKeys = new Set<string>()
    for (const [, { reference }] of checker.groups) {
      for (const key of reference.expiredKeys) expiredKeys.add(key)
    }
    const records = [...history.operations.map(withLatin1Key), ...checker.commitOrder.historyRecords()]
    for (const [key, operations] of byKey(records)) {
      const problem = checkKeyHistory(operations, writes.get(key) ?? [])
      if (problem !== null) this.#fail('K1', `Key "${key}": ${problem}`)
    }
    // Cross-check with the search-based checker. It does not see the log, so keys that expired are excluded. If the
    // search finishes within its budget, both checkers must agree. The history lacks the plain calls on lists, and the
    // writes of the queue and the views, whose keys the workload's scans see.
    const searched = records.filter(
      ({ key }) =>
        !expiredKeys.has(key) && !key.startsWith(listPrefix) && !key.startsWith(queuePrefix) && !isKeyOfViews(key),
    )
    const result = checkHistory(searched, { maxConfigurations: 3000 })
    if (result.ok) checker.reach('history-searched')
    else if (result.reason !== 'out-of-budget') this.#fail('K1', `Key "${result.key}": ${result.message}`)
  }
}

/** A history has the keys that are not text in hexadecimal. */
function withLatin1Key(operation: Operation): Operation {
  const { key } = operation
  return key.startsWith('0x') ? { ...operation, key: toLatin1(Buffer.from(key.slice(2), 'hex')) } : operation
}

function byKey(operations: readonly Operation[]): Map<string, Operation[]> {
  const keys = new Map<string, Operation[]>()
  for (const operation of operations) {
    const list = keys.get(operation.key)
    if (list === undefined) keys.set(operation.key, [operation])
    else list.push(operation)
  }
  return keys
}
