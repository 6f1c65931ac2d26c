/**
 * HostCluster runs five members and two clients, each in a process on its own host, and checks the load that all of them
 * generate (host-load.ts). The timers, the groups and the replication factor are the defaults.
 *
 * Invariant: a scenario ends with a healed network, on which every process serves over direct links.
 */
import type { GroupStatus, NodeStatus } from 'quorate'
import { type ChildHandle, Workspace } from '../../../scripts/workspace.js'
import { assertLinearizable } from '../../../src/testing/history-checker.js'
import { until } from '../../support/conditions.js'
import { type HostNodeOptions, nodesOn } from '../../support/network/host-node.js'
import type { Network } from '../../support/network/network.js'
import { newSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { type LoadOptions, type LoadRecords, type LoopName, loopNames, uncontended } from './host-load.js'

export const members = ['a', 'b', 'c', 'd', 'e']
export const client = 'client'
/** A client whose attempts never time out, so that only its probes and its transport can end a wait. */
export const patientClient = 'patient'
export const hosts = [...members, client, patientClient]

/** The hosts that also run transactions, locks and queues, which use most of the processor time. */
const contenders = sized(['b', patientClient], hosts)
/** Longer than any test, so that calls outlast their fault. */
const neverMs = 300_000

export type LeaderStatus = GroupStatus & { readonly leader: string }

export class HostCluster {
  /** The log lines of all processes since the last scenario began, each after the name of its host. */
  readonly log: string[] = []
  readonly #network: Network
  readonly #workspace = new Workspace('quorate-test')
  readonly #processes = new Map<string, ChildHandle>()

  constructor(network: Network) {
    this.#network = network
  }

  async start(): Promise<void> {
    await Promise.all(members.map((host) => this.#start(host)))
    await Promise.all([this.#start(client), this.#start(patientClient, neverMs)])
  }

  async #start(host: string, attemptTimeoutMs?: number): Promise<void> {
    const argument: HostNodeOptions = {
      host,
      directory: this.#workspace.directory,
      bootstrap: { nodes: nodesOn(this.#network, members), groups: 2 },
      requestTimeoutMs: neverMs,
      attemptTimeoutMs,
      // The others wait this long for the lock of a host that is cut off.
      locks: { session: { ttlMs: 3000 } },
    }
    const child = await this.#workspace.fork(host, new URL('./host-process.js', import.meta.url), {
      argument,
      node: this.#network.command(host, process.execPath),
      onNotification: (text) => this.log.push(`${host}: ${text}`),
    })
    this.#processes.set(host, child)
  }

  call<Result>(host: string, command: string, argument?: unknown): Promise<Result> {
    return this.#processes.get(host)!.call(command, argument)
  }

  status(host: string): Promise<NodeStatus> {
    return this.call(host, 'status')
  }

  async untilStatus(host: string, condition: (status: NodeStatus) => boolean): Promise<void> {
    const status = () => this.status(host)
    await until(async () => condition(await status()), status, undefined, 100)
  }

  /** Waits until a group has exactly one leader, and returns the status of that replica. */
  async leaderOf(group: number): Promise<LeaderStatus> {
    let leaders: GroupStatus[] = []
    const hasOneLeader = async () => {
      const replicas = (await Promise.all(members.map((host) => this.status(host)))).flatMap(({ groups }) => groups)
      leaders = replicas.filter((replica) => replica.group === group && replica.role === 'leader')
      return leaders.length === 1
    }
    await until(hasOneLeader, `a leader of group ${group}`, undefined, 100)
    return leaders[0] as LeaderStatus
  }

  /** Resolves when the loops on these hosts have completed new steps. */
  async progress(names: readonly string[] = hosts, loops?: readonly LoopName[]): Promise<void> {
    await Promise.all(names.map((host) => this.call(host, 'progress', loops)))
  }

  /** Runs a scenario under load, and checks the history. The scenario gets the leader of the shared counter's group. */
  async underLoad(scenario: (status: LeaderStatus) => Promise<void>, loops: readonly LoopName[] = loopNames) {
    const seed = newSeed()
    const options = { prefix: `load${seed}`, seed }
    // The scenarios watch the links of the clients, which only their calls put to the test.
    const pauseOf = (host: string) => sized(members.includes(host) ? 2000 : 400, 100)
    const loopsOf = (host: string) => (contenders.includes(host) ? loops : uncontended)
    await Promise.all(
      hosts.map((host, position) =>
        this.call(host, 'start', {
          ...options,
          position,
          loops: loopsOf(host),
          pauseMs: pauseOf(host),
        } satisfies LoadOptions),
      ),
    )
    let records: LoadRecords[]
    try {
      await this.progress()
      const status = await this.leaderOf(await this.call(client, 'groupOf', `${options.prefix}/counter`))
      this.log.length = 0
      await scenario(status).finally(() => this.#network.heal())
      await this.progress()
      for (const host of hosts) await this.untilStatus(host, ({ brokenLinks }) => brokenLinks?.length === 0)
    } finally {
      records = await Promise.all(hosts.map((host) => this.call<LoadRecords>(host, 'stop')))
    }
    assertLinearizable(records.flatMap(({ operations }) => operations))
    await this.call(client, 'check', records)
  }

  close(): Promise<void> {
    return this.#workspace.close()
  }
}
