/** GuardSet, compared with a plain list. */
import { expect } from 'chai'
import { GuardSet } from '../../../src/protocol/keys/index-guards.js'
import { fc } from '../../support/fast-check.js'

const text = (minLength: number) => fc.string({ unit: fc.constantFrom(...'ab\xff'), minLength, maxLength: 4 })

describe('a set of index guards', () => {
  it('finds the longest other guard over a key, and lifts one only up to its revision', async () => {
    const step = fc.record({
      isSet: fc.boolean(),
      prefix: text(1),
      revision: fc.nat(3),
      name: text(0),
      viewLength: fc.nat(3),
    })
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 150, size: 'max' }), (steps) => {
        const set = new GuardSet()
        const revisions = new Map<string, number>()
        for (const { isSet, prefix, revision, name, viewLength } of steps) {
          const stored = revisions.get(prefix)
          const changes = isSet ? revision > (stored ?? -1) : stored !== undefined && stored <= revision
          expect(isSet ? set.set({ prefix, revision }) : set.lift({ prefix, revision })).to.equal(changes)
          if (changes && isSet) revisions.set(prefix, revision)
          else if (changes) revisions.delete(prefix)
          const over = [...revisions.keys()].filter((each) => name.startsWith(each) && each.length !== viewLength)
          expect(set.findBypassed(name, viewLength)?.prefix).to.equal(over.sort().at(-1))
        }
        expect(set.all.map(({ prefix, revision }) => [prefix, revision])).to.have.deep.members([...revisions])
      }),
    )
  })
})
