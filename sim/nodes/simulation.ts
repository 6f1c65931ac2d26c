/**
 * One run of the node simulator: complete nodes in a simulated environment, first with faults and then without.
 *
 * Invariants:
 * 1. The plan determines everything: the same plan produces the same trace.
 * 2. The run ends at the first violation.
 * 3. A process has only one run at a time, because the seams patch shared production classes.
 */

import { backgroundWarningCode } from '../../src/base/background.js'
import { fromLatin1 } from '../../src/base/bytes.js'
import { mapKey } from '../../src/cluster/map-keeper.js'
import type { Replica } from '../../src/engine/replica.js'
import { metaGroup } from '../../src/protocol/entries/command.js'
import { InvariantError } from '../../src/raft/invariant.js'
import type { ClusterMap } from '../../src/shard/map/cluster-map.js'
import { makeClusterMap } from '../../src/shard/map/initial-map.js'
import { decodeClusterMap } from '../../src/shard/map/map-codec.js'
import { History } from '../../src/testing/history.js'
import { InvariantViolation, type Violation, type ViolationCode, violationCodeOf } from '../violation.js'
import { BugSeams } from './bug-seams.js'
import { NodeInvariants } from './checks/checker.js'
import { observe } from './checks/observers.js'
import { RecoveryCheck } from './checks/recovery.js'
import { RequestLedger } from './checks/requests.js'
import { StateDamage } from './checks/state-damage.js'
import { StoredStates } from './checks/stored-states.js'
import { observeTransactionRequests } from './checks/transaction-requests.js'
import { NodeBackups } from './clients/backups.js'
import { NodeComparisons } from './clients/comparisons.js'
import { NodeIndexes } from './clients/indexes.js'
import { ProcessLeases } from './clients/leases.js'
import { lockPrefix, NodeLockers } from './clients/lockers.js'
import { MirrorReader } from './clients/mirrors.js'
import { NodeMoves } from './clients/moves.js'
import { NodeQueues } from './clients/queues.js'
import { NodeSnapshots } from './clients/snapshots.js'
import { NodeTotals } from './clients/totals.js'
import { NodeTransactions } from './clients/transactions.js'
import { NodeWatchers } from './clients/watchers.js'
import { NodeWorkload } from './clients/workload.js'
import { NodeFaults } from './faults.js'
import { NodeHealing } from './healing.js'
import { IdentityTrials } from './identity-trials.js'
import { healthyNetwork, SimulatedNetwork } from './network.js'
import { generateNodePlan, type NodePlan } from './plan.js'
import { RestartTrials } from './restart-trials.js'
import { RevertTrials } from './revert-trials.js'
import { Seams } from './seams.js'
import { describeError, type NodeEnvironment, SimulatedNode } from './simulated-node.js'
import { StopTrials } from './stop-trials.js'
import { World } from './world.js'
import { zoneOptions } from './zone-plan.js'
import { runZoneTrials } from './zone-trials.js'

/** Injects a bug through the seams. */
export type InjectBug = (seams: Seams) => void

export interface NodeSimulationOptions {
  readonly seed: number
  /** Overrides the plan that is generated from the seed. */
  readonly plan?: NodePlan
  readonly inject?: InjectBug
  /** Receives each notable event as one line. */
  readonly onLine?: (line: string) => void
}

export interface NodeSimulationResult {
  readonly seed: number
  readonly plan: NodePlan
  /** The number of events that were run. */
  readonly steps: number
  readonly simulatedUs: number
  readonly frames: number
  readonly elections: number
  readonly committed: number
  readonly operations: Readonly<Record<string, number>>
  /** How often each kind of fault happened. */
  readonly faults: Readonly<Record<string, number>>
  /** How often each state of interest was reached. */
  readonly reached: Readonly<Record<string, number>>
  readonly traceHash: string
  readonly violation: Violation | null
}

/** A run that needs more events than this is considered stuck. */
const maxSteps = 20_000_000
const bootstrapLimitUs = 10_000_000

class NodeSimulation {
  readonly world: World
  readonly network: SimulatedNetwork
  readonly bootstrapMap: ClusterMap
  readonly members: readonly SimulatedNode[]
  readonly nodes: readonly SimulatedNode[]
  readonly checker: NodeInvariants
  readonly damage: StateDamage
  readonly #storedStates: StoredStates
  readonly #reverts: RevertTrials
  readonly history: History
  readonly requests: RequestLedger
  readonly faults: Record<string, number> = {}
  readonly #replicas = new Map<string, { incarnation: number; replicas: Replica[] }>()
  readonly #onLine: ((line: string) => void) | undefined
  readonly plan: NodePlan
  readonly seams = new Seams()
  workload: NodeWorkload | null = null

  constructor(plan: NodePlan, { onLine }: Pick<NodeSimulationOptions, 'onLine'>) {
    this.plan = plan
    this.#onLine = onLine
    this.world = new World(plan.seed)
    this.network = new SimulatedNetwork(this.world, plan.network, this.count)
    const names = Array.from({ length: plan.nodes }, (_, number) => `n${number + 1}`)
    const bootstrap = {
      nodes: names.map((id) => ({ id, address: `sim-${id}` })),
      ...(!plan.hasDefaultGroups && { groups: plan.groups }),
      replicas: plan.replicas,
      shards: plan.shards,
    }
    this.bootstrapMap = makeClusterMap(bootstrap, plan.tuning)
    this.checker = new NodeInvariants(this.bootstrapMap, this.world, 1 + plan.clockDrift)
    this.history = new History({ runtime: { ...unusedRuntime, nowMs: () => this.world.nowUs / 1000 } })
    this.requests = new RequestLedger(this.world, this.checker, this.history, plan.shards)
    const clocks = this.world.stream('clocks')
    const environment: NodeEnvironment = {
      world: this.world,
      network: this.network,
      options: (node) => ({
        tuning: { ...plan.tuning, cacheBytes: 1 << 20 },
        attemptTimeoutMs: plan.attemptTimeoutMs,
        requestTimeoutMs: plan.tuning.electionTimeoutMs * 40,
        locks: { prefix: lockPrefix, label: node.name },
        ...(node.role === 'member' && { checkIntervalMs: plan.checkIntervalMs, ...zoneOptions(plan, node.number) }),
        ...(node.role === 'member' && !node.isSpare
          ? { bootstrap: plan.editsList && node.incarnation > 1 ? { ...bootstrap, name: 'edited' } : bootstrap }
          : { seeds: bootstrap.nodes.map(({ address }) => address) }),
      }),
      count: this.count,
      trace: this.trace,
      violation: (invariant, message) => this.#violation(invariant, message),
      hasCorruptData: ({ name }) => this.checker.hasCorruptLog(name) || this.damage.wasDamaged(name),
      onStored: (node, note) => this.checker.onStored(node.name, note as Parameters<NodeInvariants['onStored']>[1]),
    }
    const make = (name: string, number: number, kind: 'initial' | 'spare' | 'client'): SimulatedNode =>
      new SimulatedNode(environment, number, name, kind, plan.disk, 1 + (clocks.next() * 2 - 1) * plan.clockDrift)
    const initialMembers = names.map((name, number) => make(name, number, 'initial'))
    // Only one node changes its address. Two nodes that both moved cannot find each other until an operator edits the
    // list.
    if (initialMembers[1] !== undefined) initialMembers[1].changesAddress = plan.movesFounder ?? false
    const spares = Array.from({ length: plan.spareNodes }, (_, number) =>
      make(`s${number + 1}`, plan.nodes + number, 'spare'),
    )
    this.members = [...initialMembers, ...spares]
    const clients = Array.from({ length: plan.clientNodes }, (_, number) =>
      make(`c${number + 1}`, this.members.length + number, 'client'),
    )
    this.nodes = [...this.members, ...clients]
    const byName = new Map(this.nodes.map((node) => [node.name, node]))
    const nodeAt = (address: string) => byName.get(/^sim-(\w+)/.exec(address)?.[1] ?? '')
    this.network.onOperation = (address) => nodeAt(address)?.onOperation()
    observe(this.seams, {
      checker: this.checker,
      current: () => (this.world.current?.alive ? this.world.current.name : null),
      nodeAt: (address) => nodeAt(address)?.name,
      noteWrite: (name, note) => {
        byName.get(name)!.disk.logFiles.note = note
      },
      onReplica: (name, replica) => this.#onReplica(byName.get(name)!, replica),
    })
    this.requests.observe(this.seams)
    observeTransactionRequests(this.seams, this.checker, this.world, environment.violation)
    const states = { world: this.world, checker: this.checker, members: this.members, violation: environment.violation }
    this.damage = new StateDamage(states, this.seams)
    this.#storedStates = new StoredStates({ ...states, damage: this.damage }, this.seams)
    this.#reverts = new RevertTrials(this, environment.violation)
    // No fault excuses a failed assertion. Only the remaining code of a killed process may see an impossible state.
    this.seams.observeErrors(InvariantError, (error) => {
      if (this.world.current?.alive !== false) this.#violation('assertion', describeError(error))
    })
  }

  /** Injects a bug. A crash of its code ends the run. */
  inject(bug: InjectBug): void {
    const onCrash = (error: unknown) => this.#violation('exception', `Injected code crashed: ${describeError(error)}`)
    bug(new BugSeams(this.seams, onCrash))
  }

  /** Reports a violation without throwing, for callers that run inside a node's code. */
  #violation(invariant: ViolationCode, message: string): void {
    try {
      this.checker.violation(invariant, message)
    } catch {
      // The checker has already recorded the failure in the world.
    }
  }

  #onReplica(node: SimulatedNode, replica: Replica): void {
    this.damage.onReplica(node, replica)
    this.#storedStates.onReplica(node, replica)
    const known = this.#replicas.get(node.name)
    if (known?.incarnation === node.incarnation) known.replicas.push(replica)
    else this.#replicas.set(node.name, { incarnation: node.incarnation, replicas: [replica] })
  }

  /** Returns the replicas of a node's current incarnation. */
  readonly replicas = (node: SimulatedNode): readonly Replica[] => {
    const known = this.#replicas.get(node.name)
    return known?.incarnation === node.incarnation && node.state !== 'down'
      ? known.replicas.filter(({ stopped }) => !stopped)
      : []
  }

  /** Returns the latest committed cluster map, which is the bootstrap map until a change has been committed. */
  readonly map = (): ClusterMap => {
    const stored = this.checker.group(metaGroup).reference.values.get(mapKey.toString('utf8'))
    return stored === undefined ? this.bootstrapMap : decodeClusterMap(fromLatin1(stored.value))
  }

  readonly count = (fault: string): void => {
    this.faults[fault] = (this.faults[fault] ?? 0) + 1
  }

  readonly trace = (node: string, event: string, detail = ''): void => {
    for (let position = 0; position < event.length; position++) this.world.mix(event.charCodeAt(position))
    this.#onLine?.(
      `${(this.world.nowUs / 1e6).toFixed(6).padStart(12)}  ${node.padEnd(3)} ${event.padEnd(14)} ${detail}`,
    )
  }

  /** Runs without faults until every node is open, and every group has committed an entry. */
  async #awaitBootstrap(): Promise<void> {
    const { world, plan, network, nodes, checker } = this
    network.model = healthyNetwork(plan.network)
    const isReady = () =>
      nodes.every(({ state, isAbsent }) => isAbsent || state === 'up') &&
      [...checker.groups].every(([, { committed }]) => committed.lastIndex > 0)
    if (!(await world.runUntil(isReady, bootstrapLimitUs))) checker.violation('R18', 'The cluster does not bootstrap')
    network.model = plan.network
  }

  async run(): Promise<void> {
    const { world, plan } = this
    for (const node of this.nodes) if (!node.isSpare) node.start()
    if (plan.startsCalm) await this.#awaitBootstrap()
    const faults = new NodeFaults(this, plan.faults)
    const identities = new IdentityTrials(this)
    const clients = {
      world,
      plan,
      checker: this.checker,
      leases: new ProcessLeases((state) => this.checker.reach(state)),
      home: (client: number) => this.nodes[plan.clients[client]! % this.nodes.length]!,
      violation: (invariant: ViolationCode, message: string) => this.#violation(invariant, message),
    }
    const workload = new NodeWorkload(
      { ...clients, history: this.history, shards: plan.shards, trace: this.trace },
      plan.operations,
    )
    this.workload = workload
    const watchers = new NodeWatchers(clients)
    const mirrors = (plan.mirrors ?? []).map((mirror) => new MirrorReader(clients, mirror))
    const faultyClients = { ...clients, inflict: faults.inflict.bind(faults), trace: this.trace }
    const transactions = new NodeTransactions(faultyClients, this.seams)
    const readers = { ...clients, onBackup: transactions.onBackup.bind(transactions) }
    const backups = new NodeBackups(readers, this.seams)
    const snapshots = new NodeSnapshots({ ...readers, backups, ledger: transactions.ledger }, this.seams)
    const lockers = new NodeLockers(clients, this.seams)
    const queues = plan.queue && new NodeQueues(faultyClients, plan.queue, this.seams)
    const indexes = plan.indexCalls && new NodeIndexes(clients, this.seams)
    const totals = plan.maintainers && new NodeTotals(faultyClients, this.seams)
    const moves = new NodeMoves(clients)
    const comparisons = new NodeComparisons(clients)
    const recovery = plan.checksRecovery ? new RecoveryCheck(this, clients.violation) : null
    const restartEnded = (): void => {
      for (const node of this.nodes) if (node.state === 'down' && node.needsRestart) node.start()
    }
    for (let nowUs = 0; nowUs < plan.faultyUs; nowUs += plan.faultyUs / 20) {
      await world.runUntil(() => false, plan.faultyUs / 20, maxSteps)
      restartEnded()
    }
    if (recovery !== null) await recovery.stop()
    workload.stop()
    transactions.stop()
    clients.leases.stop()
    backups.stop()
    snapshots.stop()
    for (const mirror of mirrors) mirror.stop()
    lockers.stop()
    queues?.stop()
    indexes?.stop()
    totals?.stop()
    moves.stop()
    comparisons.stop()
    await new StopTrials(this, faults).run()
    faults.stop()
    if (plan.zones) await runZoneTrials(this)
    await new NodeHealing({
      world,
      plan,
      network: this.network,
      nodes: this.nodes,
      members: this.members,
      checker: this.checker,
      damage: this.damage,
      workload,
      transactions,
      requests: this.requests,
      watchers,
      backups,
      lockers,
      queues,
      indexes,
      totals,
      history: this.history,
      map: this.map,
      replicas: this.replicas,
      trace: this.trace,
    }).run()
    await this.#reverts.run()
    await identities.run()
    await new RestartTrials(this).run()
  }
}

const unusedRuntime = {
  wallClockMs: () => 0,
  random: () => 0,
  randomBytes: (length: number) => new Uint8Array(length),
  defer: () => {},
  schedule: () => () => {},
}

/** Runs one seed, or one plan, to its end or to the first violation. */
export async function runNodeSimulation(options: NodeSimulationOptions): Promise<NodeSimulationResult> {
  const plan = options.plan ?? generateNodePlan(options.seed)
  const simulation = new NodeSimulation(plan, options)
  const { world, checker } = simulation
  let violation: Violation | null = null
  const { stackTraceLimit } = Error
  // A run creates thousands of errors as ordinary responses, and capturing their stacks would dominate their cost.
  Error.stackTraceLimit = 4
  const onRejection = (error: unknown): void => world.fail(new Error('Unhandled promise rejection', { cause: error }))
  // Remove other listeners, such as a test runner's, which would treat the rejection as their own failure.
  const others = process.rawListeners('unhandledRejection') as ((error: unknown) => void)[]
  process.removeAllListeners('unhandledRejection')
  process.on('unhandledRejection', onRejection)
  const onWarning = (warning: Error & { code?: string }): void => {
    if (warning.code === backgroundWarningCode) world.fail(warning)
  }
  process.on('warning', onWarning)
  try {
    if (options.inject !== undefined) simulation.inject(options.inject)
    await simulation.run()
  } catch (error) {
    const known = error instanceof InvariantViolation
    violation = {
      seed: plan.seed,
      invariant: violationCodeOf(error),
      message: known ? error.message : describeError(error),
    }
    simulation.trace('-', 'VIOLATION', `${violation.invariant}: ${violation.message}`)
  } finally {
    for (const node of simulation.nodes) node.process?.kill()
    simulation.seams.remove()
    Error.stackTraceLimit = stackTraceLimit
    await new Promise((resolve) => setImmediate(resolve))
    process.off('warning', onWarning)
    process.off('unhandledRejection', onRejection)
    for (const listener of others) process.on('unhandledRejection', listener)
  }
  let committed = 0
  let repeats = 0
  let forgotten = 0
  let refusals = 0
  for (const [, group] of checker.groups) {
    committed += group.committed.lastIndex
    repeats += group.reference.repeats
    forgotten += group.reference.expiredSessions
    refusals += group.reference.refusals
  }
  return {
    seed: plan.seed,
    plan,
    steps: world.queue.steps,
    simulatedUs: world.nowUs,
    frames: simulation.network.counters.sent,
    elections: checker.elections,
    committed,
    operations: simulation.workload?.counts ?? {},
    faults: simulation.faults,
    reached: {
      ...checker.reached,
      'message-checked': checker.sendsChecked,
      'repeated-request': repeats,
      'session-forgotten': forgotten,
      'session-refused': refusals,
    },
    traceHash: world.hash,
    violation,
  }
}
