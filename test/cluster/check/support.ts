/** Whole nodes on simulated time and in-memory databases, and a way to make a replica differ from the others. */
import { toLatin1 } from '../../../src/base/bytes.js'
import { type Database, readPage } from '../../../src/engine/storage/leveldb/database.js'
import { valuePrefix } from '../../../src/engine/storage/state/state-layout.js'
import { RecordBatch, verified } from '../../../src/engine/storage/state/stored-record.js'
import { type CheckReport, type MemberOptions, type Node, openNode } from '../../../src/index.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { newSeed } from '../../support/seed.js'

/**
 * Replaces the last character of a key's stored value. With a valid checksum, that is what a stale value looks like,
 * and only a comparison can find it.
 */
export async function alterValue(state: Database, key: string, character: string, hasChecksum = true): Promise<void> {
  const records = await readPage(state, { gte: Buffer.of(0), lt: Buffer.of(0xff) }, 100_000)
  const matches = records.filter(([each]) => toLatin1(each).endsWith(valuePrefix + key))
  if (matches.length === 0) throw new Error(`The key ${key} has not been flushed`)
  const batch = state.batch()
  for (const [storedKey, stored] of matches) {
    const value = Buffer.from(verified(storedKey, stored))
    value.write(character, value.length - 1)
    if (hasChecksum) new RecordBatch(batch).put(toLatin1(storedKey), value)
    else batch.put(storedKey, Buffer.concat([value, stored.subarray(value.length)]))
  }
  await batch.write({ sync: true })
}

/** Lists what a report says of a group's replicas, such as `a equal, b odd rebuilt`. */
export function statesOf({ groups }: CheckReport, group: number): string {
  const { replicas } = groups.find((each) => each.group === group)!
  return replicas.map(({ node, state, isRebuilt }) => `${node} ${state}${isRebuilt ? ' rebuilt' : ''}`).join(', ')
}

export class SimulatedCluster {
  readonly runtime = new SimulatedRuntime({ seed: newSeed() })
  readonly network = new MemoryNetwork({ runtime: this.runtime, faults: { minDelayMs: 1, maxDelayMs: 3 } })
  readonly nodes = new Map<string, Node>()
  /** The log of all nodes. */
  readonly lines: string[] = []
  /** How long a write to a state database takes. */
  writeMs = 1
  /** The nodes whose writes to the state and log databases do not complete. */
  readonly hung = new Set<string>()
  /** Added to the wall clock of every node. */
  clockOffsetMs = 0
  readonly #databases = memoryDatabases()
  readonly #states = new Map<string, Database>()
  readonly #clients: Node[] = []
  readonly #options: Partial<MemberOptions>

  constructor(options: Partial<MemberOptions>) {
    this.#options = options
  }

  node(id: string): Node {
    return this.nodes.get(id)!
  }

  async start(id: string, options: Partial<MemberOptions> = {}): Promise<Node> {
    const process = this.runtime.process(`${id} at ${this.runtime.nowMs()}`)
    const wallClockMs = process.wallClockMs.bind(process)
    process.wallClockMs = () => wallClockMs() + this.clockOffsetMs
    const log = (level: string) => (line: string) => this.lines.push(`${level} ${line.replace('quorate node ', '')}`)
    const node = await openNode({
      id,
      location: `/simulated/${id}`,
      runtime: process,
      transport: this.network.transport(id),
      logger: { info: log('info'), warn: log('warn'), error: log('error') },
      openDatabase: async (location, databaseOptions) => {
        const database = await this.#databases(location, databaseOptions)
        const isState = location.endsWith('state')
        if (isState) this.#states.set(id, database)
        const batch = () => {
          const inner = database.batch()
          const write: typeof inner.write = async (...parameters) => {
            if (this.hung.has(id)) await this.until(() => !this.hung.has(id), 100)
            await Promise.all([inner.write(...parameters), this.runtime.sleep(isState ? this.writeMs : 1)])
          }
          return { ...inner, write }
        }
        return { ...database, batch }
      },
      ...this.#options,
      ...options,
    })
    this.nodes.set(id, node)
    return node
  }

  async stop(id: string): Promise<void> {
    const node = this.node(id)
    this.nodes.delete(id)
    await node.close()
  }

  async openClient(): Promise<Node> {
    const transport = this.network.transport(`client ${this.#clients.length}`)
    const client = await openNode({ role: 'client', seeds: [...this.nodes.keys()], transport, runtime: this.runtime })
    this.#clients.push(client)
    return client
  }

  alter(id: string, key: string, character: string, hasChecksum = true): Promise<void> {
    return alterValue(this.#states.get(id)!, key, character, hasChecksum)
  }

  leaderOf(group: number): string | undefined {
    const leads = (node: Node) => node.status().groups.some((each) => each.group === group && each.role === 'leader')
    return [...this.nodes.values()].find(leads)?.id
  }

  /** The number of rebuilds on each running node since it was started. */
  get rebuilds(): number[] {
    return [...this.nodes.keys()].sort().map((id) => this.node(id).status().corruption!.rebuilt)
  }

  async until(condition: () => unknown, stepMs = 5): Promise<void> {
    while (!condition()) await this.runtime.sleep(stepMs)
  }

  async close(): Promise<void> {
    this.network.heal()
    await Promise.all([...this.#clients, ...this.nodes.values()].map((node) => node.close()))
  }
}

/** Runs a test on a cluster whose nodes are named by the letters of `ids`. Its key `key` is flushed, in group 1. */
export async function withSimulatedCluster(
  ids: string,
  run: (cluster: SimulatedCluster) => Promise<void>,
  {
    groups = 1,
    replicas = ids.length,
    ...options
  }: Partial<MemberOptions> & { groups?: number; replicas?: number } = {},
): Promise<void> {
  const nodes = [...ids].map((id) => ({ id, address: id }))
  const cluster = new SimulatedCluster({
    bootstrap: { nodes, groups, replicas, shards: 4 },
    tuning: { flushAfterMs: 100 },
    ...options,
  })
  const scenario = async () => {
    await Promise.all(nodes.map(({ id }) => cluster.start(id)))
    const { kv, cluster: administration } = cluster.node('a')
    await kv.put('key', 'value')
    await administration.moveShard((await administration.explain('key')).shard, 1)
    await cluster.runtime.sleep(1500)
    await run(cluster)
  }
  try {
    await cluster.runtime.settle(scenario, { maxSimulatedMs: 1800_000 })
  } finally {
    await cluster.runtime.settle(cluster.close())
  }
}
