/** Tests that SortedBag returns ranges in key order while items are being added. */
import { expect } from 'chai'
import { SortedBag } from '../../src/base/sorted-keys.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { newSeed } from '../support/seed.js'

describe('SortedBag', () => {
  it('returns any range in order, however many items were added between reads', () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const bag = new SortedBag<string>((key) => key)
    const all = new Set<string>()
    for (let reading = 0; reading < 40; reading++) {
      for (let count = random.pick([0, 1, 30, 1023, 1024, 5000]); count > 0; count--) {
        const key = `${random.integer(0, 1e9)}`
        if (all.has(key)) continue
        all.add(key)
        bag.add(key)
      }
      const [gte, lt] = [`${random.integer(0, 1e9)}`, `${random.integer(0, 1e9)}`].sort() as [string, string]
      const expected = [...all].filter((key) => key >= gte && key < lt).sort()
      expect(bag.range(gte, lt), `seed ${seed}, reading ${reading}`).to.deep.equal(expected)
      expect(bag.items).to.have.length(all.size)
    }
  })
})
