/** Tests the synchronous read of small pages on a real LevelDB, against the iterators and against a model. */

import { readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'
import { expect } from 'chai'
import { Seams } from '../../../../sim/nodes/seams.js'
import { toLatin1 } from '../../../../src/base/bytes.js'
import { crc32Of } from '../../../../src/base/checksum.js'
import { CorruptionError } from '../../../../src/base/errors.js'
import { afterTick } from '../../../../src/base/runtime.js'
import type { Database } from '../../../../src/engine/storage/leveldb/database.js'
import { Level } from '../../../../src/engine/storage/leveldb/level.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { RecordTable } from '../../../../src/engine/storage/state/record-table.js'
import { type RangeRead, visitRange } from '../../../../src/engine/storage/state/state-scan.js'
import { RecordBatch } from '../../../../src/engine/storage/state/stored-record.js'
import { openLocal } from '../../../../src/index.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { requireOwnBuild } from '../../../support/leveldb-build.js'
import { newSeed } from '../../../support/seed.js'

type Change = readonly [key: string, value: string | null]

const prefix = 'p'
const all = { gte: '', lt: '\xff\xff', limit: 256 }
const keyOf = (number: number) => String(number).padStart(5, '0')
const changes = (count: number, value: string | null, from = 0) =>
  Array.from({ length: count }, (_, at): Change => [keyOf(from + at), value])
const flush = (database: Database) => database.compact!({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })

function withDatabase(test: (database: Database, location: string) => Promise<void>) {
  return withTempDirectory(async (location) => {
    const database = await openLevel(location, { cacheBytes: 1 << 16, writeBufferBytes: 1 << 20 })
    await test(database, location).finally(() => database.close())
  })
}

function write(database: Database, list: readonly Change[]): Promise<void> {
  const batch = new RecordBatch(database.batch())
  for (const [key, value] of list)
    if (value === null) batch.del(prefix + key)
    else batch.put(prefix + key, Buffer.from(value, 'latin1'))
  return batch.write()
}

/** `usedPool` says that the small page was not enough. */
async function read(database: Database, range: RangeRead, table = new RecordTable(() => 0)) {
  const entries: Change[] = []
  let usedPool = false
  const iterate: Database['iterate'] = (range) => {
    usedPool = true
    return database.iterate(range)
  }
  const isLast = await visitRange({ ...database, iterate }, prefix, table, range, (key, record) => {
    return entries.push([key, record instanceof Uint8Array ? toLatin1(record) : 'in memory']) < range.limit
  })
  return { entries, isLast, usedPool }
}

const tableIn = async (location: string) =>
  join(location, (await readdir(location)).find((name) => name.endsWith('.ldb'))!)

describe('a small page', () => {
  before(function () {
    requireOwnBuild(this)
  })

  it('has the same entries as an iterator, for any range over versions, deletions and unflushed changes', () =>
    withDatabase(async (database) => {
      const random = new SeededRandom(newSeed())
      const anyKey = () => keyOf(random.integer(0, 2500)) + random.pick(['', '', '', '\0', '\xff'])
      const anyValue = () => toLatin1(random.bytes(2)).repeat(random.chance(0.01) ? 70_000 : random.integer(0, 200))
      const { readSmallPage: _, ...withIterators } = database
      const model = new Map<string, string | null>()
      const paths = new Set<boolean>()
      for (let round = 0; round < 24; round++) {
        const run = changes(random.integer(1, 900), random.pick([null, `${round}`]), random.integer(0, 2000))
        const list = [...run, ...Array.from({ length: 60 }, (): Change => [anyKey(), anyValue()])]
        await write(database, list)
        if (random.chance(0.2)) await flush(database)
        for (const [key, value] of list) model.set(key, value)
        const [table, state] = [new RecordTable(() => 0), new Map(model)]
        for (let count = random.pick([0, 10, 400]); count > 0; count--) {
          const [key, exists] = [anyKey(), random.chance(0.5)]
          table.set(key, exists ? { encode: () => {}, sizeBytes: 0 } : null)
          state.set(key, exists ? 'in memory' : null)
        }
        const sorted = [...state].filter(([, value]) => value !== null).sort(([a], [b]) => (a < b ? -1 : 1))
        for (let reads = 0; reads < 25; reads++) {
          const [gte, lt] = [anyKey(), random.pick([anyKey(), anyKey(), all.gte, all.lt])].sort() as [string, string]
          const limit = random.pick([1, 10, 128, 256, 1000])
          const range = { gte, lt, reverse: random.chance(0.5), limit, isBorrowing: random.chance(0.5) }
          const expected = sorted.filter(([key]) => key >= gte && key < lt)
          if (range.reverse) expected.reverse()
          const found = await read(database, range, table)
          expect(found.entries, JSON.stringify(range)).to.deep.equal(expected.slice(0, range.limit))
          expect({ ...found, usedPool: true }).to.deep.equal(await read(withIterators, range, table))
          paths.add(found.usedPool)
        }
      }
      expect([...paths]).to.have.members([true, false])
    }))

  for (const reverse of [false, true]) {
    const direction = reverse ? 'backwards' : 'forwards'

    it(`stops at the end of its range, and leaves many deletions, versions or bytes to the pool, ${direction}`, () =>
      withDatabase(async (database) => {
        const expectRead = async (from: number, to: number, entries: Change[], usedPool: boolean) =>
          expect(await read(database, { gte: keyOf(from), lt: keyOf(to), limit: 20, reverse })).to.deep.equal({
            entries: reverse ? entries.toReversed() : entries,
            isLast: true,
            usedPool,
          })
        const live = changes(10, 'live', 2000)
        const versions = Array.from({ length: 1500 }, (_, version): Change => [keyOf(5000), `${version}`])
        const large = changes(10, 'x'.repeat(50_000), 6000)
        await write(database, [...changes(4000, null), ...live, ...versions, ...large])
        await expectRead(2000, 2010, live, false)
        await expectRead(0, 4000, live, true)
        await expectRead(5000, 5001, versions.slice(-1), true)
        await expectRead(6000, 6010, large, true)
      }))

    it(`is followed by further ones in a long read that borrows its bytes, ${direction}`, () =>
      withDatabase(async (database) => {
        const list = changes(1000, 'x'.repeat(500))
        await write(database, list)
        const entries = reverse ? list.toReversed() : list
        for (const isBorrowing of [false, true])
          expect(await read(database, { ...all, limit: 1000, reverse, isBorrowing })).to.deep.equal({
            entries,
            isLast: false,
            usedPool: !isBorrowing,
          })
      }))

    it(`shows all or nothing of a batch in flight, also during flushes and compactions, ${direction}`, () =>
      withDatabase(async (database) => {
        let readsDuringWrites = 0
        for (let round = 0; round < 30; round++) {
          const from = 10 * round
          // The other keys keep LevelDB busy between the first and the last key of the range.
          const filler = changes(1000, 'x'.repeat(200), 10_000)
          await write(database, changes(10, 'old', from))
          let isWritten = false
          const written = write(database, [...changes(5, 'new', from), ...filler, ...changes(5, 'new', from + 5)])
          void written.then(() => (isWritten = true))
          for (; !isWritten; await afterTick()) {
            const { entries, usedPool } = await read(database, {
              ...all,
              gte: keyOf(from),
              lt: keyOf(from + 10),
              reverse,
            })
            expect(entries.map(([, value]) => value).join('')).to.be.oneOf(['old'.repeat(10), 'new'.repeat(10)])
            if (!usedPool) readsDuringWrites++
          }
        }
        expect(readsDuringWrites).to.be.above(10)
      }))

    it(`reports a damaged block instead of skipping it, ${direction}`, () =>
      withDatabase(async (database, location) => {
        await write(database, changes(100, toLatin1(new SeededRandom(1).bytes(500))))
        await flush(database)
        const table = await readFile(await tableIn(location))
        table[table.length >> 1]! ^= 1
        await writeFile(await tableIn(location), table)
        expect(() => database.readSmallPage!(prefix, prefix + all.lt, reverse, 90)).to.throw(CorruptionError)
      }))

    it(`does not skip a block that is too large for it, ${direction}`, () =>
      withDatabase(async (database) => {
        const large: Change = [keyOf(5), toLatin1(new SeededRandom(1).bytes(150_000))]
        for (const list of [changes(10, 'old'), [large]]) await write(database, list).then(() => flush(database))
        const { entries, usedPool } = await read(database, { ...all, reverse })
        expect([entries.length, entries[reverse ? 4 : 5], usedPool]).to.deep.equal([10, large, true])
      }))
  }

  it('reports a record with a wrong checksum in an intact block', () =>
    withDatabase(async (database) => {
      const batch = database.batch()
      batch.put(Buffer.from(`${prefix}key`), Buffer.from('no checksum'))
      await batch.write({ sync: true })
      expect(await failureOf(read(database, all))).to.be.instanceOf(CorruptionError)
    }))

  it('is not overwritten by the next one, unless its reader borrows it', () =>
    withDatabase(async (database) => {
      const list = Array.from({ length: 200 }, (_, at): Change => [keyOf(at), `value ${at}`])
      await write(database, list)
      const kept: Uint8Array[] = []
      await visitRange(database, prefix, new RecordTable(() => 0), all, (_, record) => kept.push(record as Buffer) > 0)
      expect(kept.map(toLatin1)).to.deep.equal(list.map(([, value]) => value))
    }))

  it('leaves the rest of a burst to the pool, until the next tick', () =>
    withDatabase(async (database) => {
      const reads = await Promise.all(Array.from({ length: 100 }, () => read(database, all)))
      expect(reads.filter(({ usedPool }) => !usedPool)).to.have.length(64)
      await afterTick()
      expect(await read(database, all)).to.include({ usedPool: false })
    }))

  it('serves the short scans of a store with default options', () =>
    withTempDirectory(async (location) => {
      const writer = await openLocal({ location })
      await writer.kv.put('a/1', '').finally(() => writer.close())
      const store = await openLocal({ location })
      const seams = new Seams()
      seams.replace(Level, 'iterator', (iterator) => {
        return function (options) {
          expect(toLatin1(options.gte!)).not.to.include('a/')
          return iterator.call(this, options)
        }
      })
      try {
        const keys = []
        for await (const { key } of store.kv.scan({ prefix: 'a/' })) keys.push(toLatin1(key))
        expect(keys).to.deep.equal(['a/1'])
      } finally {
        seams.remove()
        await store.close()
      }
    }))
})

describe('the checksum in a thread with LevelDB', () => {
  it("is zlib's, for every length and alignment", () => {
    const random = new SeededRandom(newSeed())
    const bytes = Buffer.from(random.bytes(100_000))
    for (const length of [...Array(400).keys(), 99_000]) {
      const [start, previous] = [random.integer(0, 64), bytes.readUInt32LE(length)]
      expect(crc32Of(bytes, start, start + length, previous)).to.equal(
        crc32(bytes.subarray(start, start + length), previous),
      )
    }
  })
})
