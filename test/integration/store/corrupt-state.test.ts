/** Damages the real LevelDB files of some nodes, and checks what callers see and that the cluster heals itself. */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { PassThrough, Readable, Writable } from 'node:stream'
import { buffer } from 'node:stream/consumers'
import { expect } from 'chai'
import { verifyFiles } from '../../../src/engine/storage/leveldb/corruption/verify-files.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { CorruptionError, type MemberOptions, type Node, openLocal } from '../../../src/index.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import {
  failNextCompaction,
  flipBitInCheckpoints,
  flipBitInRecords,
  flipBitInTables,
  listTables,
  loseRecords,
  makeEntriesUnreadable,
  tablesOf,
  valueRecord,
} from '../../engine/support/state-damage.js'
import { TestCluster } from '../../support/cluster.js'
import { failureOf, until } from '../../support/conditions.js'
import { isStock } from '../../support/leveldb-build.js'
import { quickTimers } from '../../support/timers.js'

const count = 60
const keyOf = (number: number) => `key/${String(number).padStart(2, '0')}`
/** Exactly four values fill a block of 4 KiB, wherever it begins. With 1,000 bytes, that would depend on their keys. */
const bytesOf = (number: number) => createHash('shake256', { outputLength: 1100 }).update(String(number)).digest()
const numbers = Array.from({ length: count }, (_, number) => number)
const markerOf = (number: number) => bytesOf(number).subarray(400, 432)
const bad = 17
/** These keys follow each other in one shard, so at least one of them is not the last of its block. */
const neighbours = [5, 9]

type Damage = (location: string) => Promise<unknown>
const inRecord =
  (number: number): Damage =>
  (location) =>
    flipBitInRecords(location, 1, valueRecord(keyOf(number)))
const inTable =
  (number: number): Damage =>
  (location) =>
    flipBitInTables(location, markerOf(number))

interface Setup {
  readonly size?: number
  readonly groups?: number
  readonly usesTcp?: boolean
  readonly tuning?: MemberOptions['tuning']
}

/** A cluster with `count` keys. Its logs are short, so that no state can be rebuilt from its own log. */
class Scene {
  readonly cluster: TestCluster
  /** The lines that the nodes have logged since they were started again. */
  readonly lines: string[] = []
  readonly #options: Partial<MemberOptions>

  constructor(cluster: TestCluster, options: Partial<MemberOptions>) {
    this.cluster = cluster
    this.#options = options
  }

  node(id: string): Node {
    return this.cluster.nodes.get(id)!
  }

  location(id: string): string {
    return join(this.cluster.directory, id)
  }

  async start(id: string): Promise<void> {
    const log = (text: string) => void this.lines.push(`${id}: ${text}`)
    await this.cluster.start(id, { ...this.#options, logger: { info: log, warn: log, error: log } })
  }

  /** Stops the nodes once they have applied everything, damages them, and starts them again. */
  async damage(damages: Readonly<Record<string, Damage>>): Promise<void> {
    await until(() => {
      const all = [...this.cluster.nodes.values()].map((node) => node.status().groups)
      return all.every((groups) => groups.every(({ appliedIndex }, at) => appliedIndex === all[0]![at]!.lastIndex))
    })
    await Promise.all(Object.keys(damages).map((id) => this.cluster.stop(id)))
    for (const [id, damage] of Object.entries(damages)) await damage(this.location(id))
    await Promise.all(Object.keys(damages).map((id) => this.start(id)))
  }

  async lead(id: string, group = 1): Promise<void> {
    await this.node(id).cluster.transfer(group, id)
  }

  /** Waits until the nodes have rebuilt a replica, and checks that every replica then has every key. */
  async healed(...ids: string[]): Promise<void> {
    const isRebuilt = (id: string) => this.lines.some((line) => line.startsWith(id) && line.includes('was rebuilt'))
    const nodes = [...this.cluster.nodes.values()]
    await until(
      () => ids.every(isRebuilt) && nodes.every((node) => node.status().failedReplicas?.length === 0),
      () => this.lines,
    )
    for (const node of nodes) {
      await node.ready()
      await expectAllKeys(node, 'stale')
      expect(node.status()).to.deep.include({ failure: null, failedReplicas: [] })
    }
  }
}

async function withScene({ size = 3, groups = 1, usesTcp, tuning }: Setup, run: (scene: Scene) => Promise<void>) {
  const node = {
    tuning: { ...quickTimers, compactLogEntries: 8, flushAfterMs: 20, snapshotChunkBytes: 8192, ...tuning },
  }
  const network = usesTcp ? {} : { network: new MemoryNetwork() }
  const cluster = await TestCluster.open(size, { ...network, bootstrap: { groups, shards: 4 }, node })
  try {
    for (const number of numbers) await cluster.nodes.get('n1')!.kv.put(keyOf(number), bytesOf(number))
    await run(new Scene(cluster, node))
  } finally {
    await cluster.close()
  }
}

async function expectAllKeys({ kv }: Pick<Node, 'kv'>, consistency: 'stale' | 'linearizable' = 'linearizable') {
  const found = await Promise.all(numbers.map((number) => kv.get(keyOf(number), { consistency })))
  expect(found.map((entry) => entry && Buffer.from(entry.value))).to.deep.equal(numbers.map(bytesOf))
}

async function keysOf(entries: AsyncIterable<{ readonly key: Uint8Array }>): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of entries) keys.push(Buffer.from(key).toString())
  return keys
}

async function expectCompleteBackup(scene: Scene, { cluster }: Pick<Node, 'cluster'>): Promise<void> {
  const stream = new PassThrough()
  const [bytes] = await Promise.all([buffer(stream), cluster.backup(stream)])
  await using restored = await openLocal({ location: join(scene.cluster.directory, 'restored'), shards: 4 })
  await restored.restore(() => Readable.from([bytes]))
  await expectAllKeys(restored)
}

const range = { prefix: 'key/' }

describe('a corrupt record on one replica of three', () => {
  const calls: Record<string, (node: Node, scene: Scene) => Promise<unknown>> = {
    'linearizable gets': (node) => expectAllKeys(node),
    'a scan': async ({ kv }) => expect(await keysOf(kv.scan(range))).to.deep.equal(numbers.map(keyOf)),
    'a stale scan of keys only': async ({ kv }) =>
      expect(await keysOf(kv.scan({ ...range, keysOnly: true, consistency: 'stale' }))).to.have.length(count),
    'a backup': (node, scene) => expectCompleteBackup(scene, node),
    'a batch of writes, each of which is applied once': async ({ kv }, scene) => {
      await Promise.all([kv.increment('counter'), kv.put(keyOf(bad), bytesOf(bad)), kv.increment('counter')])
      await scene.healed('n1')
      for (const node of scene.cluster.nodes.values()) {
        await until(async () => (await node.kv.get('counter', { consistency: 'stale' }))?.version === 2)
        expect(await node.kv.get(keyOf(bad), { consistency: 'stale' })).to.include({ version: 2 })
      }
    },
  }
  for (const [name, call] of Object.entries(calls))
    it(`is invisible to ${name}`, () =>
      withScene({}, async (scene) => {
        await scene.damage({ n1: inRecord(bad) })
        await scene.lead('n1')
        await call(scene.node('n1'), scene)
        await scene.healed('n1')
        expect(scene.lines.join('\n'))
          .to.include(`"${keyOf(bad)}"`)
          .and.not.include('aside')
      }))

  const internal: Record<string, (key: string) => boolean> = {
    'the applied index': (key) => key.endsWith('\xff\xffa'),
    'the log time': (key) => key.endsWith('\xff\xfft'),
    "the shards' revisions": (key) => key.length === 4 && key[3] === '\x00',
    'the deduplication records': (key) => key[1] === '\x00' && key[3] === '\x02',
    'the expiry index': (key) => key[1] === '\x00' && key[3] === '\x05',
    'the watch history': (key) => key[1] === '\x00' && key[3] === '\x03',
  }
  for (const [name, matches] of Object.entries(internal))
    it(`is repaired in ${name}`, () =>
      withScene({ tuning: { sessionTtlMs: name.includes('deduplication') ? 4000 : 600_000 } }, async (scene) => {
        const { kv } = scene.node('n2')
        await using watch = kv.watch({ key: 'other' })
        await watch.ready
        const { cursor } = watch
        await kv.put('other', 'value', { ttlMs: 600_000 })
        await scene.damage({ n1: (location) => flipBitInRecords(location, 1, matches) })
        await scene.lead('n1')
        await using resumed = kv.watch({ key: 'other', cursor })
        for await (const event of resumed) {
          expect(event).to.include({ type: 'put' })
          break
        }
        await kv.put('new', 'value')
        await scene.healed('n1')
      }))

  it('is repaired in the cluster map', () =>
    withScene({}, async (scene) => {
      await scene.damage({ n1: (location) => flipBitInRecords(location, 0, (key) => key.includes('\xff\xffv')) })
      await scene.healed('n1')
    }))

  it('is repaired in the pointer to the state', () =>
    withScene({}, async (scene) => {
      await scene.damage({ n1: inRecord(bad) })
      await expectAllKeys(scene.node('n1'), 'stale')
      await scene.healed('n1')
      scene.lines.length = 0
      await scene.damage({ n1: (location) => flipBitInRecords(location, 1, (key) => key === '\xff') })
      await scene.healed('n1')
    }))

  it('is not assumed if the disk is full', () =>
    withScene({}, async (scene) => {
      const full = Object.assign(new Error('IO error: 000009.ldb: No space left on device'), { code: 'LEVEL_IO_ERROR' })
      const openDatabase: typeof openLevel = async (location, options) => {
        const database = await openLevel(location, options)
        const batch = () => ({ ...database.batch(), write: () => Promise.reject(full) })
        return location.endsWith('state') ? { ...database, batch } : database
      }
      await scene.cluster.stop('n1')
      const node = await scene.cluster.start('n1', { openDatabase, tuning: { flushAfterMs: 20 } })
      await scene.node('n2').kv.put('other', 'value')
      await until(() => node.status().failure !== null)
      expect(node.status()).to.deep.include({ failureScope: 'node', failedReplicas: [] })
    }))

  /** A snapshot never reads a value that was overwritten, so only a verification of the tables finds this damage. */
  async function damageOldVersion(scene: Scene): Promise<void> {
    await scene.node('n1').kv.put('other', bytesOf(count))
    await scene.damage({ n1: tablesOf })
    await scene.node('n1').kv.delete('other')
    await scene.damage({ n1: inTable(count) })
  }

  for (const place of ['record', 'table'])
    it(`is not passed on in a snapshot, if it is in a ${place}`, () =>
      withScene({}, async (scene) => {
        await (place === 'table' ? damageOldVersion(scene) : scene.damage({ n1: inRecord(bad) }))
        await scene.cluster.stop('n3')
        await scene.lead('n1')
        for (const number of numbers) await scene.node('n2').kv.put('other', `${number}`)
        await scene.start('n3')
        await scene.healed('n1')
        expect(scene.lines.filter((line) => line.startsWith('n3') && line.includes('corrupt'))).to.deep.equal([])
      }))

  for (const [place, damageOf] of Object.entries({ record: inRecord, table: inTable }))
    it(`is not passed on in a move, if it is in a ${place}`, () =>
      withScene({ groups: 2 }, async (scene) => {
        const { cluster } = scene.node('n2')
        const shardOfKey = (number: number) => shardOf(Buffer.from(keyOf(number)), 4)
        // The move reads no record of shard 2, so only a verification of the tables finds damage there.
        const damaged = numbers.find((number) => shardOfKey(number) === (place === 'table' ? 2 : 0))!
        await scene.damage({ n1: damageOf(damaged) })
        await scene.lead('n1')
        await cluster.moveShard(0, 2)
        await scene.healed('n1')
      }))

  it('fails a backup with a retryable error if its checkpoint has outlived the damaged database', () =>
    withScene({ groups: 2 }, async (scene) => {
      const lastOf = (shard: number) => numbers.findLast((number) => shardOf(Buffer.from(keyOf(number)), 4) === shard)!
      await scene.damage({ n1: tablesOf })
      for (const group of [1, 2]) await scene.lead('n1', group)
      let resume: (() => void) | undefined
      const stalling = new Writable({
        highWaterMark: 1,
        write(_chunk, _encoding, done) {
          if (resume === undefined) resume = done
          else done()
        },
      })
      const failure = failureOf(scene.node('n2').cluster.backup(stalling))
      await until(() => resume !== undefined)
      // The damage is in the second group, so the replica of the first is still healthy when it stops.
      await flipBitInCheckpoints(scene.location('n1'), markerOf(lastOf(3)))
      await scene.node('n2').cluster.check()
      await scene.healed('n1')
      await flipBitInCheckpoints(scene.location('n1'), markerOf(lastOf(2)))
      resume!()
      expect(await failure).to.include({ code: 'UNAVAILABLE', retryable: true })
      await expectCompleteBackup(scene, scene.node('n2'))
    }))

  it('stays marked over a restart, during which the replica still votes', () =>
    withScene({}, async (scene) => {
      const network = scene.cluster.network!
      const [first, ...others] = scene.cluster.addresses
      await scene.damage({ n1: inRecord(bad) })
      for (const other of others) network.cut(first!, other)
      const read = (number: number) =>
        failureOf(scene.node('n1').kv.get(keyOf(number), { consistency: 'stale', timeoutMs: 100 }))
      expect(await read(bad)).to.include({ code: 'TIMEOUT' })
      await scene.cluster.stop('n1')
      await scene.start('n1')
      expect(scene.node('n1').status().groups[1]).to.include({ isCorrupt: true })
      expect(await read(0)).to.include({ code: 'TIMEOUT' })
      await scene.cluster.stop('n3')
      network.heal()
      await scene.node('n2').kv.put('other', 'value')
      await scene.healed('n1')
    }))
})

describe('a record that one replica has lost without a trace', () => {
  const name = numbers.map(keyOf).findLast((key) => shardOf(Buffer.from(key), 4) === 0)!
  const indexEntry = (key: string) => key.slice(1) === `\x00\x00\x01${name}`
  const copies = {
    move: (scene: Scene) => scene.node('n2').cluster.moveShard(0, 2),
    backup: (scene: Scene) => expectCompleteBackup(scene, scene.node('n2')),
    snapshot: async (scene: Scene) => {
      await scene.cluster.stop('n3')
      for (const number of numbers) await scene.node('n2').kv.put(`{${name}}`, `${number}`)
      await scene.start('n3')
    },
  }
  for (const [copy, record] of [
    ['move', 'value'],
    ['move', 'index entry'],
    ['backup', 'value'],
    ['snapshot', 'index entry'],
  ] as const)
    it(`is not missing from a ${copy}, if it is the ${record}`, () =>
      withScene({ groups: 2 }, async (scene) => {
        await scene.damage({
          n1: (location) => loseRecords(location, 1, record === 'value' ? valueRecord(name) : indexEntry),
        })
        await scene.lead('n1')
        await copies[copy](scene)
        await scene.healed('n1')
      }))

  it('does not make it apply its log twice, if it is the applied index', () =>
    withScene({ tuning: { compactLogEntries: 1000 } }, async (scene) => {
      await scene.damage({ n1: (location) => loseRecords(location, 1, (key) => key.endsWith('\xff\xffa')) })
      await scene.healed('n1')
    }))
})

describe('corrupt records on several replicas', () => {
  for (const [place, damageOf] of Object.entries({ records: inRecord, tables: inTable }))
    it(`are repaired in the ${place} of two replicas of three at once`, () =>
      withScene({}, async (scene) => {
        await scene.damage({ n1: damageOf(3), n2: damageOf(40) })
        await scene.lead('n1')
        await Promise.all([3, 40].map((number) => scene.node('n3').kv.put(keyOf(number), bytesOf(number))))
        await scene.healed('n1', 'n2')
      }))

  it('are repaired when every node has a corrupt table, each in a different group', () =>
    withScene({ groups: 3 }, async (scene) => {
      const [one, two, three] = [0, 1, 2].map((shard) =>
        inTable(numbers.filter((number) => shardOf(Buffer.from(keyOf(number)), 4) === shard)[6]!),
      )
      await scene.damage({ n1: one!, n2: two!, n3: three! })
      await expectAllKeys(scene.node('n1'), 'stale')
      await scene.healed('n1', 'n2', 'n3')
    }))

  it('fail only their own keys if all three replicas have one', () =>
    withScene({}, async (scene) => {
      await scene.damage({ n1: inRecord(bad), n2: inRecord(bad), n3: inRecord(bad) })
      expect(await failureOf(scene.node('n1').kv.get(keyOf(bad)))).to.include({ code: 'CORRUPTION' })
      await expectLastCopy(scene.node('n1'))
      // A replica that has not heard from n3 yet would wait for it, because it might be healthy.
      await until(() => ['n1', 'n2'].every((id) => scene.node(id).status().failedReplicas?.[0]?.isLastCopy))
      await scene.cluster.stop('n3')
      await expectLastCopy(scene.node('n1'))
    }))
})

/** Checks that only the calls that need the key `bad` fail, also if they are sent together with others. */
async function expectLastCopy({ kv }: Node, isWholeBlock = false): Promise<void> {
  const writes = [kv.put('before', 'value'), kv.put(keyOf(bad), 'value'), kv.put('after', 'value')]
  const [before, write, after] = await Promise.all(writes.map(failureOf))
  const reads = await Promise.all(numbers.map((number) => failureOf(kv.get(keyOf(number)))))
  const unreadable = numbers.filter((number) => reads[number] instanceof CorruptionError)
  expect(unreadable)
    .to.include(bad)
    .and.have.length(isWholeBlock ? 4 : 1)
  expect([before, after, ...reads.toSpliced(unreadable[0]!, unreadable.length)].filter(Boolean)).to.deep.equal([])
  const scanError = await failureOf(keysOf(kv.scan(range)))
  expect(scanError).to.be.instanceOf(CorruptionError)
  for (const error of isWholeBlock ? [write, reads[bad]] : [write, reads[bad], scanError]) {
    expect(error)
      .to.be.instanceOf(CorruptionError)
      .and.deep.include({ code: 'CORRUPTION', key: Buffer.from(keyOf(bad)) })
    expect(`${error}`).to.include(`"${keyOf(bad)}"`)
  }
}

describe('a corrupt record in the only replica', () => {
  it('fails only the calls that need it, and nothing is deleted', () =>
    withScene({ size: 1 }, async (scene) => {
      await scene.damage({ n1: inTable(bad) })
      const tables = await listTables(scene.location('n1'))
      await expectLastCopy(scene.node('n1'), !isStock)
      expect(await failureOf(scene.node('n1').cluster.backup(new PassThrough().resume()))).to.include({
        code: 'CORRUPTION',
      })
      expect(scene.node('n1').status().failedReplicas?.[0]).to.include({ group: 1, stage: 'corrupt' })
      expect(tables.every(existsSync)).to.equal(true)
    }))

  it('does not keep other keys from expiring', () =>
    withScene({ size: 1 }, async (scene) => {
      for (const key of ['{a}1', '{a}2']) await scene.node('n1').kv.put(key, 'value', { ttlMs: 1000 })
      await scene.damage({ n1: (location) => flipBitInRecords(location, 1, valueRecord('{a}1')) })
      const { kv } = scene.node('n1')
      await until(async () => (await kv.get('{a}2')) === undefined)
      await kv.put('other', 'value')
    }))

  it('leaves stale reads, and no half of an entry, if an entry cannot be applied', () =>
    withScene({ size: 1 }, async (scene) => {
      const shardOfKey = (key: string) => shardOf(Buffer.from(key), 4)
      const other = numbers.map(keyOf).find((key) => shardOfKey(key) !== shardOfKey(keyOf(0)))!
      const sizeRecord = (key: string) => key.slice(1) === `\x00${String.fromCharCode(shardOfKey(other))}\xfe`
      await scene.damage({ n1: (location) => flipBitInRecords(location, 1, sizeRecord) })
      const writes = [keyOf(0), other].map((key) => failureOf(scene.node('n1').kv.put(key, 'changed')))
      for (const error of await Promise.all(writes)) expect(`${error}`).to.include('The size record')
      await scene.cluster.stop('n1')
      await scene.start('n1')
      await until(() => scene.node('n1').status().failure !== null)
      await expectAllKeys(scene.node('n1'), 'stale')
      expect(await failureOf(scene.node('n1').kv.get(keyOf(0)))).to.include({ code: 'CORRUPTION' })
    }))
})

describe('a corrupt file of the state database', () => {
  async function expectCleanFiles(scene: Scene): Promise<void> {
    await scene.healed('n1')
    expect(await verifyFiles(join(scene.location('n1'), 'state'))).to.deep.equal([])
    await until(() => !existsSync(join(scene.location('n1'), 'state.corrupt')))
  }

  it('is gone after a read has found a flipped bit in it', () =>
    withScene({ groups: 2 }, async (scene) => {
      await scene.damage({ n1: inTable(bad) })
      await expectAllKeys(scene.node('n1'), 'stale')
      await expectCleanFiles(scene)
    }))

  it('is replaced after a compaction has failed on it, so that LevelDB refuses all writes', () =>
    withScene({}, async (scene) => {
      await scene.damage({ n1: (location) => failNextCompaction(location, neighbours.map(bytesOf)) })
      await until(
        async () => {
          await scene.node('n2').kv.put('other', 'value')
          return scene.lines.some((line) => line.includes('is corrupt'))
        },
        () => scene.lines,
      )
      await expectCleanFiles(scene)
    }))

  it('makes no page of a scan skip the keys of an unreadable block', () =>
    withScene({}, async (scene) => {
      await scene.damage({ n1: tablesOf })
      // The running node has no block in its cache yet, and sees the change.
      await makeEntriesUnreadable(scene.location('n1'), neighbours.map(bytesOf))
      const scan = scene.node('n1').kv.scan({ ...range, limit: 30, consistency: 'stale' })
      expect(await keysOf(scan)).to.deep.equal(numbers.slice(0, 30).map(keyOf))
      await expectCleanFiles(scene)
    }))

  it('is replaced if a table is deleted while the node runs', () =>
    withScene({}, async (scene) => {
      await scene.damage({ n1: tablesOf })
      for (const path of await listTables(scene.location('n1'))) await rm(path)
      await scene.lead('n1')
      await expectCompleteBackup(scene, scene.node('n2'))
      await expectCleanFiles(scene)
    }))
})
