/**
 * NodeLab is the base of the labs that need more than a Raft core. Its servers are whole nodes, with hosts, stores and
 * snapshots, in a simulated world.
 *
 * The lab's "Raft state" is the group's part of the log: its entries, hard state and log start. A crash is a
 * power loss, so unsynced writes may be lost, which is harsher than the lab's persister.
 */

import { scanLog } from '../../../sim/nodes/disk/stored-log.js'
import { type NetworkModel, SimulatedNetwork } from '../../../sim/nodes/network.js'
import { Seams } from '../../../sim/nodes/seams.js'
import { type NodeEnvironment, SimulatedNode } from '../../../sim/nodes/simulated-node.js'
import { World } from '../../../sim/nodes/world.js'
import { Writer } from '../../../src/base/codec.js'
import { Host } from '../../../src/engine/host.js'
import type { Replica } from '../../../src/engine/replica.js'
import { encodeState } from '../../../src/engine/storage/log/log-records.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

/** The group that a lab observes. */
export const group = 1
export const shards = 16

export interface NodeLabOptions {
  readonly seed: number
  readonly servers: number
  readonly unreliable: boolean
}

export interface NodeLabSettings extends NodeLabOptions {
  /** The number of shards. Default: `shards`. */
  readonly shards?: number
  readonly links: Partial<NetworkModel>
  /** Options for `openNode`, used for both servers and clients. */
  readonly nodeOptions: Readonly<Record<string, unknown>>
}

export interface LabServer {
  readonly node: SimulatedNode
  /** The server's replica of the group, or null while it is down. */
  replica: Replica | null
  undoDisconnects: (() => void)[]
}

const quietNetwork: NetworkModel = {
  delayMinUs: 100,
  delayMeanUs: 200,
  inOrder: true,
  lossRate: 0,
  repeatRate: 0,
  heldRate: 0,
  heldMaxUs: 0,
  flipRate: 0,
  crossesLives: false,
  peerStates: false,
  maxLinkBytes: 64 * 1024 * 1024,
}

const disk = { syncMeanUs: 200, writeMeanUs: 20, readMeanUs: 50, rotateBytes: 100_000, compactMeanUs: 100_000 }

export abstract class NodeLab {
  readonly world: World
  readonly random: SeededRandom
  readonly servers: LabServer[]
  protected readonly links: SimulatedNetwork
  readonly seams = new Seams()
  protected readonly environment: NodeEnvironment

  constructor({ seed, servers, links, nodeOptions, shards: shardCount = shards }: NodeLabSettings) {
    this.world = new World(seed)
    this.random = this.world.stream('lab')
    this.links = new SimulatedNetwork(this.world, { ...quietNetwork, ...links }, () => {})
    const names = Array.from({ length: servers }, (_, at) => `n${at + 1}`)
    const nodes = names.map((id) => ({ id, address: `sim-${id}` }))
    const bootstrap = { nodes, groups: 1, replicas: servers, shards: shardCount }
    this.environment = {
      world: this.world,
      network: this.links,
      options: ({ role, isSpare }) => ({
        ...nodeOptions,
        ...(role === 'member' && !isSpare ? { bootstrap } : { seeds: nodes.map(({ address }) => address) }),
      }),
      count: () => {},
      trace: () => {},
      violation: (invariant, message) => this.world.fail(new Error(`${invariant}: ${message}`)),
      hasCorruptData: () => false,
      onStored: () => {},
    }
    this.servers = names.map((name, at) => ({
      node: new SimulatedNode(this.environment, at, name, 'initial', disk, 1),
      replica: null,
      undoDisconnects: [],
    }))
    const onReplica = (replica: Replica) => this.onReplica(replica)
    this.seams.replace(Host, 'add', (add) => {
      return function (replica) {
        onReplica(replica)
        return add.call(this, replica)
      }
    })
    // Labs run no jobs, and closing a job runner would remove a directory on the real file system.
    this.seams.replace(JobRunner, 'close', () => async () => {})
    for (const { node } of this.servers) node.start()
  }

  /** Advances simulated time. */
  abstract sleep(durationMs: number): Promise<unknown>

  /** Polls a condition every 5 ms, and returns whether it became true within `durationMs`. */
  async until(condition: () => boolean, durationMs: number): Promise<boolean> {
    const endUs = this.world.nowUs + durationMs * 1000
    while (!condition()) {
      if (this.world.nowUs >= endUs) return false
      await this.sleep(5)
    }
    return true
  }

  protected onReplica(replica: Replica): void {
    const server = this.currentServer()
    if (server !== undefined && replica.group === group) server.replica = replica
  }

  /** Returns the server whose code is currently running. */
  protected currentServer(): LabServer | undefined {
    return this.servers.find(({ node }) => node.process !== null && node.process === this.world.current)
  }

  close(): void {
    for (const { node } of this.servers) node.process?.kill()
    this.seams.remove()
  }

  up(server: number): boolean {
    return this.servers[server]!.node.process !== null
  }

  connected(server: number): boolean {
    return this.up(server) && this.servers[server]!.undoDisconnects.length === 0
  }

  disconnect(server: number): void {
    const { node, undoDisconnects } = this.servers[server]!
    for (const { node: other } of this.servers) {
      if (other === node) continue
      undoDisconnects.push(
        this.links.disconnect(node.address, other.address),
        this.links.disconnect(other.address, node.address),
      )
    }
  }

  connect(server: number): void {
    for (const undo of this.servers[server]!.undoDisconnects.splice(0)) undo()
  }

  /** Crashes a server as a power loss would. */
  crash(server: number): void {
    this.servers[server]!.node.crash(true)
    this.servers[server]!.replica = null
  }

  async restart(server: number): Promise<void> {
    const { node } = this.servers[server]!
    node.start()
    if (!(await this.until(() => node.state === 'up', 10_000))) throw new Error(`${node.name} did not open within 10 s`)
  }

  /** Returns the size in bytes of the group's live records in a server's log. */
  raftStateBytes(server: number): number {
    const { node } = this.servers[server]!
    const log = scanLog(node.disk, node.logLocation)?.logs.get(group)
    if (log === undefined) return 0
    const state = new Writer()
    encodeState(state, log.state())
    return state.length + log.table.bytes
  }
}
