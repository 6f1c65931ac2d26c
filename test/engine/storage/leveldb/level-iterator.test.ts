/** Tests reading the pages of a real LevelDB, and thereby what level-iterator.ts assumes of classic-level. */
import { join } from 'node:path'
import { expect } from 'chai'
import type { Database, DatabaseRange } from '../../../../src/engine/storage/leveldb/database.js'
import { CorruptFileError } from '../../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { RecordBatch } from '../../../../src/engine/storage/state/stored-record.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { newSeed } from '../../../support/seed.js'
import { makeEntriesUnreadable } from '../../support/state-damage.js'

const options = { cacheBytes: 1 << 20, writeBufferBytes: 1 << 20 }
const all = { gte: Buffer.from([0]), lt: Buffer.from([0xff]) }
const numbers = Array.from({ length: 40 }, (_, number) => number)

/** Runs a test on a table whose keys are `numbers`. `damage` makes some of the first ten unreadable. */
function withTable(run: (database: Database, damage: () => Promise<void>) => Promise<void>): Promise<void> {
  return withTempDirectory(async (location) => {
    const random = new SeededRandom(newSeed())
    const values = numbers.map(() => random.bytes(1000))
    const writing = await openLevel(join(location, 'state'), options)
    const batch = new RecordBatch(writing.batch())
    for (const number of numbers) batch.put(String.fromCharCode(number), values[number]!)
    await batch.write()
    await writing.close()
    const database = await openLevel(join(location, 'state'), options)
    try {
      await run(database, () => makeEntriesUnreadable(location, values.slice(5, 7)))
    } finally {
      await database.close()
    }
  })
}

async function readKeys(database: Database, range: DatabaseRange, count: number, maxPages = 100): Promise<number[]> {
  const iterator = database.iterate(range)
  const keys: number[] = []
  try {
    for (let pages = 0; pages < maxPages; pages++) {
      const page = await iterator.nextv(count)
      if (page.length === 0) break
      expect(page.length).to.be.at.most(count)
      keys.push(...page.map(([key]) => key[0]!))
    }
    return keys
  } finally {
    await iterator.close()
  }
}

describe('the pages of a LevelDB', () => {
  it('contain every key once, however they end', () =>
    withTable(async (database) => {
      for (const reverse of [false, true])
        for (const keysOnly of [false, true])
          for (const count of [1, 3, 40, 41])
            for (const pageBytes of [1, 1005, 3014, 1 << 20])
              expect(await readKeys(database, { ...all, reverse, keysOnly, pageBytes }, count)).to.deep.equal(
                reverse ? numbers.toReversed() : numbers,
              )
    }))

  it('fail if LevelDB has skipped something, also before the end of the range', () =>
    withTable(async (database, damage) => {
      await damage()
      const ends = { count: [12, 1 << 20], bytes: [100, 12_000], both: [12, 12_000] } as const
      for (const [end, [count, pageBytes]] of Object.entries(ends))
        expect(await failureOf(readKeys(database, { ...all, pageBytes }, count, 1)), end).to.be.instanceOf(
          CorruptFileError,
        )
    }))
})
