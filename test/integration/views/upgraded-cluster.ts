/**
 * A cluster in simulated time that may begin with a real member of the last release. It can be upgraded, can move
 * shards, and can be replaced by a restore of its backup.
 */
import { Writable } from 'node:stream'
import type { Node } from '../../../src/index.js'
import type { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { type Build, currentBuild } from '../../support/released-build.js'

const ids = ['a', 'b']

export class UpgradedCluster {
  /** A client of this build. A restore replaces it. */
  client!: Node
  isUpgraded = false
  readonly #runtime: SimulatedRuntime
  readonly #old: Build
  readonly #members = new Map<string, Node>()
  #network!: MemoryNetwork
  #databases = memoryDatabases()
  #shards = 3
  #processes = 0

  constructor(runtime: SimulatedRuntime, old: Build) {
    this.#runtime = runtime
    this.#old = old
  }

  /** Each cluster has one more shard than the one before, so a restore puts the keys into other shards. */
  async open(isUpgraded: boolean): Promise<void> {
    this.#network = new MemoryNetwork({ runtime: this.#runtime, faults: { minDelayMs: 1, maxDelayMs: 3 } })
    this.#databases = memoryDatabases(this.#runtime)
    this.#shards++
    this.isUpgraded = isUpgraded
    await Promise.all([this.#start('a', currentBuild), this.#start('b', isUpgraded ? currentBuild : this.#old)])
    this.client = await this.#openClient(currentBuild)
  }

  #newProcess() {
    return this.#runtime.process(`process ${this.#processes++}`)
  }

  async #start(id: string, { openNode }: Build): Promise<void> {
    const node = await openNode({
      id,
      location: `/simulated/${id}`,
      runtime: this.#newProcess(),
      transport: this.#network.transport(id),
      openDatabase: this.#databases,
      bootstrap: { nodes: ids.map((each) => ({ id: each, address: each })), groups: 2, shards: this.#shards },
      workers: 0,
    })
    this.#members.set(id, node)
    await node.ready()
  }

  #openClient({ openNode }: Build): Promise<Node> {
    const transport = this.#network.transport(`client ${this.#processes}`)
    return openNode({ role: 'client', seeds: ids, transport, runtime: this.#newProcess() })
  }

  /** Runs a function in a new client of the last release. */
  async withOldClient<Result>(run: (client: Node) => Promise<Result>): Promise<Result> {
    await using client = await this.#openClient(this.#old)
    return await run(client)
  }

  /** Restarts the member of the last release with this build. */
  async upgrade(): Promise<void> {
    await this.#members.get('b')!.close()
    await this.#start('b', currentBuild)
    this.isUpgraded = true
  }

  /** Moves every shard to one group. */
  async gather(group: number): Promise<void> {
    for (let shard = 0; shard < this.#shards; shard++) await this.client.cluster.moveShard(shard, group)
  }

  async restore(isUpgraded: boolean): Promise<void> {
    const chunks: Buffer[] = []
    const write = (chunk: Uint8Array, _encoding: string, done: () => void) => {
      chunks.push(Buffer.from(chunk))
      done()
    }
    await this.client.cluster.backup(new Writable({ write }))
    await this.close()
    await this.open(isUpgraded)
    await this.client.cluster.restore(async function* () {
      yield* chunks
    })
  }

  async close(): Promise<void> {
    await Promise.all([this.client, ...this.#members.values()].map((node) => node?.close()))
  }
}
