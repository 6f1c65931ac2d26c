/**
 * ShardLab provides lab 5's groups of three servers, its controllers and its clerks, as whole nodes in a simulated
 * world.
 *
 * In the lab's terms, a group joins when three more nodes do, because the cluster then adds a group automatically. A
 * group leaves by `removeGroup`, and its nodes by `remove`. The leader of the meta group is the controller, and `Num`
 * is the cluster map's counter. The meta group shares its servers with group 1, whereas the lab's controller has a
 * server that never fails. The keys are `k0` to `k59`, in 12 shards.
 */

import { expect } from 'chai'
import { SimulatedNode } from '../../../sim/nodes/simulated-node.js'
import { isTransient } from '../../../src/base/retry.js'
import type { Administration } from '../../../src/cluster/administration.js'
import { Moves } from '../../../src/engine/machine/moves.js'
import { Replica } from '../../../src/engine/replica.js'
import type { KV } from '../../../src/kv/kv.js'
import type { MoveEntry } from '../../../src/protocol/entries/move-entry.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { ClusterLab, inProcess } from './cluster-lab.js'
import { text } from './kv-helpers.js'

export const labShards = 12
export const keys = Array.from({ length: 60 }, (_, number) => `k${number}`)
export const shardOfKey = (key: string) => shardOf(Buffer.from(key), labShards)

export interface ShardLabOptions {
  readonly seed: number
  readonly unreliable?: boolean
  readonly maxRaftState?: number
  /** The number of shards. Default: `labShards`. */
  readonly shards?: number
}

const serversPerGroup = 3
const disk = { syncMeanUs: 200, writeMeanUs: 20, readMeanUs: 50, rotateBytes: 100_000, compactMeanUs: 100_000 }
/** The timeout for changes that the cluster makes automatically. */
const settleTimeoutMs = 120_000

export class ShardLab extends ClusterLab {
  #administration: Administration | null = null
  /** The servers that were started for each group. */
  readonly #serversOf = new Map([[1, [0, 1, 2]]])

  constructor({ seed, unreliable = false, maxRaftState, shards = labShards }: ShardLabOptions) {
    super({ seed, servers: serversPerGroup, unreliable, maxRaftState: maxRaftState ?? null, shards })
    const report = (step: MoveEntry) => {
      const server = this.currentServer()
      if (server !== undefined) this.onStep(step, this.servers.indexOf(server))
    }
    this.seams.replace(Moves, 'apply', (apply) => {
      return function (entry, timeMs) {
        const result = apply.call(this, entry, timeMs)
        report(entry)
        return result
      }
    })
  }

  /** Delays the results of proposals on leaders, as slow disks or distant members would. */
  delayCommits(delayMs: number, shouldDelay: (entry: Uint8Array) => boolean = () => true): void {
    const later = (task: () => void) => (this.currentServer()?.node.process ?? this.runtime).schedule(delayMs, task)
    this.seams.replace(Replica, 'propose', (propose) => {
      return function (entry, reply) {
        propose.call(this, entry, shouldDelay(entry) ? (...outcome) => void later(() => reply(...outcome)) : reply)
      }
    })
  }

  /** Creates one of the lab's controllers. Any number of them may be active. */
  async controller(): Promise<Administration> {
    const { process, node } = await this.openClient()
    return inProcess(process!, node!.cluster)
  }

  async #own(): Promise<Administration> {
    this.#administration ??= await this.controller()
    return this.#administration
  }

  /** Returns the number of shards of each group, according to the cluster map. */
  async sizes(): Promise<ReadonlyMap<number, number>> {
    const found = await (await this.#own()).groups()
    return new Map(found.map(({ group, shards }) => [group, shards]))
  }

  /** Returns the highest group number. If the node that was to start a group is gone, another group has replaced it. */
  async latestGroup(): Promise<number> {
    return Math.max(...(await this.sizes()).keys())
  }

  /** Waits until every group has all its members again, so that it can tolerate another failure. */
  async waitForAllMembers(): Promise<void> {
    const condition = async () => {
      const all = this.servers.flatMap(({ node }) => node.node?.status().groups ?? [])
      const led = all.filter(({ role, voters }) => role === 'leader' && voters.length === serversPerGroup)
      return [0, ...(await this.sizes()).keys()].every((id) =>
        led.some(({ group, live }) => group === id && live === 3),
      )
    }
    await this.waitFor(() => 'all members', condition)
  }

  /** Waits until there are `groups` groups whose shard counts differ by at most one. */
  async balanced(groups: number): Promise<void> {
    let sizes: number[] = []
    const condition = async () => {
      sizes = [...(await this.sizes()).values()]
      return sizes.length === groups && Math.max(...sizes) - Math.min(...sizes) <= 1
    }
    await this.waitFor(() => `${groups} groups, there are ${sizes}`, condition)
  }

  async waitFor(what: () => string, condition: () => Promise<boolean>, limitMs = settleTimeoutMs): Promise<void> {
    const endMs = this.runtime.nowMs() + limitMs
    while (!(await condition())) {
      if (this.runtime.nowMs() > endMs) throw new Error(`Timed out after ${limitMs} ms waiting for ${what()}`)
      await this.sleep(20)
    }
  }

  /** Starts the servers for another group and waits until it has its shards. Resolves to the group's number. */
  async join(): Promise<number> {
    const before = new Set((await this.sizes()).keys())
    const started = this.startServers()
    await this.balanced(before.size + 1)
    const group = [...(await this.sizes()).keys()].find((id) => !before.has(id))!
    this.#serversOf.set(group, started)
    return group
  }

  /** Starts more servers, onto which the cluster rebalances automatically. */
  startServers(count = serversPerGroup): number[] {
    return Array.from({ length: count }, () => {
      const at = this.servers.length
      const node = new SimulatedNode(this.environment, at, `n${at + 1}`, 'spare', disk, 1)
      this.servers.push({ node, replica: null, undoDisconnects: [] })
      node.start()
      return at
    })
  }

  /** Removes a group, and waits until its shards have been redistributed. */
  async leave(group: number): Promise<void> {
    const { size } = await this.sizes()
    await (await this.#own()).removeGroup(group)
    await this.balanced(size - 1)
    expect([...(await this.sizes()).keys()]).to.not.include(group)
  }

  shutDown(group: number): void {
    for (const server of this.#serversOf.get(group)!) this.crash(server)
  }

  async startAgain(group: number): Promise<void> {
    await Promise.all(this.#serversOf.get(group)!.map((server) => this.restart(server)))
  }

  /** Returns the group that owns a key's shard, as confirmed by that group's leader. */
  async groupOf(key: string): Promise<number> {
    return (await (await this.#own()).explain(key)).group
  }

  /** Puts a random value under each key. */
  async putAll(kv: KV, bytes = 20): Promise<ReadonlyMap<string, string>> {
    const values = new Map(keys.map((key) => [key, Buffer.from(this.random.bytes(bytes / 2)).toString('hex')]))
    for (const [key, value] of values) await kv.put(key, value)
    return values
  }

  async checkAll(kv: KV, values: ReadonlyMap<string, string>): Promise<void> {
    const found = await kv.getMany([...values.keys()])
    expect(found.map((entry) => entry && text(entry.value))).to.deep.equal([...values.values()])
  }

  /** Shuts down a group's servers, and checks that exactly that group's keys become unavailable. */
  async checkShutDown(group: number, kv: KV, values: ReadonlyMap<string, string>): Promise<void> {
    const own = new Set<string>()
    for (const key of keys) if ((await this.groupOf(key)) === group) own.add(key)
    expect(own.size).to.be.within(1, keys.length - 1)
    this.shutDown(group)
    const reads = keys.map(async (key) => {
      try {
        return text((await kv.get(key, { timeoutMs: 2000 }))!.value) === values.get(key)
      } catch (error) {
        if (!isTransient(error, { idempotent: false })) throw error
        return null
      }
    })
    expect(await Promise.all(reads)).to.deep.equal(keys.map((key) => (own.has(key) ? null : true)))
    await this.startAgain(group)
  }

  /** Returns the server that leads the meta group in the highest term. */
  metaLeader(): number {
    const terms = this.servers.map(({ node }) => {
      const status = node.node?.status().groups.find(({ group }) => group === 0)
      return status?.role === 'leader' ? status.term : 0
    })
    return terms.indexOf(Math.max(...terms))
  }

  /** The servers that were started for each group. */
  get groups(): ReadonlyMap<number, readonly number[]> {
    return this.#serversOf
  }

  serversOf(group: number): readonly number[] {
    return this.#serversOf.get(group)!
  }

  /** Returns the size in bytes of a server's state database, over all groups. */
  stateBytes(server: number): number {
    const { node } = this.servers[server]!
    const { keys: stored, values } = node.disk.files.find(({ location }) => location.endsWith('/state'))!.view
    return stored.reduce((sum, key, at) => sum + key.length + values[at]!.length, 0)
  }

  /** Called whenever a server applies a step of a shard move. */
  onStep: (step: MoveEntry, server: number) => void = () => {}
}
