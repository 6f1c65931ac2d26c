/** HealthLab is a simulated cluster with the default timers, disks that can hang, and data that takes long to copy. */
import { SimulatedProcess } from '../../../sim/nodes/world.js'
import { pause } from '../../../src/base/waiting.js'
import type { MemberOptions } from '../../../src/index.js'
import { notReadyReasons } from '../../../src/status/findings.js'
import { firstSeed as seed } from '../../support/seed.js'
import { inProcess } from './cluster-lab.js'
import { ShardLab } from './shard-lab.js'

export class HealthLab extends ShardLab {
  constructor(replicas: number) {
    super({ seed })
    // The simulator's wall clocks are minutes or years apart, which the status would report.
    this.seams.replace(SimulatedProcess, 'wallClockMs', () => () => 1.7e12 + this.world.nowUs / 1000)
    const { options } = this.environment
    const tuning = {
      compactLogBytes: 20_000,
      flushAfterMs: 500,
      snapshotChunkBytes: 1024,
      snapshotBytesPerSecond: 10_000,
    }
    this.environment.options = (node) => {
      const { bootstrap, seeds } = options(node)
      if (node.role === 'client') return { seeds }
      return bootstrap ? { tuning, bootstrap: { ...bootstrap, replicas } } : { tuning, seeds }
    }
  }

  status(server: number) {
    return this.servers[server]!.node.node!.status()
  }

  isReady(server: number): boolean {
    return this.servers[server]!.node.up && notReadyReasons(this.status(server)).length === 0
  }

  async ready(...servers: number[]): Promise<void> {
    for (const server of servers)
      await this.eventually(`server ${server} is ready`, 120_000, () => this.isReady(server))
  }

  /** Starts another server, and waits until it has joined. */
  async add(): Promise<number> {
    const server = this.startServers(1)[0]!
    await this.eventually('the node joins', 10_000, () => this.servers[server]!.node.node?.status().state === 'member')
    return server
  }

  /** Adds to the options with which the servers start from now on, and restarts the running ones in turn. */
  async configure(optionsOf: (server: number) => Partial<MemberOptions>): Promise<void> {
    const { options } = this.environment
    this.environment.options = (node) => ({ ...options(node), ...(node.role === 'member' && optionsOf(node.number)) })
    for (const server of this.servers.keys()) {
      this.crash(server)
      await this.restart(server)
      await this.ready(server)
    }
  }

  async clusterStatus() {
    const { process, node } = await this.openClient()
    return inProcess(process!, node!).clusterStatus()
  }

  disk(server: number) {
    return this.servers[server]!.node.disk
  }

  hang(server: number): void {
    this.disk(server).hangUntilUs = this.world.nowUs + 3_000_000_000
  }

  /** Drops the frames in one direction, until the returned function is called. */
  silence(from: string, to: string): () => void {
    const addressOf = (id: string) => this.servers.find(({ node }) => node.name === id)!.node.address
    return this.links.silence(addressOf(from), addressOf(to))
  }

  /** Pauses within the server whose code calls it. */
  pauseCaller(durationMs: number): Promise<void> {
    return pause(this.currentServer()!.node.process!, durationMs)
  }

  /** Writes data that takes more than ten seconds to copy, and waits until it has left the logs. */
  async fill() {
    const values = await this.putAll(await this.createClient(), 2000)
    await this.sleep(2000)
    return values
  }

  /** Fails unless a write succeeds within the time of a failover. */
  async write(): Promise<void> {
    await (await this.createClient()).put('key', 'value', { timeoutMs: 4000 })
  }
}

/** Declares a test on three ready servers, of which the first leads both groups. */
export function healthScenario(title: string, run: (lab: HealthLab) => Promise<void>, replicas = 3): void {
  it(title, async () => {
    const lab = new HealthLab(replicas)
    try {
      await lab.run(async () => {
        await lab.ready(0, 1, 2)
        const cluster = await lab.controller()
        for (const group of [0, 1]) await cluster.transfer(group, 'n1')
        await lab.sleep(1000)
        await run(lab)
      })
    } finally {
      lab.close()
    }
  })
}
