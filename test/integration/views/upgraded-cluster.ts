/**
 * A cluster in simulated time that may begin with a real member of 0.4.0, and so below the protocol version of guards.
 * It can be upgraded, can move shards, and can be replaced by a restore of its backup.
 */
import { Writable } from 'node:stream'
import { Seams } from '../../../sim/nodes/seams.js'
import type { Node } from '../../../src/index.js'
import { guardsOf } from '../../../src/kv/guard-backend.js'
import { Router } from '../../../src/shard/router.js'
import type { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { type Build, currentBuild } from '../../support/released-build.js'

const ids = ['a', 'b']
const waitLimitMs = 30_000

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

  /** Runs a function in a new client of 0.4.0. */
  async withOldClient<Result>(run: (client: Node) => Promise<Result>): Promise<Result> {
    await using client = await this.#openClient(this.#old)
    return await run(client)
  }

  /** Restarts the member of 0.4.0 with this build, and waits until the cluster has guarded its indexes. */
  async upgrade(): Promise<void> {
    await this.#members.get('b')!.close()
    await this.#start('b', currentBuild)
    // Only the cluster map says so, and no public call shows that field.
    const seams = new Seams()
    seams.replaceGetter(Router, 'protocolVersion', ({ map }, version) => {
      this.isUpgraded ||= map.hasGuardedIndexes === true
      return version
    })
    await this.until(() => guardsOf(this.client.kv) !== undefined && this.isUpgraded).finally(() => seams.remove())
  }

  async until(condition: () => boolean | Promise<boolean>): Promise<void> {
    const endMs = this.#runtime.nowMs() + waitLimitMs
    for (; !(await condition()); await this.#runtime.sleep(20))
      if (this.#runtime.nowMs() > endMs) throw new Error(`This does not become true: ${condition}`)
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
