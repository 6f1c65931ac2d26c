/**
 * Tests what is derived from a group's values, and how it is stored: the index by shard, the shards' sizes, the
 * checksums, the transfer form, and the migration from the layout of earlier releases.
 */
import { expect } from 'chai'
import { toOldState } from '../../../sim/nodes/old-state.js'
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { Reader } from '../../../src/base/codec.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { RecordType } from '../../../src/engine/machine/records/records.js'
import { migrateState } from '../../../src/engine/migrations/migrate-state.js'
import { type Database, readPage } from '../../../src/engine/storage/leveldb/database.js'
import { captureState } from '../../../src/engine/storage/state/state-capture.js'
import { CommandType } from '../../../src/protocol/entries/command.js'
import { readScanEntries, ScanForm } from '../../../src/protocol/messages/kv-protocol.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { newSeed } from '../../support/seed.js'
import { crashAfter } from '../support/crashing-database.js'
import { encodeCommands, MachineFixture, machineShards, shardOfKey } from '../support/machine-fixture.js'

const allShards = Array.from({ length: machineShards }, (_, shard) => shard)
const everything = {
  gte: Buffer.alloc(0),
  lt: null,
  reverse: false,
  form: ScanForm.entries,
  maxEntries: 1e6,
  maxBytes: 1e9,
}
const newDatabase = () => memoryDatabases()('', { cacheBytes: 0, writeBufferBytes: 0 })

async function open(database: Database): Promise<MachineFixture> {
  const fixture = new MachineFixture(database, {})
  await fixture.open()
  return fixture
}

async function dump(database: Database): Promise<Map<string, Uint8Array>> {
  const range = { gte: Buffer.alloc(0), lt: Buffer.alloc(8, 0xff), pageBytes: 1e9 }
  return new Map((await readPage(database, range, 1e6)).map(([key, value]) => [toLatin1(key), value]))
}

async function load(records: ReadonlyMap<string, Uint8Array>, into?: Database): Promise<Database> {
  const database = into ?? (await newDatabase())
  const batch = database.batch()
  for (const [key, value] of records) batch.put(fromLatin1(key), value)
  await batch.write({ sync: true })
  return database
}

/** Applies random puts, with and without a TTL, and deletes. Returns the keys and values that remain. */
async function fill(fixture: MachineFixture, steps: number, maxValueBytes = 300): Promise<Map<string, string>> {
  const random = new SeededRandom(newSeed())
  const content = new Map<string, string>()
  for (let sequence = 1; sequence <= steps; sequence++) {
    const key = `${random.pick(['k', '{t}', 'a{}'])}${random.integer(0, 150)}`
    const value = random.chance(0.3) ? null : 'v'.repeat(random.integer(0, maxValueBytes))
    const command = { sequence, shard: shardOfKey(key), key: Buffer.from(key) }
    const put = { type: CommandType.put, value: Buffer.from(value ?? ''), lifetime: random.pick([undefined, 70_000]) }
    fixture.apply(
      encodeCommands(1, sequence, [{ ...command, ...(value === null ? { type: CommandType.delete } : put) }]),
    )
    if (value === null) content.delete(key)
    else content.set(key, value)
    if (random.chance(0.02)) fixture.store.flushSoon()
    if (random.chance(0.01)) await fixture.store.flushed()
    if (random.chance(0.002)) await fixture.restart()
  }
  return content
}

/** Checks the scan of all shards, and the index and the size of each. */
async function expectContent({ machine }: MachineFixture, content: ReadonlyMap<string, string>): Promise<void> {
  const scan = async (shards: number[]) => {
    const page = await machine.pages.read(shards, machineShards, everything)
    if ('rest' in page) return []
    return readScanEntries(new Reader(page.takeEntries()), page.count).map(({ key, value }) => [
      toLatin1(key),
      toLatin1(value),
    ])
  }
  const sorted = [...content].sort(([one], [other]) => (one < other ? -1 : 1))
  expect(await scan(allShards)).to.deep.equal(sorted)
  for (const shard of allShards) {
    const expected = sorted.filter(([key]) => shardOfKey(key) === shard)
    expect(await scan([shard])).to.deep.equal(expected)
    const bytes = expected.reduce((sum, [key, value]) => sum + key.length + value.length, 0)
    expect(machine.loadOf(shard)).to.include({ keys: expected.length, bytes })
  }
}

describe('the values of a group', () => {
  it('have an exact index and exact sizes: in memory, after a restart, and after a snapshot', async () => {
    const database = await newDatabase()
    const fixture = await open(database)
    const content = await fill(fixture, 3000)
    await expectContent(fixture, content)
    await fixture.restart()
    await expectContent(fixture, content)
    const receiver = await open(await newDatabase())
    await fill(receiver, 100)
    await receiver.machine.pages.read(allShards, machineShards, everything)
    const capture = captureState(database, 1)
    await receiver.store.beginStaging()
    for (let after: Uint8Array | null = null, isLast = false; !isLast;) {
      const page = await capture.read(after, 1000)
      await receiver.store.stage(page.records)
      after = page.records.at(-1)?.[0] ?? null
      isLast = page.isLast
    }
    await receiver.store.install(capture.index, Buffer.alloc(0), () => receiver.machine.invalidate())
    await expectContent(receiver, content)
    await Promise.all([fixture.store.close(), receiver.store.close()])
  })

  it('are sent in the form of earlier releases: by shard, without index entries, sizes or checksums', async () => {
    const database = await newDatabase()
    const fixture = await open(database)
    const put = { type: CommandType.put, sequence: 1, key: Buffer.from('k'), value: Buffer.from('value') }
    const shard = shardOfKey('k')
    fixture.apply(encodeCommands(1, 1, [{ ...put, shard }]))
    await fixture.store.close()
    const { records } = await captureState(database, 1).read(null, 1e6)
    const ofShard = records.filter(([key]) => key[1] === shard)
    expect(ofShard.map(([key]) => key[2])).to.deep.equal([RecordType.shard, RecordType.value, RecordType.session])
    expect(ofShard[1]!.map(toLatin1)).to.deep.equal([`\0${String.fromCharCode(shard)}\x01k`, '\x02\x01value'])
    expect(records.length - ofShard.length, 'the applied index and the log time').to.be.within(1, 2)
  })

  it('leave no deletion in the database if they are created and deleted between two flushes', async () => {
    const database = await newDatabase()
    const deleted: string[] = []
    const batch = () => {
      const inner = database.batch()
      return { ...inner, del: (key: Uint8Array) => deleted.push(toLatin1(key)) }
    }
    const fixture = await open({ ...database, batch })
    const command = { shard: shardOfKey('brief'), key: Buffer.from('brief') }
    fixture.apply(encodeCommands(1, 1, [{ ...command, sequence: 1, type: CommandType.put, value: Buffer.alloc(1) }]))
    fixture.apply(encodeCommands(1, 2, [{ ...command, sequence: 2, type: CommandType.delete }]))
    await fixture.store.close()
    expect(deleted).to.deep.equal([])
  })

  it('are neither read, scanned nor sent after a bit has flipped, or under another key', async () => {
    const database = await newDatabase()
    const fixture = await open(database)
    const [key, otherKey] = [...(await fill(fixture, 200)).keys()]
    await fixture.store.close()
    const records = await dump(database)
    const storedKey = (name: string) => `\0\x01\0\xff\xffv${name}`
    const flipped = Buffer.from(records.get(storedKey(key!))!)
    flipped[flipped.length - 5]! ^= 1
    for (const damaged of [flipped, records.get(storedKey(otherKey!))!]) {
      const copy = await load(new Map([...records, [storedKey(key!), damaged]]))
      const { machine } = await open(copy)
      expect(() => machine.read(Buffer.from(key!))).to.throw(CorruptionError)
      for (const read of [
        () => machine.pages.read(allShards, machineShards, everything),
        () => machine.pages.read([shardOfKey(key!)], machineShards, everything),
        () => captureState(copy, 1).read(null, 1e9),
      ])
        expect(await read().catch((error: unknown) => error)).to.be.instanceOf(CorruptionError)
    }
  })
})

describe('the migration of a state database', () => {
  const identity = new Map([['\0', Buffer.from([4, 1, 2, 3])]])
  const migrate = (database: Database, logIdentity?: Uint8Array) =>
    migrateState({ database, name: 'state', location: 'state', isOnDisk: false, logIdentity })

  async function oldState(maxValueBytes?: number) {
    const database = await load(identity)
    const fixture = await open(database)
    const content = await fill(fixture, 1500, maxValueBytes)
    await fixture.store.close()
    const current = await dump(database)
    return { content, current, old: toOldState(current) }
  }

  it('survives a crash at every write, and leaves the old state whole until its last one', async () => {
    const { content, old } = await oldState(30_000)
    let crashes = 0
    for (let isDone = false; !isDone; crashes++) {
      const database = await load(old)
      const error = await migrate(crashAfter(database, crashes)).catch((thrown: unknown) => thrown)
      isDone = error === undefined
      if (!isDone) {
        expect(error).to.have.property('code', 'OPEN_FAILED')
        const left = await dump(database)
        for (const [key, value] of old) expect(Buffer.compare(left.get(key)!, value)).to.equal(0)
      }
      await migrate(database)
      expect(database.getSync(Buffer.alloc(1))![0]).to.equal(4)
      const fixture = await open(database)
      await expectContent(fixture, content)
      await fixture.store.close()
    }
    expect(crashes).to.be.above(3)
  })

  it('does not bring back a key that an earlier release deleted between two attempts', async () => {
    const { content, old } = await oldState()
    const database = await load(old)
    await migrate(crashAfter(database, 1)).catch(() => {})
    const [key] = content.keys()
    expect(database.getSync(fromLatin1(`\0\x01\x01\xff\xffv${key}`)), 'the first copy').to.not.equal(undefined)
    const batch = database.batch()
    batch.del(fromLatin1(`\0\x01\0\0${String.fromCharCode(shardOfKey(key!))}\x01${key}`))
    await batch.write({ sync: true })
    content.delete(key!)
    await migrate(database)
    const fixture = await open(database)
    await expectContent(fixture, content)
    await fixture.store.close()
  })

  it('converts a state without an identity only if it is old', async () => {
    const { content, current, old } = await oldState()
    for (const records of [old, current]) {
      records.delete('\0')
      const database = await load(records)
      await migrate(database, Buffer.from([3, 1, 2, 3]))
      expect([...database.getSync(Buffer.alloc(1))!]).to.deep.equal([4, 1, 2, 3])
      const fixture = await open(database)
      await expectContent(fixture, content)
      await fixture.store.close()
    }
  })
})
