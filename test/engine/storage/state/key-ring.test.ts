/** Checks the hash table of the record table against a Map and a queue. */

import { expect } from 'chai'
import { KeyRing, RingItem } from '../../../../src/engine/storage/state/key-ring.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

describe('KeyRing', () => {
  const seed = newSeed()
  it(`finds and visits what a model does, while it grows and empties (seed ${seed})`, () => {
    const random = new SeededRandom(seed)
    const ring = new KeyRing<RingItem>()
    /** In the order of the visits to come. */
    const model = new Map<string, RingItem>()
    const remove = (item: RingItem) => {
      ring.delete(item)
      model.delete(item.key)
    }
    for (const keys of [3, 3000, 40]) {
      for (let step = 0; step < 20_000; step++) {
        const key = `key/${Math.floor(random.next() * keys)}`
        const item = model.get(key)
        expect(ring.get(key) === item, key).to.equal(true)
        if (item === undefined) ring.add(model.set(key, new RingItem(key)).get(key)!)
        else if (random.next() < 0.5) remove(item)
        else {
          const [next] = model.values()
          expect(ring.visit()?.key).to.equal(next!.key)
          model.delete(next!.key)
          model.set(next!.key, next!)
        }
      }
      for (const item of [...model.values()]) remove(item)
      expect(ring.visit()).to.equal(null)
    }
  })

  it('tells apart keys with the same hash', () => {
    const ring = new KeyRing<RingItem>()
    // Among this many keys, about forty pairs share their 30 bits.
    const items = Array.from({ length: 300_000 }, (_, at) => new RingItem(`${at}/${at % 977}`))
    for (const item of items) ring.add(item)
    expect(new Set(items.map(({ hash }) => hash)).size).to.be.within(items.length - 200, items.length - 1)
    expect(items.filter((item) => ring.get(item.key) !== item).map(({ key }) => key)).to.deep.equal([])
  })
})
