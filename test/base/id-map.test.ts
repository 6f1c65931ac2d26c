/** Tests IdMap, the hash table for in-flight items. */
import { expect } from 'chai'
import { IdMap } from '../../src/base/id-map.js'
import { fc } from '../support/fast-check.js'
import { oldBytes, oldBytesAddedBy } from '../support/garbage.js'

const id = fc.oneof(
  fc.nat({ max: 40 }),
  fc.nat({ max: 40 }).map((step) => 2 ** 40 + step),
  fc.maxSafeNat(),
)

describe('IdMap', () => {
  it('behaves like a Map', async () => {
    const steps = fc.array(fc.tuple(fc.boolean(), id), { maxLength: 400 })
    const holds = (taken: [boolean, number][]) => {
      const map = new IdMap<string>()
      const model = new Map<number, string>()
      taken.forEach(([isSet, id], at) => {
        if (isSet) {
          map.set(id, `${at}`)
          model.set(id, `${at}`)
        } else {
          expect(map.take(id)).to.equal(model.get(id))
          model.delete(id)
        }
        expect(map.size).to.equal(model.size)
      })
      const inOrder = [...model].sort(([left], [right]) => left - right).map(([, value]) => value)
      expect(map.inOrder()).to.deep.equal(inOrder)
      expect(map.values()).to.have.members(inOrder)
      for (const [, id] of taken) expect([map.has(id), map.get(id)]).to.deep.equal([model.has(id), model.get(id)])
      map.clear()
      expect([map.size, map.values()]).to.deep.equal([0, []])
    }
    await fc.assert(fc.property(steps, holds), { numRuns: 300 })
  })

  it('shrinks after a burst', () => {
    const map = new IdMap<number>()
    for (let id = 0; id < 100_000; id++) map.set(id, id)
    const before = oldBytes({ collected: true })
    for (let id = 0; id < 99_990; id++) map.take(id)
    expect(map.inOrder()).to.deep.equal(Array.from({ length: 10 }, (_, at) => 99_990 + at))
    expect(before - oldBytes({ collected: true })).to.be.greaterThan(3_000_000)
  })

  it('does not promote removed entries to the old generation, unlike a Map', () => {
    /** The bytes that each entry adds to the old generation. */
    const cost = (entries: number, set: (id: number, value: object) => void, take: (id: number) => void): number =>
      oldBytesAddedBy(() => {
        for (let id = 0; id < entries; id++) {
          set(id, { id, filling: new Array(10).fill(id) })
          if (id >= 64) take(id - 64)
        }
      }) / entries
    const map = new IdMap<object>()
    // Enough entries that the code which V8 compiles meanwhile, up to some hundred kilobytes, does not count.
    expect(
      cost(
        1_000_000,
        (id, value) => map.set(id, value),
        (id) => map.take(id),
      ),
    ).to.be.lessThan(1)
    const native = new Map<number, object>()
    const ofMap = cost(
      200_000,
      (id, value) => native.set(id, value),
      (id) => native.delete(id),
    )
    expect(ofMap, 'if a Map keeps nothing any more, IdMap is no longer needed').to.be.greaterThan(10)
  })
})
