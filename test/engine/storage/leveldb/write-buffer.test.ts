/** Tests that the filter and the growing blocks of LevelDB's write buffer hide no write from a get. */

import { expect } from 'chai'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { withTempDirectory } from '../../../support/directories.js'
import { newSeed } from '../../../support/seed.js'

describe("LevelDB's write buffer", () => {
  const seed = newSeed()
  it(`shows each put and deletion above the tables, while it fills and after reopening (seed ${seed})`, () =>
    withTempDirectory(async (location) => {
      const random = new SeededRandom(seed)
      const open = () => openLevel(location, { cacheBytes: 1 << 16, writeBufferBytes: 4 << 20 })
      const keys = Array.from({ length: 2000 }, (_, at) => Buffer.from(String(at).repeat(at % 9)))
      const model = new Map<string, string>()
      let database = await open()
      try {
        for (let round = 0; round < 24; round++) {
          const batch = database.batch()
          for (const key of keys.filter(() => random.next() < 0.3)) {
            if (random.next() < 0.4) {
              batch.del(key)
              model.delete(`${key}`)
            } else {
              const value = `${round}`.padEnd(2 ** (14 * random.next()), `${key}.`)
              batch.put(key, Buffer.from(value))
              model.set(`${key}`, value)
            }
          }
          await batch.write({ sync: true })
          if (round % 10 === 9) database = await database.close().then(open)
          const wrong = keys.filter((key) => database.getSync(key)?.toString() !== model.get(`${key}`))
          expect(wrong.map(String), `round ${round}`).to.deep.equal([])
        }
      } finally {
        await database.close()
      }
    }))
})
