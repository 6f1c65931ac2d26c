/** Tests which differences between two states change the digest, and which do not. */
import { expect } from 'chai'
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { Writer } from '../../../src/base/codec.js'
import { CorruptionError } from '../../../src/base/errors.js'
import { groupRecords, type StateDigest } from '../../../src/engine/corruption/digest-messages.js'
import { RecordType, shardPrefix } from '../../../src/engine/machine/records/records.js'
import { OwnershipPhase } from '../../../src/engine/machine/records/shard-ownership.js'
import { ValueRecord } from '../../../src/engine/machine/records/value-record.js'
import { SizeRecord, shardOfRecord, sizeKey, valuePrefix } from '../../../src/engine/storage/state/state-layout.js'
import { encodeMoveEntry, MoveAction, type MoveStep } from '../../../src/protocol/entries/move-entry.js'
import { shardOfLatin1 } from '../../../src/protocol/keys/sharding.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { failureOf } from '../../support/conditions.js'
import { newSeed, seedRange } from '../../support/seed.js'
import { DigestedReplica, digestShards, RandomLog, type StoredRecords } from '../support/digest-fixture.js'

const typeNames = new Map(Object.entries(RecordType).map(([name, type]): [number, string] => [type, name]))

function typeOf(key: string): string | undefined {
  if (key.startsWith(valuePrefix)) return 'value'
  return key.charCodeAt(2) === RecordType.value ? 'index' : typeNames.get(key.charCodeAt(2))
}

function shardOf(key: string): number {
  return key.startsWith(valuePrefix) ? shardOfLatin1(key, valuePrefix.length, digestShards) : shardOfRecord(key)
}

function differingShards(one: StateDigest, other: StateDigest): number[] {
  const digestOf = ({ shards }: StateDigest, shard: number) => shards.find((each) => each.shard === shard)?.digest
  const shards = new Set([...one.shards, ...other.shards].map(({ shard }) => shard))
  return [...shards].filter((shard) => digestOf(one, shard) !== digestOf(other, shard))
}

function encoded(record: { encode(writer: Writer): void }): Uint8Array {
  const writer = new Writer()
  record.encode(writer)
  return writer.finish()
}

describe('the digest of a state', () => {
  it('is equal on replicas with different flushes, restarts and snapshots, in every phase of a move', async () => {
    const phases = new Set<number>()
    const differences = new Set<string | undefined>()
    for (const seed of seedRange(3)) {
      const random = new SeededRandom(seed)
      const replicas = await Promise.all([0, 1, 2].map(() => DigestedReplica.open()))
      const log = new RandomLog(random, replicas[0]!)
      for (let step = 0; step < 400; step++) {
        const data = await log.next()
        for (const replica of replicas) replica.apply(data)
        for (const [at, replica] of replicas.entries()) {
          if (random.chance([0.01, 0.1, 0.3][at]!)) await (random.chance(0.5) ? replica.flush() : replica.restart())
          if (at > 0 && random.chance(0.02)) await replica.replaceWithSnapshotOf(replicas[3 - at]!)
        }
        if (step % 5 > 0) continue
        const digests = await Promise.all(replicas.map((replica) => replica.digest()))
        for (const digest of digests) expect(digest, `seed ${seed}, step ${step}`).to.deep.equal(digests[0])
        for (const { phase } of replicas[0]!.machine.ownerships.values()) phases.add(phase)
        if (step % 25 > 0) continue
        const [one, other] = [await replicas[1]!.records(), await replicas[2]!.records()]
        for (const key of new Set([...one.keys(), ...other.keys()]))
          if (String(one.get(key)) !== String(other.get(key))) differences.add(typeOf(key))
      }
      await Promise.all(replicas.map((replica) => replica.close()))
    }
    expect([...phases]).to.have.members(Object.values(OwnershipPhase))
    // The replicas did differ in what the digest leaves out.
    expect([...differences]).to.include.members(['history', undefined])
  })

  it('is equal while a shard leaves and returns, although only one replica has stored its metadata', async () => {
    const replicas = await Promise.all([0, 1].map(() => DigestedReplica.open()))
    const [flushed, other] = replicas as [DigestedReplica, DigestedReplica]
    const put = new RandomLog(new SeededRandom(newSeed()), other).put('key', 1)
    const shard = shardOf(`${valuePrefix}key`)
    for (const replica of replicas) replica.apply(put)
    await flushed.flush()
    const steps: [epoch: number, MoveStep][] = [
      [0, { action: MoveAction.offer, group: 2 }],
      [2, { action: MoveAction.freeze, group: 2 }],
      [2, { action: MoveAction.release }],
      [2, { action: MoveAction.purge, keys: ['\x01key'] }],
      [2, { action: MoveAction.purged }],
      [4, { action: MoveAction.arrive, group: 2 }],
    ]
    for (const [epoch, step] of steps) {
      for (const replica of replicas) replica.apply(encodeMoveEntry(shard, epoch, step))
      expect(await flushed.digest()).to.deep.equal(await other.digest())
    }
    const key = shardPrefix(shard, RecordType.shard)
    expect([(await flushed.records()).has(key), (await other.records()).has(key)]).to.deep.equal([true, false])
    await Promise.all(replicas.map((replica) => replica.close()))
  })

  describe('of a corrupt replica', () => {
    let replica: DigestedReplica
    let intact: StateDigest
    let records: StoredRecords
    /** Each record that ever existed, with its last contents that differ from the present ones. */
    const earlier: StoredRecords = new Map()

    before(async () => {
      replica = await DigestedReplica.open()
      const log = new RandomLog(new SeededRandom(newSeed()), replica, { hasMoves: false })
      const versions: StoredRecords[] = []
      for (let step = 0; step < 300; step++) {
        replica.apply(await log.next())
        if (step % 10 === 9 || step < 3) versions.push(await replica.records())
      }
      for (const data of log.leaveEveryType()) {
        replica.apply(data)
        versions.push(await replica.records())
      }
      records = versions.pop()!
      for (const version of versions)
        for (const [key, value] of version) if (String(value) !== String(records.get(key))) earlier.set(key, value)
      intact = await replica.digest()
    })

    after(() => replica.close())

    /** Digests the state with these records replaced, all with valid checksums, and restores it. */
    async function digestWith(changes: [string, Uint8Array | null][]): Promise<StateDigest> {
      await replica.write(changes)
      try {
        return await replica.digest()
      } finally {
        await replica.write(changes.map(([key]) => [key, records.get(key) ?? null]))
      }
    }

    /** Replaces a value together with its index entry and size, as a wrongly applied command would. */
    function consistently(key: string, value: Uint8Array | null): [string, Uint8Array | null][] {
      const shard = shardOf(key)
      const name = key.slice(valuePrefix.length)
      const sizeOf = (bytes?: Uint8Array | null) => (bytes ? name.length + ValueRecord.decode(bytes).valueBytes : 0)
      const before = intact.shards.find((each) => each.shard === shard)!
      const keys = before.keys + Number(value !== null) - Number(records.has(key))
      const size = new SizeRecord({ keys, bytes: before.bytes + sizeOf(value) - sizeOf(records.get(key)) })
      const indexKey = sizeKey(shard).slice(0, 2) + String.fromCharCode(RecordType.value) + name
      return [
        [key, value],
        [indexKey, value && new Uint8Array(0)],
        [sizeKey(shard), encoded(size)],
      ]
    }

    const uncovered = ['history', 'size']
    for (const type of Object.keys(RecordType).filter((name) => !uncovered.includes(name)))
      it(`differs in exactly the shard of a lost, stale or resurrected ${type} record`, async () => {
        const lost = [...records.keys()].filter((key) => typeOf(key) === type).map((key) => [key, null] as const)
        const outdated = [...earlier].filter(([key]) => typeOf(key) === type)
        expect([lost.length, outdated.length]).to.not.include(0)
        for (const [key, value] of [...lost.slice(0, 10), ...outdated.slice(0, 20)]) {
          const damaged = await digestWith(type === 'value' ? consistently(key, value) : [[key, value]])
          expect(damaged.digest).to.not.equal(intact.digest)
          expect(differingShards(damaged, intact)).to.deep.equal([shardOf(key)])
        }
      })

    it('differs if only the version, revision, expiry or one bit of a value does', async () => {
      const [key, bytes] = [...records].find(([each]) => typeOf(each) === 'value')!
      const { version, revision, value, expiry } = ValueRecord.decode(bytes)
      const changed = [
        new ValueRecord(version + 1, revision, value, expiry),
        new ValueRecord(version, revision + 1, value, expiry),
        new ValueRecord(version, revision, value, 123_456_789),
        new ValueRecord(version, revision, Uint8Array.of(value[0]! ^ 1, ...value.subarray(1)), expiry),
      ]
      for (const record of changed)
        expect(differingShards(await digestWith([[key, encoded(record)]]), intact)).to.deep.equal([shardOf(key)])
    })

    it('counts the keys and bytes of each shard, and lists the records of the group itself', () => {
      for (const { shard, keys, bytes } of intact.shards)
        expect({ keys, bytes, operations: 0 }).to.deep.equal({ ...replica.machine.loadOf(shard), operations: 0 })
      expect(intact.keys).to.equal([...records.keys()].filter((key) => typeOf(key) === 'value').length)
      expect(intact.shards.at(-1)!.shard).to.equal(groupRecords)
    })

    it('rejects if the values, the index and the sizes contradict each other', async () => {
      const first = (type: string) => [...records.keys()].find((key) => typeOf(key) === type)!
      const [value, index, size] = [first('value'), first('index'), first('size')]
      const { keys, bytes } = intact.shards.find(({ shard }) => shard === shardOf(size))!
      const cases: [RegExp, ...[string, Uint8Array | null][]][] = [
        [/values, but its index lists/, [value, null]],
        [/values, but its index lists/, [index, null]],
        [/values, but its index lists/, [`${value}!`, records.get(value)!]],
        [/lists other keys than it has/, [index, null], [`${index}!`, new Uint8Array(0)]],
        [/size record says 0 keys/, [size, null]],
        [/size record says/, [size, encoded(new SizeRecord({ keys: keys + 1, bytes }))]],
        [/size record says/, [size, encoded(new SizeRecord({ keys, bytes: bytes - 1 }))]],
      ]
      for (const [message, ...changes] of cases)
        expect(await failureOf(digestWith(changes)))
          .to.be.instanceOf(CorruptionError)
          .with.property('message')
          .that.matches(message)
    })

    it('rejects a wrong checksum in a record of any type, even if the replica has it in its cache', async () => {
      for (const type of [...Object.keys(RecordType), 'index']) {
        const key = [...records.keys()].find((each) => typeOf(each) === type)!
        replica.store.get(key)
        const databaseKey = fromLatin1(replica.prefix + key)
        const stored = toLatin1(replica.database.getSync(databaseKey)!)
        const batch = replica.database.batch()
        batch.put(databaseKey, fromLatin1(String.fromCharCode(stored.charCodeAt(0) ^ 1) + stored.slice(1)))
        await batch.write({ sync: true })
        expect(await failureOf(replica.digest()), type).to.be.instanceOf(CorruptionError)
        await replica.write([[key, records.get(key)!]])
      }
    })
  })

  it('reads in small pages, and reports a progress that rises to 1', async () => {
    const replica = await DigestedReplica.open()
    const log = new RandomLog(new SeededRandom(newSeed()), replica)
    for (let at = 0; at < 1000; at++) replica.apply(log.put(`key ${at}`, at % 100 === 0 ? 100_000 : 10))
    const pages: [bytes: number, fraction: number][] = []
    const { keys } = await replica.digest(async (...page) => void pages.push(page))
    expect(keys).to.equal(1000)
    expect(Math.max(...pages.map(([bytes]) => bytes))).to.be.below(256 * 1024)
    const fractions = pages.map(([, fraction]) => fraction)
    expect(fractions).to.deep.equal([...fractions].sort((one, other) => one - other))
    expect(fractions[0]).to.be.below(0.2)
    expect(fractions.at(-1)).to.be.closeTo(1, 1e-9)
    await replica.close()
  })
})
