/**
 * ServedCluster runs `quorate serve` with default options, and sees it as an orchestrator does: through signals and
 * HTTP probes. Every member has a disk whose syncs can be slowed or blocked.
 */
import type { ChildProcess } from 'node:child_process'
import { rm } from 'node:fs/promises'
import { get } from 'node:http'
import { join } from 'node:path'
import { freeAddresses } from '../../../scripts/workspace.js'
import { type ClusterStatus, type Node, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { main } from '../../command/support.js'
import { type ExitStatus, isRunning, killChild, spawnChild } from '../../support/child.js'
import { until } from '../../support/conditions.js'
import { firstSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { Load } from './load.js'
import type { Stage } from './scenarios.js'
import type { SyncFaults } from './sync-faults.js'

const pollMs = 200
/** Several clusters share the machine. */
const loadPauseMs = sized(1000, 100)

export class ServedMember {
  readonly id: string
  readonly location: string
  readonly disk: SyncFaults
  /** The standard error of all its processes. */
  log = ''
  readonly #stage: Stage
  readonly #flags: readonly string[]
  readonly #http: string
  #child: ChildProcess | undefined

  constructor(stage: Stage, id: string, bootstrap: string, http: string) {
    this.id = id
    this.location = join(stage.directory, id)
    this.disk = stage.createDisk(id)
    this.#stage = stage
    this.#http = http
    this.#flags = ['--id', id, '--data', this.location, '--bootstrap', bootstrap, '--http', http]
  }

  start(): void {
    const env = { ...process.env, ...this.disk.environment }
    const child = spawnChild(process.execPath, [main, 'serve', ...this.#flags], { env, reaper: this.#stage.reaper })
    child.stderr.on('data', (text) => (this.log += text))
    this.#child = child
  }

  stop(signal: NodeJS.Signals): Promise<ExitStatus> {
    return killChild(this.#child!, signal)
  }

  replaceDisk(): Promise<void> {
    return rm(this.location, { recursive: true })
  }

  /** Resolves to the HTTP status, or to 0 if the port is closed. */
  probe(path: 'live' | 'ready' | 'metrics'): Promise<number> {
    if (!isRunning(this.#child!)) throw new Error(`${this.id} has exited: ${this.log}`)
    return new Promise((resolve) => {
      get(`http://${this.#http}/${path}`, { agent: false }, (response) => resolve(response.resume().statusCode!)).on(
        'error',
        () => resolve(0),
      )
    })
  }

  waitForReadiness(status: 200 | 503 = 200): Promise<void> {
    const describe = () => `/ready of ${this.id} is ${status}: ${this.log.slice(-2000)}`
    return until(async () => (await this.probe('ready')) === status, describe, undefined, pollMs)
  }
}

export class ServedCluster {
  readonly members: readonly ServedMember[]
  readonly client: Node

  private constructor(members: readonly ServedMember[], client: Node) {
    this.members = members
    this.client = client
  }

  /** Runs `test` on a healthy cluster whose members are named `a`, `b` and so on, and then kills them. */
  static async run(stage: Stage, size: number, test: (cluster: ServedCluster) => Promise<void>): Promise<void> {
    const addresses = await freeAddresses(2 * size)
    const ids = [...'abcde'].slice(0, size)
    const bootstrap = ids.map((id, at) => `${id}=${addresses[at]}`).join()
    const members = ids.map((id, at) => new ServedMember(stage, id, bootstrap, addresses[size + at]!))
    let client: Node | undefined
    try {
      for (const member of members) member.start()
      for (const member of members) await member.waitForReadiness()
      client = await openNode({
        role: 'client',
        transport: tcp(),
        seeds: addresses.slice(0, size),
        requestTimeoutMs: 30_000,
      })
      const cluster = new ServedCluster(members, client)
      await cluster.waitUntilHealthy()
      await test(cluster)
    } finally {
      await client?.close()
      await Promise.all(members.map((member) => member.stop('SIGKILL')))
    }
  }

  /** Waits until the cluster's status meets a condition. */
  waitForStatus(condition: (status: ClusterStatus) => boolean): Promise<void> {
    return until(
      async () => condition(await this.client.clusterStatus()),
      () => this.#describe(),
      undefined,
      2 * pollMs,
    )
  }

  async waitUntilHealthy(): Promise<void> {
    for (const member of this.members) await member.waitForReadiness()
    await this.waitForStatus(
      ({ problems, groups }) =>
        problems.length === 0 && groups.every(({ members, responding }) => responding?.length === members.length),
    )
  }

  async makeLeader({ id }: ServedMember): Promise<void> {
    for (const { group } of (await this.client.clusterStatus()).groups) await this.client.cluster.transfer(group, id)
  }

  /** Runs `work` under load, and then checks the load's history. */
  async underLoad(work: (load: Load) => Promise<void>): Promise<void> {
    const load = new Load([this.client.kv], 'load', firstSeed, () => this.#describe(), loadPauseMs)
    load.start()
    try {
      await load.progress()
      await work(load)
      await load.progress()
    } finally {
      await load.stop()
    }
    await load.check()
  }

  async #describe(): Promise<string> {
    const { groups, problems } = await this.client.clusterStatus()
    return JSON.stringify({ groups, problems })
  }
}
