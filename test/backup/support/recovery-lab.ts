/** RecoveryLab is a simulated cluster of two groups on separate servers, whose disks can be recovered after a crash. */
import { Readable, Writable } from 'node:stream'
import { scanLog } from '../../../sim/nodes/disk/stored-log.js'
import { SimulatedProcess } from '../../../sim/nodes/world.js'
import { readBackup } from '../../../src/backup/format.js'
import { recoverFromQuorumLoss } from '../../../src/cluster/recovery.js'
import { mergeSurvivors } from '../../../src/cluster/survivors/merge.js'
import { examineSurvivor } from '../../../src/cluster/survivors/survivor.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import type { KV } from '../../../src/kv/kv.js'
import { inProcess } from '../../labs/support/cluster-lab.js'
import { text } from '../../labs/support/kv-helpers.js'
import { ShardLab } from '../../labs/support/shard-lab.js'

/**
 * A recovery takes its revisions from the operator's clock, which some seeds would set years wrong. This clock is
 * right, and revision-floor.test.ts covers wrong ones.
 */
class Operator extends SimulatedProcess {
  override wallClockMs(): number {
    return Date.UTC(2024, 0) + this.world.nowUs / 1000
  }
}

export class RecoveryLab extends ShardLab {
  #operators = 0

  constructor(seed: number, tuning: object) {
    super({ seed })
    const { options } = this.environment
    this.environment.options = (node) => ({ ...options(node), tuning })
  }

  /** Returns the running servers that hold a group, with its leader last. */
  holders(group: number): number[] {
    const roleOf = (server: number) =>
      this.servers[server]!.node.node?.status().groups.find((each) => each.group === group)?.role
    const all = [...this.servers.keys()].filter((server) => roleOf(server) !== undefined)
    return all.sort((one, other) => Number(roleOf(one) === 'leader') - Number(roleOf(other) === 'leader'))
  }

  /** Waits until all replicas have stored their states. */
  flush(): Promise<void> {
    return this.sleep(16_000)
  }

  /** Drops the frames from a group's leader to its followers, and returns the leader. */
  muteLeader(group: number): number {
    const followers = this.holders(group)
    const leader = followers.pop()!
    for (const server of followers)
      this.links.silence(this.servers[leader]!.node.address, this.servers[server]!.node.address)
    return leader
  }

  isCompacted(server: number, group: number): boolean {
    const { disk, logLocation } = this.servers[server]!.node
    return scanLog(disk, logLocation)!.logs.get(group)!.baseIndex > 0
  }

  #operator(): Operator {
    return new Operator(this.world, 'operator', ++this.#operators, 1)
  }

  /** Crashes all servers, and merges the disks of some. Resolves to the summary and the entries of the backup. */
  async merge(servers: readonly number[], acceptLostGroups = false) {
    this.crashAll()
    const runtime = this.#operator()
    const opened: DataDirectory[] = []
    const chunks: Buffer[] = []
    const writable = new Writable({
      write(chunk, _encoding, done) {
        chunks.push(chunk)
        done()
      },
    })
    try {
      for (const { node } of servers.map((server) => this.servers[server]!))
        opened.push(await DataDirectory.open(node.location, node.disk.opener(runtime), 0))
      const survivors = await Promise.all(opened.map((directory) => examineSurvivor(directory, runtime)))
      const options = { runtime, signal: new AbortController().signal, unreadable: [], acceptLostGroups }
      const summary = await mergeSurvivors(survivors, writable, options)
      const values = new Map<string, string>()
      for await (const block of readBackup(Readable.from(chunks)))
        if (block.kind === 'entries') for (const { key, value } of block.entries) values.set(text(key), text(value))
      if (values.size !== summary.entries) throw new Error('The backup has a key twice')
      return { ...summary, values }
    } finally {
      for (const directory of opened) await directory.close()
    }
  }

  /** Crashes all servers, and recovers one in place. */
  async recover(server: number, acceptLostGroups = true) {
    this.crashAll()
    const { location, disk } = this.servers[server]!.node
    const runtime = this.#operator()
    return recoverFromQuorumLoss({ location, openDatabase: disk.opener(runtime), runtime, acceptLostGroups })
  }

  async reopen(server: number) {
    await this.restart(server)
    const { process, node } = this.servers[server]!.node
    return { kv: inProcess<KV>(process!, node!.kv), cluster: inProcess(process!, node!.cluster) }
  }
}

export async function withRecoveryLab(seed: number, run: (lab: RecoveryLab) => Promise<void>, tuning = {}) {
  const lab = new RecoveryLab(seed, tuning)
  try {
    await lab.run(async () => {
      await lab.join()
      await lab.waitForAllMembers()
      await lab.flush()
      await run(lab)
    })
  } finally {
    lab.close()
  }
}
