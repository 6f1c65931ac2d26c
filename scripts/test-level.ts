/**
 * `npm run test:level`: runs abstract-level's test suite against quorate/level on real clusters. It prints the totals
 * of each run, and exits with 1 if any assertion failed.
 *
 * Each run opens one cluster, and each of the roughly 1,300 databases that the suite creates is a new key prefix in it.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { type KV, openLocal } from '../src/index.js'
import { QuorateLevel } from '../src/level/index.js'
import { MemoryNetwork } from '../src/transport/memory.js'
import { runLevelSuite } from '../test/level/support/level-suite.js'
import { TestCluster } from '../test/support/cluster.js'
import { memoryDatabases } from '../test/support/memory-database.js'

const usage = `npm run test:level -- [options]
  --on A,B       memory: three nodes with two groups and four shards, in this process, on an in-memory network
                 tcp: three nodes on disk with the default 64 shards, accessed by a client over TCP on loopback
                 local: openLocal, on disk
                 default: all of them
  --layout A,B   colocated: each database is in one shard
                 spread: each database spans all shards, and batches are split
                 default: both`

interface Target {
  readonly kv: KV
  close(): Promise<void>
}

const targets: Readonly<Record<string, () => Promise<Target>>> = {
  memory: async () => {
    const network = new MemoryNetwork({ seed: 1 })
    const cluster = await TestCluster.open(3, {
      network,
      bootstrap: { groups: 2, shards: 4 },
      node: { openDatabase: memoryDatabases() },
    })
    return { kv: cluster.nodes.get('n1')!.kv, close: () => cluster.close() }
  },
  tcp: async () => {
    const cluster = await TestCluster.open(3)
    const client = await cluster.openClient()
    const close = async () => {
      await client.close()
      await cluster.close()
    }
    return { kv: client.kv, close }
  },
  local: async () => {
    const location = await mkdtemp(join(tmpdir(), 'quorate-level-'))
    const store = await openLocal({ location: join(location, 'data') })
    const close = async () => {
      await store.close()
      await rm(location, { recursive: true, force: true })
    }
    return { kv: store.kv, close }
  },
}

const layouts: Readonly<Record<string, (kv: KV, number: number, options: object) => QuorateLevel>> = {
  colocated: (kv, number, options) => new QuorateLevel(kv, { ...options, prefix: `{${number}}` }),
  spread: (kv, number, options) =>
    new QuorateLevel(kv, { ...options, prefix: `${number}/`, spread: true, crossShardBatch: 'split' }),
}

function select<T>(all: Readonly<Record<string, T>>, names: string | undefined, option: string): [string, T][] {
  return (names?.split(',') ?? Object.keys(all)).map((name) => {
    const found = all[name]
    if (found === undefined)
      throw new RangeError(`Expected --${option} to list some of ${Object.keys(all).join(', ')}, got "${name}"`)
    return [name, found]
  })
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: { on: { type: 'string' }, layout: { type: 'string' }, help: { type: 'boolean', default: false } },
  })
  if (values.help) {
    console.log(usage)
    return 0
  }
  let passes = 0
  let failures = 0
  for (const [targetName, open] of select(targets, values.on, 'on')) {
    for (const [layoutName, createDatabase] of select(layouts, values.layout, 'layout')) {
      const { kv, close } = await open()
      let databases = 0
      try {
        const { tests, assertions, failed, seconds } = await runLevelSuite({
          factory: (options = {}) => createDatabase(kv, databases++, options),
          onFailure: (test, assertion, error) => console.log(`not ok: ${test}: ${assertion}\n${error?.stack ?? ''}`),
        })
        const passed = assertions - failed
        console.log(
          `${targetName}, ${layoutName}: ${passed} of ${assertions} assertions passed, in ${tests} tests on ${databases} databases, ${seconds.toFixed(1)} s`,
        )
        passes += passed
        failures += failed + (assertions === 0 ? 1 : 0)
      } finally {
        await close()
      }
    }
  }
  console.log(`${passes} passed, ${failures} failed`)
  return failures === 0 ? 0 : 1
}

process.exitCode = await main()
