/** Tests paged range reads across shards: the entries that they return, and how much they read from the database. */

import { expect } from 'chai'
import { toLatin1 } from '../../../src/base/bytes.js'
import { Reader, Writer } from '../../../src/base/codec.js'
import type { Database } from '../../../src/engine/storage/leveldb/database.js'
import { CommandType } from '../../../src/protocol/entries/command.js'
import {
  readScanPage,
  ScanForm,
  type ScanPage,
  type ScanRequest,
  writeScanPage,
} from '../../../src/protocol/messages/kv-protocol.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { until } from '../../support/conditions.js'
import { memoryDatabases } from '../../support/memory-database.js'
import { newSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { encodeCommands, MachineFixture, machineShards, shardOfKey } from '../support/machine-fixture.js'

const allShards = Array.from({ length: machineShards }, (_, shard) => shard)
const everything: ScanRequest = {
  gte: Buffer.alloc(0),
  lt: null,
  reverse: false,
  form: ScanForm.entries,
  maxEntries: 1_000_000,
  maxBytes: 1_000_000,
}

/** A machine with one-line puts and deletes, and a model of its expected contents. */
class PageBench {
  readonly fixture: MachineFixture
  readonly content = new Map<string, string>()
  /** The number of database reads. */
  reads = 0
  /** The number of entries that those reads returned. */
  entriesRead = 0
  /** The number of reads that ended without a page. */
  unfinished = 0
  #sequence = 0

  constructor(database: Database) {
    const counted: Database = {
      ...database,
      iterate: (range) => {
        this.reads++
        const iterator = database.iterate(range)
        return {
          ...iterator,
          nextv: async (count) => {
            const page = await iterator.nextv(count)
            this.entriesRead += page.length
            return page
          },
        }
      },
    }
    this.fixture = new MachineFixture(counted, {})
  }

  static async open(): Promise<PageBench> {
    const bench = new PageBench(await memoryDatabases()('', { cacheBytes: 0, writeBufferBytes: 0 }))
    await bench.fixture.open()
    return bench
  }

  write(key: string, value: string | null): void {
    const sequence = ++this.#sequence
    const command = {
      sequence,
      shard: shardOfKey(key),
      key: Buffer.from(key),
      value: value === null ? null : Buffer.from(value),
    }
    this.fixture.apply(
      encodeCommands(1, sequence, [{ ...command, type: value === null ? CommandType.delete : CommandType.put }]),
    )
    if (value === null) this.content.delete(key)
    else this.content.set(key, value)
  }

  async flush(): Promise<void> {
    this.fixture.store.flushSoon()
    await this.fixture.store.flushed()
  }

  /** Reads a page, and continues an unfinished read as the service does. */
  async read(request: Partial<ScanRequest>, shards = allShards): Promise<ScanPage> {
    const page = await this.fixture.machine.pages.read(shards, machineShards, { ...everything, ...request })
    if (!('rest' in page)) return readScanPage(new Reader(writeScanPage(new Writer(), page, 0).view()))
    this.unfinished++
    return this.read(page.rest, shards)
  }
}

describe('PageReader', () => {
  it('returns each page as of its call despite concurrent writes, with no gaps or duplicates between pages', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const bench = await PageBench.open()
    const keyOf = (number: number) => `k${String(number).padStart(3, '0')}`
    const change = () => {
      const key = keyOf(random.integer(0, 300))
      bench.write(key, random.chance(0.4) ? null : `${key}${'.'.repeat(random.pick([0, 10, 3000, 20_000]))}`)
    }
    const steps = sized(400, 1500)
    for (let step = 0; step < steps; step++) {
      const where = `seed ${seed}, step ${step}`
      for (let changes = random.pick([0, 0, 1, 5, 60]); changes > 0; changes--) change()
      if (random.chance(0.1)) bench.fixture.store.flushSoon()
      if (random.chance(0.05)) await bench.flush()
      const reverse = random.chance(0.4)
      const form = random.pick([ScanForm.entries, ScanForm.keys, ScanForm.count])
      const shards = random.pick([allShards, allShards, allShards.slice(0, 1), allShards.slice(1, 2), [2, 5, 6]])
      // Repeat the same start positions, so that their key spans are used.
      let gte = random.pick(['', keyOf(0), keyOf(100), keyOf(random.integer(0, 300))])
      let lt = random.pick([null, keyOf(200), keyOf(random.integer(0, 300))])
      for (let pages = random.integer(1, 4); pages > 0; pages--) {
        const maxEntries = random.pick([1, 2, 17, 1000])
        const maxBytes = random.pick([1, 5000, 1_000_000])
        const inRange = [...bench.content]
          .filter(([key]) => key >= gte && (lt === null || key < lt) && shards.includes(shardOfKey(key)))
          .sort(([a], [b]) => (a < b !== reverse ? -1 : 1))
        const range = { gte: Buffer.from(gte), lt: lt === null ? null : Buffer.from(lt) }
        const reading = bench.read({ ...range, reverse, form, maxEntries, maxBytes }, shards)
        for (let changes = random.pick([0, 3, 30]); changes > 0; changes--) change()
        if (random.chance(0.1)) bench.fixture.store.flushSoon()
        const { unfinished } = bench
        const { entries, count, last, more } = await reading
        // The rest of an unfinished read is a new request, with its own point in time.
        if (bench.unfinished > unfinished) break
        expect(count, where).to.be.at.most(maxEntries)
        if (inRange.length > 0) expect(count, where).to.be.at.least(1)
        if (!more) expect(count, where).to.equal(inRange.length)
        const expected = inRange.slice(0, count)
        expect(last === null ? undefined : toLatin1(last), where).to.equal(expected.at(-1)?.[0])
        const found = entries.map(({ key, value }) => [toLatin1(key), toLatin1(value)])
        if (form === ScanForm.count) expect(found, where).to.deep.equal([])
        else
          expect(found, where).to.deep.equal(expected.map(([key, value]) => [key, form === ScanForm.keys ? '' : value]))
        if (!more || last === null) break
        if (reverse) lt = toLatin1(last)
        else gte = `${toLatin1(last)}\0`
      }
    }
    await bench.fixture.store.close()
  })

  it('reads one shard through its index, without the keys of other shards', async () => {
    const bench = await PageBench.open()
    const keys = Array.from({ length: 2000 }, (_, number) => `k${number}`).sort()
    for (const key of keys) bench.write(key, key)
    await bench.flush()
    const expected = keys.filter((key) => shardOfKey(key) === 3)
    const { entries } = await bench.read({}, [3])
    expect(entries.map(({ value }) => toLatin1(value))).to.deep.equal(expected)
    expect(bench.entriesRead).to.equal(expected.length)
    await bench.fixture.store.close()
  })

  it('skips a long run of other shards in several reads, and returns no empty page before the next key', async () => {
    const bench = await PageBench.open()
    const other = shardOfKey('{m}')
    for (let number = 0; number < 10_000; number++) bench.write(`k{m}${number}`, 'x')
    const ends = ['a', 'z'].map(
      (name) => [0, 1].map((number) => name + number).find((key) => shardOfKey(key) !== other)!,
    )
    for (const key of ends) bench.write(key, 'x')
    const requested = allShards.filter((shard) => shard !== other)
    for (const place of ['memory', 'database']) {
      for (const reverse of [false, true]) {
        bench.unfinished = 0
        const range = reverse ? { lt: Buffer.from('y'), reverse } : { gte: Buffer.from('b') }
        const { entries } = await bench.read(range, requested)
        expect(
          entries.map(({ key }) => toLatin1(key)),
          place,
        ).to.deep.equal([ends[reverse ? 0 : 1]])
        expect(bench.unfinished, place).to.equal(2)
      }
      await bench.flush()
    }
    await bench.fixture.store.close()
  })

  it('starts the scan of a queue after its deleted keys, also behind a key that stays, and among other scans', async () => {
    const database = await memoryDatabases()('', { cacheBytes: 0, writeBufferBytes: 0 })
    let start = ''
    const bench = new PageBench({
      ...database,
      iterate: (range) => {
        start = toLatin1(range.gte).slice(6)
        return database.iterate(range)
      },
    })
    await bench.fixture.open()
    const keys = Array.from({ length: 600 }, (_, number) => `q/${String(number).padStart(3, '0')}`)
    for (const key of keys) bench.write(key, 'x')
    await bench.flush()
    const queue = { gte: Buffer.from('q/'), lt: Buffer.from('q0'), maxEntries: 2 }
    await bench.read(queue)
    for (let at = 1; at < keys.length; at++) {
      expect(toLatin1((await bench.read(queue)).last!)).to.equal(keys[at])
      if (at > 1) expect(start).to.equal(`${keys[at - 1]}\0`)
      bench.write(keys[at]!, null)
      for (let other = 0; other < 5; other++)
        await bench.read({ gte: Buffer.from(`other/${at}/${other}/`), lt: Buffer.from(`other/${at}/${other}0`) })
    }
    await bench.fixture.store.close()
  })

  it('hazard q2: returns one entry, with its latest value, if the page limits are zero', async () => {
    const bench = await PageBench.open()
    for (const value of ['old', 'new']) {
      bench.write('k', value)
      if (value === 'old') await bench.flush()
    }
    // Read repeatedly, so that the later reads find a key span.
    for (const size of [{ maxEntries: 0 }, { maxBytes: 0 }, { maxEntries: 0, maxBytes: 0 }]) {
      const { entries } = await bench.read(size)
      expect(entries.map(({ value }) => toLatin1(value))).to.deep.equal(['new'])
    }
    await bench.fixture.store.close()
  })

  it('reads little more than it returns, even while keys are deleted', async () => {
    const bench = await PageBench.open()
    const keys = Array.from({ length: 200 }, (_, number) => `k${String(number).padStart(3, '0')}`)
    for (const key of keys) bench.write(key, 'x'.repeat(1000))
    await bench.flush()
    bench.reads = 0
    // Each entry fills a page.
    let from = ''
    for (const key of keys) {
      const { last } = await bench.read({ gte: Buffer.from(from), maxBytes: 1000 })
      expect(toLatin1(last!)).to.equal(key)
      from = `${key}\0`
    }
    expect(bench.reads, 'a scan in pages').to.be.at.most(keys.length)
    bench.reads = 0
    // Use the range as a queue, and repeatedly take its first key.
    for (const key of keys) {
      const { last } = await bench.read({ maxEntries: 1 })
      expect(toLatin1(last!)).to.equal(key)
      bench.write(key, null)
    }
    expect(bench.reads, 'a queue').to.be.at.most(keys.length)
    // Concurrent puts at the end of the queue, or elsewhere, do not move its first key.
    for (const key of keys) bench.write(key, 'x')
    await bench.flush()
    await bench.read({ maxEntries: 1 })
    bench.reads = 0
    for (const key of keys) {
      bench.write(`later ${key}`, 'x')
      const { last } = await bench.read({ maxEntries: 1 })
      expect(toLatin1(last!)).to.equal(key)
      bench.write(key, null)
    }
    expect(bench.reads, 'a queue that is added to').to.be.at.most(keys.length)
    bench.write('a key before all others', 'x')
    expect(toLatin1((await bench.read({ maxEntries: 1 })).last!)).to.equal('a key before all others')
    await bench.fixture.store.close()
  })

  it('ends a page of keys or a count after 8 MiB of stored values', async () => {
    const bench = await PageBench.open()
    for (let number = 10; number < 30; number++) bench.write(`k${number}`, 'x'.repeat(1024 * 1024))
    await bench.flush()
    expect(await bench.read({ form: ScanForm.count })).to.include({ count: 8, more: true })
    expect(await bench.read({ form: ScanForm.keys, gte: Buffer.from('k2') })).to.include({ count: 8, more: true })
    await bench.fixture.store.close()
  })

  it('serves a repeated scan of all shards without iterators, and reflects puts and deletes', async () => {
    const bench = await PageBench.open()
    for (let number = 100; number < 400; number++) bench.write(`k${number}`, 'x')
    await bench.flush()
    const range = { gte: Buffer.from('k1'), lt: Buffer.from('k3'), maxEntries: 100 }
    const read = async () => (await bench.read(range)).entries.map(({ key }) => toLatin1(key))
    const expected = () => [...bench.content.keys()].sort().slice(0, 100)
    // The second read starts a span, and the third extends it.
    for (let times = 0; times < 3; times++) expect(await read()).to.deep.equal(expected())
    bench.reads = 0
    expect(await read()).to.deep.equal(expected())
    bench.write('k123', null)
    bench.write('k1', 'x')
    bench.write('k199x', 'x')
    expect(await read()).to.deep.equal(expected())
    expect(bench.reads).to.equal(0)
    await bench.fixture.store.close()
  })

  it('serves different short ranges of a shard without an iterator once its keys are cached', async () => {
    const bench = await PageBench.open()
    const shard = shardOfKey('{queues}')
    const rangeOf = (name: string) => ({ gte: Buffer.from(`{queues}${name}/`), lt: Buffer.from(`{queues}${name}0`) })
    const take = async (name: string) => {
      bench.write(`{queues}${name}/1`, 'x')
      const { entries } = await bench.read(rangeOf(name), [shard])
      expect(entries.map(({ key }) => toLatin1(key))).to.deep.equal([`{queues}${name}/1`])
      bench.write(`{queues}${name}/1`, null)
    }
    for (const name of ['a', 'z']) bench.write(`{queues}${name}`, 'x')
    await take('first')
    await until(async () => {
      await take('first')
      bench.reads = 0
      await take('first')
      return bench.reads === 0
    })
    bench.reads = 0
    for (let number = 0; number < 2000; number++) {
      await take(`${(number * 7919) % 2000}`)
      if (number % 500 === 0) await bench.flush()
    }
    expect(bench.reads).to.equal(0)
    await bench.fixture.store.close()
  })

  it('returns exact ranges within and beyond the cached spans while keys are put and deleted', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const bench = await PageBench.open()
    const keyOf = (number: number) => `{t}${String(number).padStart(4, '0')}`
    const shard = shardOfKey(keyOf(0))
    for (let number = 0; number < 1000; number++) bench.write(keyOf(number), 'x')
    for (let step = 0; step < 3000; step++) {
      // Most reads stay in one neighbourhood, so that it is cached. A few go elsewhere.
      const near = Math.floor(step / 300) * 90
      for (let changes = random.pick([0, 1, 3]); changes > 0; changes--)
        bench.write(keyOf(near + random.integer(0, 100)), random.chance(0.5) ? null : 'x')
      if (random.chance(0.02)) await bench.flush()
      // Create and delete many keys outside the ranges that are read.
      for (let times = step % 1000 === 500 ? 2100 : 0; times > 0; times--) {
        bench.write(keyOf(9000 + (times % 2)), null)
        bench.write(keyOf(9000 + (times % 2)), 'x')
      }
      const from = near + random.integer(0, 100)
      const to = from + random.pick([1, 3, 10, 40, 500])
      const reverse = random.chance(0.3)
      const { entries } = await bench.read({ gte: Buffer.from(keyOf(from)), lt: Buffer.from(keyOf(to)), reverse }, [
        shard,
      ])
      const expected = Array.from({ length: to - from }, (_, at) => keyOf(from + at)).filter((key) =>
        bench.content.has(key),
      )
      const found = entries.map(({ key }) => toLatin1(key))
      expect(reverse ? found.reverse() : found, `seed ${seed}, step ${step}`).to.deep.equal(expected)
    }
    expect(bench.reads, 'most are answered from what is known').to.be.below(2500)
    await bench.fixture.store.close()
  })
})
