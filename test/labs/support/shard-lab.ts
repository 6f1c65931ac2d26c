/**
 * ShardLab: lab 5's groups of three servers, its controllers and its clerks, on whole nodes in a simulated world.
 *
 * In the lab's words: a group joins when three more nodes do, since the cluster then gets one more by itself; it leaves
 * by `removeGroup`, and its nodes by `remove`. Whoever leads the meta group is the controller, and `Num` is what the
 * map counts. The meta group lives with group 1, where the lab's controller has a server that never fails. Keys are
 * `k0` to `k59`, in 12 shards.
 */
import { expect } from 'chai'
import { SimulatedNode } from '../../../sim/nodes/simulated-node.js'
import { QuorateError } from '../../../src/base/errors.js'
import type { Administration } from '../../../src/cluster/administration.js'
import { shardOf } from '../../../src/engine/kv/codec/command.js'
import type { MoveEntry } from '../../../src/engine/kv/codec/move-entry.js'
import type { KV } from '../../../src/engine/kv/kv.js'
import { Moves } from '../../../src/engine/machine/moves.js'
import { Replica } from '../../../src/engine/replica.js'
import { ClusterLab, inProcess } from './cluster-lab.js'
import { text } from './kv-helpers.js'

export const labShards = 12
export const keys = Array.from({ length: 60 }, (_, number) => `k${number}`)
export const shardOfKey = (key: string) => shardOf(Buffer.from(key), labShards)

export interface ShardLabOptions {
  readonly seed: number
  readonly unreliable?: boolean
  readonly maxRaftState?: number
  /** Default: as many as in the lab. */
  readonly shards?: number
}

const serversPerGroup = 3
const disk = { syncMeanUs: 200, writeMeanUs: 20, readMeanUs: 50, rotateBytes: 100_000, compactMeanUs: 100_000 }
/** For what the cluster does by itself. */
const patienceMs = 120_000

export class ShardLab extends ClusterLab {
  #administration: Administration | null = null
  /** By group: the servers that were started for it. */
  readonly #serversOf = new Map([[1, [0, 1, 2]]])

  constructor({ seed, unreliable = false, maxRaftState, shards = labShards }: ShardLabOptions) {
    super({ seed, servers: serversPerGroup, unreliable, maxRaftState: maxRaftState ?? null, shards })
    const tell = (step: MoveEntry) => {
      const server = this.serverNow()
      if (server !== undefined) this.onStep(step, this.servers.indexOf(server))
    }
    this.seams.replace(Moves, 'apply', (apply) => {
      return function (entry, timeMs) {
        const result = apply.call(this, entry, timeMs)
        tell(entry)
        return result
      }
    })
  }

  /** Leaders hear so much later what has become of their entries: slow disks, or members that are far away. */
  delayCommits(delayMs: number, isMeant: (entry: Uint8Array) => boolean = () => true): void {
    const later = (task: () => void) => (this.serverNow()?.node.process ?? this.runtime).schedule(delayMs, task)
    this.seams.replace(Replica, 'propose', (propose) => {
      return function (entry, reply) {
        propose.call(this, entry, isMeant(entry) ? (...told) => void later(() => reply(...told)) : reply)
      }
    })
  }

  /** One of the lab's controllers: any number may be at work. */
  async controller(): Promise<Administration> {
    const { process, node } = await this.openClient()
    return inProcess(process!, node!.cluster)
  }

  async #own(): Promise<Administration> {
    this.#administration ??= await this.controller()
    return this.#administration
  }

  /** By group: its shards, as the map has it. */
  async sizes(): Promise<ReadonlyMap<number, number>> {
    const found = await (await this.#own()).groups()
    return new Map(found.map(({ group, shards }) => [group, shards]))
  }

  /** Who was to begin a group may be gone: then another one has come in its place. */
  async latestGroup(): Promise<number> {
    return Math.max(...(await this.sizes()).keys())
  }

  /** Waits until each group has all its members again: with less it cannot do without another one. */
  async whole(): Promise<void> {
    const isSo = async () => {
      const all = this.servers.flatMap(({ node }) => node.node?.status().groups ?? [])
      const led = all.filter(({ role, voters }) => role === 'leader' && voters.length === serversPerGroup)
      return [0, ...(await this.sizes()).keys()].every((id) =>
        led.some(({ group, live }) => group === id && live === 3),
      )
    }
    await this.waitFor(() => 'all members', isSo)
  }

  /** Waits for so many groups that have equally many shards, but for one. */
  async balanced(groups: number): Promise<void> {
    let sizes: number[] = []
    const isSo = async () => {
      sizes = [...(await this.sizes()).values()]
      return sizes.length === groups && Math.max(...sizes) - Math.min(...sizes) <= 1
    }
    await this.waitFor(() => `${groups} groups, there are ${sizes}`, isSo)
  }

  async waitFor(what: () => string, condition: () => Promise<boolean>, limitMs = patienceMs): Promise<void> {
    const endMs = this.runtime.nowMs() + limitMs
    while (!(await condition())) {
      if (this.runtime.nowMs() > endMs) throw new Error(`waited ${limitMs} ms for ${what()}`)
      await this.sleep(20)
    }
  }

  /** Starts the servers of one more group, and waits until it has its shards. Resolves to its number. */
  async join(): Promise<number> {
    const before = new Set((await this.sizes()).keys())
    const started = this.startServers()
    await this.balanced(before.size + 1)
    const group = [...(await this.sizes()).keys()].find((id) => !before.has(id))!
    this.#serversOf.set(group, started)
    return group
  }

  /** So many servers more; the cluster does the rest. */
  startServers(count = serversPerGroup): number[] {
    return Array.from({ length: count }, () => {
      const at = this.servers.length
      const node = new SimulatedNode(this.environment, at, `n${at + 1}`, 'spare', disk, 1)
      this.servers.push({ node, replica: null, undoCuts: [] })
      node.start()
      return at
    })
  }

  /** A group gives away its shards, and is no more. */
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

  /** The group of a key's shard, as its own leader says. */
  async groupOf(key: string): Promise<number> {
    return (await (await this.#own()).explain(key)).group
  }

  /** Puts each key once, with a value that nobody guesses. */
  async putAll(kv: KV, bytes = 20): Promise<ReadonlyMap<string, string>> {
    const values = new Map(keys.map((key) => [key, Buffer.from(this.random.bytes(bytes / 2)).toString('hex')]))
    for (const [key, value] of values) await kv.put(key, value)
    return values
  }

  async checkAll(kv: KV, values: ReadonlyMap<string, string>): Promise<void> {
    const found = await kv.getMany([...values.keys()])
    expect(found.map((entry) => entry && text(entry.value))).to.deep.equal([...values.values()])
  }

  /** With a group's servers down, the keys of all others are there, and none of its own. */
  async checkShutDown(group: number, kv: KV, values: ReadonlyMap<string, string>): Promise<void> {
    const own = new Set<string>()
    for (const key of keys) if ((await this.groupOf(key)) === group) own.add(key)
    expect(own.size).to.be.within(1, keys.length - 1)
    this.shutDown(group)
    const asked = keys.map(async (key) => {
      try {
        return text((await kv.get(key, { timeoutMs: 2000 }))!.value) === values.get(key)
      } catch (error) {
        if (!(error instanceof QuorateError && error.retryable)) throw error
        return null
      }
    })
    expect(await Promise.all(asked)).to.deep.equal(keys.map((key) => (own.has(key) ? null : true)))
    await this.startAgain(group)
  }

  /** The server that leads the meta group, by the latest term. */
  metaLeader(): number {
    const terms = this.servers.map(({ node }) => {
      const status = node.node?.status().groups.find(({ group }) => group === 0)
      return status?.role === 'leader' ? status.term : 0
    })
    return terms.indexOf(Math.max(...terms))
  }

  /** By group: the servers that were started for it. */
  get groups(): ReadonlyMap<number, readonly number[]> {
    return this.#serversOf
  }

  serversOf(group: number): readonly number[] {
    return this.#serversOf.get(group)!
  }

  /** Bytes of all that a server stores of all groups' states. */
  stateBytes(server: number): number {
    const { node } = this.servers[server]!
    const { keys: stored, values } = node.disk.files.find(({ location }) => location.endsWith('/state'))!.view
    return stored.reduce((sum, key, at) => sum + key.length + values[at]!.length, 0)
  }

  /** Tells of each step of a move that a server applies, by the server that does. */
  onStep: (step: MoveEntry, server: number) => void = () => {}
}
