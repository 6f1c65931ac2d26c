/**
 * ProcessCluster runs nodes in separate processes, on real disks and behind a link proxy. It tracks what faults need to
 * know: the members, the leaders, failures, and whether all nodes agree.
 *
 * A NodeProcess represents a machine. Its directory, disk and preloaded library stay the same while successive nodes
 * run on it (churn.ts).
 *
 * Invariants:
 * 1. Neither `close` nor the death of this process leaves a process, mount or directory behind (reaper.ts).
 * 2. Each machine is in `nodes` (its node must serve), in `spares` (its directory is empty), or reserved by a fault.
 */
import { mkdir, mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freeAddresses } from '../../../scripts/workspace.js'
import { type ClusterNode, type Node, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { until } from '../../support/conditions.js'
import { NodeProcess, type ProcessStatus } from '../../support/node-process.js'
import { Reaper } from '../../support/reaper.js'
import { quickTimers } from '../../support/timers.js'
import { LinkProxy } from './link-proxy.js'
import { SmallDisk } from './small-disk.js'
import { SyncFaults } from './sync-faults.js'

/** The timeout for opening a client. It allows for a slow machine, but still detects a cluster that hangs. */
const openTimeoutMs = 45_000
const shortLogs = { compactLogEntries: 100, flushBytes: 16 * 1024, flushAfterMs: 200 }
const stableTimers = { electionTimeoutMs: 10_000, heartbeatIntervalMs: 100 }
const smallDiskBytes = 4 * 1024 ** 3

/** Like `until`, for a condition that asks processes for their status, which is too expensive to do as often. */
export function untilReported(condition: () => Promise<boolean>, what: string | (() => unknown)): Promise<void> {
  return until(condition, what, undefined, 100)
}

export interface ProcessClusterOptions {
  /** The number of initial members. */
  readonly size: number
  /** The number of machines. Those without an initial member are spares. Default: `size`. */
  readonly machines?: number
  readonly groups: number | undefined
  /** Replicas per group. Default: `size`, so that a fault of any node affects every group. */
  readonly replicas?: number
  readonly seed: number
  /** Puts a proxy in front of each node. Default true. */
  readonly proxied?: boolean
  /** Puts the last initial member on a disk that can be filled. Default false. */
  readonly smallDisk?: boolean
  /** Lets faults make the first initial member's syncs fail or hang. Default false. */
  readonly syncFaults?: boolean
  /** Compacts logs after few entries, so that a node needs a snapshot after a brief outage. Default false. */
  readonly shortLogs?: boolean
  /** The cluster's secret, which encrypts its connections. Incompatible with proxies, which parse the traffic. */
  readonly secret?: string
  /** Uses quorate's default timers instead of `quickTimers`. Default false. */
  readonly defaultTimers?: boolean
  /**
   * Uses a long election timeout, so that leaders stay in place on a slow machine. For tests in which no leader dies.
   * Default false.
   */
  readonly stableTimers?: boolean
  /**
   * Called for each start of a process, with the number of its machine. Returns whether the node runs on a worker
   * thread. Default: always.
   */
  readonly chooseThread?: (machine: number) => boolean
  /** Prepares the destination of an archive in the cluster's directory, and returns it. Default: no archive. */
  readonly archiveTo?: ((directory: string) => string) | undefined
  readonly bug?: string | undefined
}

export class ProcessCluster {
  readonly directory: string
  readonly proxy: LinkProxy | null
  /** Null if it was not requested or this process may not mount. */
  readonly smallDisk: SmallDisk | null
  /** Null if it was not requested or there is no C compiler. */
  readonly syncFaults: SyncFaults | null
  /** The machine that uses `smallDisk`. `withSyncFaults` is the one that uses `syncFaults`. */
  readonly onSmallDisk: NodeProcess
  readonly withSyncFaults: NodeProcess
  readonly groups: number | undefined
  readonly replicas: number
  readonly #reaper: Reaper
  readonly #clients: Node[] = []
  #nodes: readonly NodeProcess[]
  #spares: readonly NodeProcess[]
  readonly #machines: readonly NodeProcess[]

  private constructor(
    parts: Pick<ProcessCluster, 'directory' | 'proxy' | 'smallDisk' | 'syncFaults' | 'groups' | 'replicas'>,
    machines: readonly NodeProcess[],
    size: number,
    reaper: Reaper,
  ) {
    this.directory = parts.directory
    this.proxy = parts.proxy
    this.smallDisk = parts.smallDisk
    this.syncFaults = parts.syncFaults
    this.groups = parts.groups
    this.replicas = parts.replicas
    this.#machines = machines
    this.#nodes = machines.slice(0, size)
    this.#spares = machines.slice(size)
    this.withSyncFaults = machines[0]!
    this.onSmallDisk = machines[size - 1]!
    this.#reaper = reaper
  }

  /** Creates the directories, proxies and machines, and starts the initial members. */
  static async open(options: ProcessClusterOptions): Promise<ProcessCluster> {
    const { size, groups, seed, proxied = true, replicas = size, chooseThread = () => true } = options
    const machineCount = Math.max(size, options.machines ?? size)
    const reaper = new Reaper()
    const directory = await mkdtemp(join(tmpdir(), 'quorate-processes-'))
    reaper.add('folder', directory)
    const free = await freeAddresses(proxied ? machineCount * 2 : machineCount)
    const known = Array.from({ length: machineCount }, (_, at) => {
      const target = free[at]!
      return { id: `n${at + 1}`, target, address: proxied ? free[machineCount + at]! : target }
    })
    const initialMembers = known.slice(0, size)
    const proxy = proxied ? new LinkProxy(initialMembers, seed) : null
    const smallDisk =
      options.smallDisk === true
        ? await SmallDisk.mount(join(directory, initialMembers.at(-1)!.id), smallDiskBytes, reaper)
        : null
    const library = options.syncFaults === true ? await SyncFaults.compile(directory) : null
    const syncFaults = library === null ? null : SyncFaults.of(library, join(directory, 'sync-mode'))
    const bootstrap = { nodes: initialMembers.map(({ id, address }) => ({ id, address })), groups, replicas }
    const archive = options.archiveTo && { to: options.archiveTo(directory), intervalMs: 300 }
    const machines = known.map(
      ({ id, target, address }, at) =>
        new NodeProcess(
          {
            id,
            location: join(directory, id, 'data'),
            listen: target,
            advertise: address,
            bootstrap,
            archive,
            bug: options.bug,
            ...(options.secret === undefined ? {} : { secret: options.secret }),
            tuning: {
              ...(options.defaultTimers === true ? {} : options.stableTimers === true ? stableTimers : quickTimers),
              ...(options.shortLogs === true ? shortLogs : {}),
            },
          },
          {
            reaper,
            chooseThread: () => chooseThread(at),
            ...(at === 0 && syncFaults !== null ? { environment: syncFaults.environment } : {}),
          },
        ),
    )
    const cluster = new ProcessCluster(
      { directory, proxy, smallDisk, syncFaults, groups, replicas },
      machines,
      size,
      reaper,
    )
    try {
      await proxy?.open()
      for (const { id } of known) await mkdir(join(directory, id), { recursive: true })
      await Promise.all(cluster.nodes.map((node) => node.start()))
    } catch (error) {
      await cluster.close()
      throw error
    }
    return cluster
  }

  /** The machines whose nodes must serve. */
  get nodes(): readonly NodeProcess[] {
    return this.#nodes
  }

  /** Machines without a node. */
  get spares(): readonly NodeProcess[] {
    return this.#spares
  }

  /** The advertised address of each node. */
  get addresses(): readonly string[] {
    return this.#nodes.map(addressOf)
  }

  /** Reserves a machine for a fault. Health checks then neither expect its node to serve nor consider its status. */
  reserve(machine: NodeProcess): void {
    this.#nodes = this.#nodes.filter((node) => node !== machine)
    this.#spares = this.#spares.filter((spare) => spare !== machine)
  }

  /** Marks the machine's node as a member that must serve. */
  admit(machine: NodeProcess): void {
    this.#nodes = [...this.#nodes, machine]
  }

  /** Deletes the machine's data directory and makes the machine a spare. */
  async vacate(machine: NodeProcess): Promise<void> {
    await rm(machine.options.location, { recursive: true, force: true })
    await this.proxy?.removeNode(machine.id)
    this.#spares = [...this.#spares, machine]
  }

  /** Opens a client in this process, which is closed with the cluster. */
  async client(): Promise<Node> {
    const { secret } = this.#machines[0]!.options
    const client = await openNode({
      role: 'client',
      transport: tcp(secret === undefined ? {} : { secret }),
      seeds: this.addresses,
      requestTimeoutMs: 30_000,
      openTimeoutMs,
    })
    this.#clients.push(client)
    return client
  }

  node(id: string): NodeProcess {
    return this.nodes.find((node) => node.id === id)!
  }

  /** Returns the statuses of the nodes that are running and not paused. */
  statuses(): Promise<ProcessStatus[]> {
    return Promise.all(this.nodes.filter(({ running, paused }) => running && !paused).map((node) => node.status()))
  }

  /**
   * Describes the status of every responsive process, including joining and leaving ones, with one line per replica.
   */
  async describe(): Promise<string> {
    const answering = this.#machines.filter(({ running, paused }) => running && !paused)
    const isSettled = (id: string) => this.#nodes.some((node) => node.id === id)
    const lines = (await Promise.all(answering.map((node) => node.status()))).flatMap(
      ({ id, state, failure, groups, nodes, problems, troubles }) => [
        [`${id} (${state}${isSettled(id) ? '' : ', joining or leaving'}) knows ${formatNodes(nodes)}`]
          .concat(failure === null ? [] : [`failed: ${failure.message}`])
          .join('; '),
        ...groups.map(({ group, role, term, leader, commitIndex, appliedIndex, voters, learners, live }) =>
          [
            `  group ${group}: ${role} in term ${term}, led by ${leader}, committed ${commitIndex}, applied ${appliedIndex}, voters ${voters}`,
          ]
            .concat(learners.length > 0 ? [`learners ${learners}`] : [], live === null ? [] : [`${live} live`])
            .join(', '),
        ),
        ...problems.map((problem) => `  problem: ${problem}`),
        ...troubles.slice(-2).map(({ text }) => `  ${text.slice(0, 200)}`),
      ],
    )
    return lines.join('\n')
  }

  /** Returns and forgets the corruption that any process has reported. */
  takeCorruptions(): { readonly node: string; readonly message: string }[] {
    return this.#machines.flatMap(({ id, corruptions }) =>
      corruptions.splice(0).map((message) => ({ node: id, message })),
    )
  }

  /** Returns the leader of each group. If two nodes claim a group, the one with the later term wins. */
  async leaders(): Promise<Map<number, NodeProcess>> {
    const leaders = new Map<number, NodeProcess>()
    const terms = new Map<number, number>()
    for (const { id, groups } of await this.statuses()) {
      for (const { group, role, term } of groups) {
        if (role !== 'leader' || term <= (terms.get(group) ?? 0)) continue
        leaders.set(group, this.node(id))
        terms.set(group, term)
      }
    }
    return leaders
  }

  /**
   * Waits until the cluster is healthy:
   *
   * 1. All nodes run without a failure and are the only members, and they and the clients know every address.
   * 2. Each group has the intended number of live replicas, which agree on the leader.
   * 3. Every replica has applied what was committed at that point.
   */
  async waitUntilHealthy(): Promise<void> {
    let last: ProcessStatus[] = []
    let problem: string | null = null
    const committed = new Map<number, number>()
    await untilReported(
      async () => {
        last = await this.statuses()
        problem = this.#findProblem(last) ?? this.#findStaleMap(last)
        return problem === null
      },
      () => `the cluster is healthy: ${problem}`,
    )
    for (const { group, commitIndex } of last.flatMap(({ groups }) => groups))
      committed.set(group, Math.max(committed.get(group) ?? 0, commitIndex))
    await untilReported(
      async () => {
        last = await this.statuses()
        return last.every(({ groups }) =>
          groups.every(({ group, appliedIndex }) => appliedIndex >= (committed.get(group) ?? 0)),
        )
      },
      () => `all nodes have applied ${JSON.stringify([...committed])}: ${JSON.stringify(last)}`,
    )
  }

  /** Returns the first reason why the reported statuses are not healthy, or null. */
  #findProblem(statuses: readonly ProcessStatus[]): string | null {
    if (statuses.length < this.#nodes.length) return 'a node is not running'
    const unhealthy = statuses.find(({ failure, state }) => failure !== null || state !== 'member')
    if (unhealthy !== undefined) return `${unhealthy.id} has failed or is not a member`
    const ids = this.#nodes.map(({ id }) => id)
    const wanted = Math.min(this.replicas, ids.length)
    const all = statuses.flatMap(({ id, groups }) => groups.map((status) => ({ ...status, id })))
    const groups = new Set(all.map(({ group }) => group))
    // The number of data groups changes with the number of nodes, and excludes the meta group.
    const present = this.#clients[0]?.cluster.groups().length ?? this.groups ?? 2
    if (groups.size !== present + 1) return `there are ${groups.size} groups, and should be ${present + 1}`
    for (const group of groups) {
      const replicas = all.filter((status) => status.group === group)
      if (new Set(replicas.map(({ leader, term }) => `${leader} ${term}`)).size > 1)
        return `the replicas of group ${group} disagree on the leader`
      const leader = replicas.find(({ role }) => role === 'leader')
      if (leader === undefined) return `group ${group} has no leader`
      const { voters, learners, live } = leader
      if (voters.length !== wanted || live !== wanted || learners.length > 0)
        return `group ${group} is not on ${wanted} live nodes`
      const holders = replicas.map(({ id }) => id)
      if (holders.length !== wanted || !voters.every((voter) => holders.includes(voter)))
        return `group ${group} is held by ${holders}`
    }
    return null
  }

  /** Describes a node or client whose view of the members and their addresses is wrong, or returns null. */
  #findStaleMap(statuses: readonly ProcessStatus[]): string | null {
    const expected = formatNodes(this.#nodes.map((node) => ({ id: node.id, address: addressOf(node) })))
    const known = [
      ...statuses.map(({ id, nodes }) => ({ id, nodes })),
      ...this.#clients.map(({ id, cluster }) => ({ id, nodes: cluster.nodes() })),
    ]
    const wrong = known.find(({ nodes }) => formatNodes(nodes) !== expected)
    return wrong === undefined ? null : `${wrong.id} knows ${formatNodes(wrong.nodes)}, not ${expected}`
  }

  async close(): Promise<void> {
    try {
      await Promise.all(this.#clients.map((client) => client.close()))
      this.syncFaults?.set('pass')
      await Promise.all(this.#machines.map((node) => node.kill()))
      await this.proxy?.close()
      await this.smallDisk?.close()
      await rm(this.directory, { recursive: true, force: true, maxRetries: 3 })
      this.#reaper.remove('folder', this.directory)
    } finally {
      await this.#reaper.end()
    }
  }
}

function formatNodes(nodes: readonly ClusterNode[]): string {
  return nodes
    .map(({ id, address }) => `${id} at ${address}`)
    .sort()
    .join(', ')
}

/** Returns a node's advertised address. */
export function addressOf({ options }: NodeProcess): string {
  return options.advertise ?? options.listen
}
