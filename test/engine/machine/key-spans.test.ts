/** Tests the cache of key spans against a set of the keys that exist. */
import { expect } from 'chai'
import { KeySpans, maxSpanKeyLength, maxSpanKeys } from '../../../src/engine/machine/key-spans.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed } from '../../support/seed.js'

const keyOf = (number: number) => `k${String(number).padStart(4, '0')}`

describe('KeySpans', () => {
  it('lists exactly the keys of the range that it covers, while spans merge, overflow and lose keys', () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    const spans = new KeySpans()
    const existing = new Set<string>()
    const keysIn = (gte: string, lt: string) => [...existing].filter((key) => key >= gte && key < lt).sort()
    let hits = 0
    for (let step = 0; step < 3000; step++) {
      for (let changes = random.integer(0, 4); changes > 0; changes--) {
        const padding = random.chance(0.01) ? random.pick([maxSpanKeyLength - 5, maxSpanKeyLength]) : 0
        const key = keyOf(random.integer(0, 700)) + '.'.repeat(padding)
        const exists = random.chance(0.7)
        if (exists) existing.add(key)
        else existing.delete(key)
        spans.update(key, exists)
      }
      const from = random.integer(0, 700)
      const range = { gte: keyOf(from), lt: keyOf(from + random.pick([1, 5, 50, 400])) }
      const reverse = random.chance(0.5)
      const known = spans.find(range, reverse)
      if (known !== null) {
        hits++
        const { rest } = known
        const expected = reverse
          ? keysIn(rest?.lt ?? range.gte, range.lt).reverse()
          : keysIn(range.gte, rest?.gte ?? range.lt)
        expect(known.keys, `seed ${seed}, step ${step}`).to.deep.equal(expected)
        expect(known.keys.length).to.be.at.most(maxSpanKeys)
        expect(rest, 'a known part is not empty').to.not.deep.equal(range)
      }
      const keys = keysIn(range.gte, range.lt)
      if (random.chance(0.3) && keys.every(({ length }) => length <= maxSpanKeyLength)) spans.add(range, keys, range)
    }
    expect(hits).to.be.above(1000)
  })

  it('evicts unused spans, and keeps one that was used', () => {
    const spans = new KeySpans()
    const rangeOf = (number: number) => ({ gte: `${keyOf(number)}/`, lt: `${keyOf(number)}0` })
    for (let number = 0; number < 5000; number++) {
      spans.add(rangeOf(number), [], rangeOf(number))
      if (number === 0) spans.find(rangeOf(0), false)
    }
    expect(spans.find(rangeOf(0), false)).to.deep.equal({ keys: [], rest: null })
    expect(spans.find(rangeOf(1), false)).to.equal(null)
  })
})
