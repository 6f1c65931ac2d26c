/**
 * ClusterLab provides lab 4's servers and clerks as whole nodes and real clients in a simulated world. Each is opened
 * with `openNode`.
 *
 * In the lab's terms, a clerk is a node with the role `client`, `maxraftstate` is the log size that triggers compaction
 * (−1: never), and the snapshot is the group's part of the state database. As in the lab, partitions separate servers,
 * and a clerk reaches either all servers or the ones it was created for.
 */

import { expect } from 'chai'
import { toOldState } from '../../../sim/nodes/old-state.js'
import { SimulatedNode } from '../../../sim/nodes/simulated-node.js'
import { SimulatedProcess } from '../../../sim/nodes/world.js'
import { Replica } from '../../../src/engine/replica.js'
import { areaPrefix, groupPrefix } from '../../../src/engine/storage/state/state-area.js'
import type { KV } from '../../../src/kv/kv.js'
import { quickTimers } from '../../support/timers.js'
import type { Lab } from './kv-helpers.js'
import { group, NodeLab, type NodeLabOptions } from './node-lab.js'

export interface ClusterLabOptions extends NodeLabOptions {
  readonly shards?: number
  /** The log size in bytes that triggers compaction, or null to never compact. */
  readonly maxRaftState: number | null
}

/** Clerks retry for an hour, which is effectively forever. */
const foreverMs = 3_600_000

/** State is flushed ten times as often as in production, because scenarios are short. */
const flushAfterMs = 500

const clientDisk = { syncMeanUs: 0, writeMeanUs: 0, readMeanUs: 0, rotateBytes: 1, compactMeanUs: 1 }

export class ClusterLab extends NodeLab implements Lab {
  readonly network: Lab['network']
  /** The test's own clock and randomness. */
  readonly runtime: SimulatedProcess
  readonly maxRaftState: number | null
  durationMs?: number
  /** The number of snapshots installed. */
  installs = 0
  readonly #clients: SimulatedNode[] = []
  #clerks = 0
  #partition: (() => void)[] = []
  #undoClerkPartitions: (() => void)[] = []

  constructor(options: ClusterLabOptions) {
    const { unreliable, maxRaftState } = options
    super({
      ...options,
      links: unreliable
        ? { delayMinUs: 100, delayMeanUs: 13_000, inOrder: false, lossRate: 0.1 }
        : // These links are slower than a data centre's, because the lab's clerks do about 100 operations per second.
          { delayMinUs: 500, delayMeanUs: 1500 },
      nodeOptions: {
        requestTimeoutMs: foreverMs,
        openTimeoutMs: foreverMs,
        attemptTimeoutMs: unreliable ? 100 : 1000,
        // The lab's service keeps no watch history, which would dominate the snapshot of a single key.
        tuning: {
          ...quickTimers,
          flushAfterMs,
          snapshotChunkBytes: 1024,
          historyBytes: 0,
          ...(maxRaftState === null ? {} : { compactLogBytes: maxRaftState }),
        },
      },
    })
    this.network = unreliable ? 'unreliable' : 'reliable'
    this.maxRaftState = maxRaftState
    this.runtime = new SimulatedProcess(this.world, 'tester', 1, 1)
    const onInstalled = () => this.installs++
    this.seams.replace(Replica, 'install', (install) => {
      return async function (manifest) {
        const isDone = await install.call(this, manifest)
        if (isDone) onInstalled()
        return isDone
      }
    })
  }

  override close(): void {
    for (const { process } of this.#clients) process?.kill()
    super.close()
  }

  /** Runs the scenario once every server is a member, because bootstrapping needs all initial members. */
  run(scenario: (lab: ClusterLab) => Promise<void>): Promise<void> {
    const begin = async () => {
      await this.eventually('the servers form a cluster', 30_000, () =>
        this.servers.every(({ node }) => node.state === 'up' && node.node?.status().state === 'member'),
      )
      await scenario(this)
    }
    return this.world.settle(begin(), foreverMs * 1000, 'the scenario')
  }

  override sleep(durationMs: number): Promise<void> {
    return new Promise((resolve) => {
      this.runtime.schedule(durationMs, resolve)
    })
  }

  /** Waits until the condition holds, and fails the test after `durationMs`. */
  async eventually(what: string, durationMs: number, condition: () => boolean): Promise<void> {
    expect(await this.until(condition, durationMs), `${what} within ${durationMs} ms`).to.equal(true)
  }

  /** Creates a clerk. With `to`, the clerk can reach only those servers. */
  async createClient(to?: readonly number[]): Promise<KV> {
    const { process, node } = await this.openClient(to)
    return inProcess(process!, node!.kv)
  }

  protected async openClient(to?: readonly number[]): Promise<SimulatedNode> {
    // Numbers are never reused, because the number seeds the clerk's randomness, including its session id.
    const number = ++this.#clerks
    const client = new SimulatedNode(
      this.environment,
      this.servers.length + number,
      `c${number}`,
      'client',
      clientDisk,
      1,
    )
    this.#clients.push(client)
    this.servers.forEach(({ node }, server) => {
      if (to === undefined || to.includes(server)) return
      this.#undoClerkPartitions.push(
        this.links.disconnect(client.address, node.address),
        this.links.disconnect(node.address, client.address),
      )
    })
    client.start()
    await this.eventually('a clerk finds a server', 10_000, () => client.state === 'up')
    return client
  }

  /** Closes all clerks created so far, which ends their sessions. */
  async closeClients(): Promise<void> {
    const clients = this.#clients.splice(0)
    for (const client of clients) client.close()
    await this.eventually('the clerks close', 10_000, () => clients.every(({ state }) => state === 'down'))
  }

  /** Partitions the servers into sides that cannot reach each other, replacing any earlier partition. */
  partition(...sides: readonly (readonly number[])[]): void {
    this.connectAll()
    for (const [at, side] of sides.entries()) {
      for (const other of sides.filter((_, otherAt) => otherAt !== at).flat()) {
        for (const server of side)
          this.#partition.push(
            this.links.disconnect(this.servers[server]!.node.address, this.servers[other]!.node.address),
          )
      }
    }
  }

  /** Lets every clerk reach every server. */
  connectClerks(): void {
    for (const undo of this.#undoClerkPartitions.splice(0)) undo()
  }

  connectAll(): void {
    for (const undo of this.#partition) undo()
    this.#partition = []
    for (let server = 0; server < this.servers.length; server++) this.connect(server)
  }

  /**
   * The lab's partitioner: about once a second, assigns each server randomly to one of two sides. Returns a function
   * that stops it and reconnects all servers.
   */
  partitionRepeatedly(): () => Promise<void> {
    let wanted = true
    const work = async () => {
      while (wanted) {
        const sides: [number[], number[]] = [[], []]
        for (let server = 0; server < this.servers.length; server++)
          sides[this.random.integer(0, 1) as 0 | 1].push(server)
        this.partition(...sides)
        const untilUs = this.world.nowUs + this.random.integer(1_000_000, 1_199_999)
        await this.until(() => !wanted || this.world.nowUs >= untilUs, 10_000)
      }
      this.connectAll()
    }
    const ended = work()
    return async () => {
      wanted = false
      await ended
    }
  }

  crashAll(): void {
    for (let server = 0; server < this.servers.length; server++) this.crash(server)
  }

  async restartAll(): Promise<void> {
    await Promise.all(this.servers.map((_, server) => this.restart(server)))
  }

  /** Waits for a leader, and returns the one with the highest term. */
  async leader(among = this.servers.map((_, server) => server)): Promise<number> {
    let best: number | null = null
    await this.eventually('a leader', 10_000, () => {
      let term = 0
      for (const server of among) {
        const core = this.up(server) ? this.servers[server]!.replica?.core : undefined
        if (core?.role !== 'leader' || core.term <= term) continue
        term = core.term
        best = server
      }
      return best !== null
    })
    return best!
  }

  /** Reads a key directly from a server's replica. */
  stateOf(server: number, key: string): { readonly value: string; readonly version: number } | undefined {
    const record = this.servers[server]!.replica?.machine.read(Buffer.from(key))
    return record && { value: Buffer.from(record.value).toString(), version: record.version }
  }

  /** Waits until all servers have the same applied index, and checks that they hold the same state for these keys. */
  async checkSameState(keys: Iterable<string>): Promise<void> {
    const applied = () => new Set(this.servers.map(({ replica }) => replica?.appliedIndex))
    await this.eventually('all servers reach the same applied index', 30_000, () => applied().size === 1)
    for (const key of new Set(keys)) {
      const states = this.servers.map((_, server) => this.stateOf(server, key))
      for (const state of states) expect(state, `key ${key}`).to.deep.equal(states[0])
    }
  }

  /** The size in bytes of the largest log on any server. */
  get largestRaftState(): number {
    return Math.max(...this.servers.map((_, server) => this.raftStateBytes(server)))
  }

  /**
   * Checks the lab's rule: with a limit, no log exceeds eight times the limit. Without one, no log was compacted and no
   * snapshot was sent.
   */
  checkSizes(): void {
    if (this.maxRaftState !== null) {
      expect(this.largestRaftState, 'bytes of the largest log').to.be.at.most(8 * this.maxRaftState)
      return
    }
    expect(this.installs, 'snapshots installed').to.equal(0)
    for (const { replica } of this.servers)
      if (replica !== null) expect(replica.core.firstIndex, 'first entry of a log').to.equal(1)
  }

  /** Waits for a flush, and returns the size of all records that a snapshot of this server's replica would contain. */
  async snapshotBytes(server: number): Promise<number> {
    await this.sleep(2 * flushAfterMs)
    const { disk } = this.servers[server]!.node
    const { keys, values } = disk.files.find(({ location }) => location.endsWith('/state'))!.view
    const area = areaPrefix(group, values[keys.indexOf(`${groupPrefix(group)}\xff`)]?.[1] ?? 0)
    let bytes = 0
    // A snapshot has the form that earlier releases stored.
    for (const [key, value] of toOldState(new Map(keys.map((key, at) => [key, values[at]!]))))
      if (key.startsWith(area)) bytes += key.length - area.length + value.length
    return bytes
  }
}

/** Wraps an async API of a node so that every call runs in the node's own simulated process. */
export function inProcess<Part extends object>(process: SimulatedProcess, part: Part): Part {
  const call = <Result>(work: () => Promise<Result>): Promise<Result> =>
    new Promise((resolve, reject) => {
      process.complete(0, () => {
        work().then(resolve, reject)
      })
    })
  return new Proxy(part, {
    get(target, name) {
      const method = target[name as keyof Part] as ((...parameters: unknown[]) => unknown) | undefined
      if (typeof method !== 'function') return method
      // These methods return synchronously, and their results run on the timers of the node's process.
      if (name === 'lease' || name === 'watch' || name === 'scan') return method.bind(target)
      return (...parameters: unknown[]) => call(async () => method.apply(target, parameters))
    },
  })
}
