/**
 * Deployment runs five members of quorate or etcd and one client, each on its own host, and records the elections. Every
 * host has an application process (caller-process.ts).
 *
 * Invariant: both systems keep the data in one Raft group of five voters, with pre-vote and the same timers.
 */
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { ChildHandle, Workspace } from '../../scripts/workspace.js'
import { spawnChild } from '../../test/support/child.js'
import { type HostNodeOptions, nodesOn } from '../../test/support/network/host-node.js'
import type { Network } from '../../test/support/network/network.js'
import { Reaper } from '../../test/support/reaper.js'
import { until } from '../systems.js'
import type { EtcdWriterOptions } from './etcd-writer.js'
import type { Call } from './report.js'

export const members = ['a', 'b', 'c', 'd', 'e']
export const client = 'client'
export const hosts = [...members, client]

interface Election {
  readonly leader: string
  readonly term: number
  readonly atMs: number
}

export class Deployment {
  readonly network: Network
  readonly elections: Election[] = []
  readonly #workspace: Workspace
  readonly #etcdProgram: string | null
  readonly #callers = new Map<string, ChildHandle>()
  readonly #memberPids = new Map<string, number>()
  /** A suspended member would not notice that the benchmark has ended. */
  readonly #reaper = new Reaper()

  /** The system is quorate if `etcdProgram` is null. */
  constructor(workspace: Workspace, network: Network, etcdProgram: string | null) {
    this.#workspace = workspace
    this.network = network
    this.#etcdProgram = etcdProgram
  }

  get system(): string {
    return this.#etcdProgram === null ? 'quorate' : 'etcd'
  }

  get leader(): string {
    return this.elections.at(-1)!.leader
  }

  async start(): Promise<void> {
    await Promise.all(members.map((member) => this.#startMember(member)))
    await until(`a leader of ${this.system}`, async () => this.elections[0])
    await this.#startCaller(client)
  }

  async #startMember(host: string): Promise<void> {
    await this.#startCaller(host)
    const program = this.#etcdProgram
    const pid = program === null ? await this.call<number>(host, 'pid') : this.#startEtcd(host, program)
    this.#memberPids.set(host, pid)
    if (program !== null) return
    this.#reaper.add('process', pid)
    void this.#callers.get(host)!.exited.then(() => this.#reaper.remove('process', pid))
  }

  async #startCaller(host: string): Promise<void> {
    const bootstrap = { nodes: nodesOn(this.network, members), groups: 1, replicas: members.length }
    const options: HostNodeOptions = { host, directory: this.#workspace.directory, bootstrap }
    const caller = await this.#workspace.fork(host, new URL('./caller-process.js', import.meta.url), {
      node: this.network.command(host, process.execPath),
      argument: this.#etcdProgram === null ? options : null,
      onNotification: (election) => this.#record(election as Election),
    })
    this.#callers.set(host, caller)
  }

  #startEtcd(host: string, program: string): number {
    const peerUrl = (member: string) => `http://${this.network.ipOf(member)}:2380`
    const flags = Object.entries({
      name: host,
      'data-dir': join(this.#workspace.directory, `etcd-${host}`),
      'listen-client-urls': this.#clientUrl(host),
      'advertise-client-urls': this.#clientUrl(host),
      'listen-peer-urls': peerUrl(host),
      'initial-advertise-peer-urls': peerUrl(host),
      'initial-cluster': members.map((member) => `${member}=${peerUrl(member)}`).join(),
      'heartbeat-interval': 100,
      'election-timeout': 1000,
      'pre-vote': true,
      logger: 'zap',
    }).map(([name, value]) => `--${name}=${value}`)
    const [command, ...args] = this.network.command(host, program, ...flags)
    // The environment is left out, because etcd would take proxies and further settings from it.
    const child = spawnChild(command, args, { reaper: this.#reaper, env: { PATH: process.env.PATH } })
    createInterface(child.stderr).on('line', (line) => {
      const term = /became leader at term (\d+)/.exec(line)?.[1]
      if (term !== undefined) this.#record({ leader: host, term: Number(term), atMs: Date.parse(JSON.parse(line).ts) })
    })
    return child.pid!
  }

  #clientUrl(member: string): string {
    return `http://${this.network.ipOf(member)}:2379`
  }

  #record(election: Election): void {
    if (election.term > (this.elections.at(-1)?.term ?? -1)) this.elections.push(election)
  }

  call<Result>(host: string, command: string, argument?: unknown): Promise<Result> {
    return this.#callers.get(host)!.call(command, argument)
  }

  signal(member: string, signal: NodeJS.Signals): void {
    process.kill(this.#memberPids.get(member)!, signal)
  }

  /** Connects etcd's callers: the client to the leader first, and the others only to the member on their host. */
  async connectEtcd(attemptTimeoutMs: number): Promise<void> {
    if (this.#etcdProgram === null) return
    for (const host of hosts) {
      const targets = host === client ? [...new Set([this.leader, ...members])] : [host]
      const endpoints = targets.map((member) => this.#clientUrl(member))
      await this.call(host, 'connect', { endpoints, attemptTimeoutMs } satisfies EtcdWriterOptions)
    }
  }

  async untilAllServe(): Promise<void> {
    const put = async (host: string) => (await this.call<Call>(host, 'put')).isOk || undefined
    await Promise.all(hosts.map((host) => until(`a put to ${this.system} on ${host}`, () => put(host), 60_000)))
  }

  async close(): Promise<void> {
    await this.#reaper.end()
    await this.network.close()
  }
}
