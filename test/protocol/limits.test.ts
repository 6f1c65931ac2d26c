/** Tests the defaults and validation of limits and timeouts, and that values of the maximum size can be updated. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/base/errors.js'
import { openLocal, openNode } from '../../src/index.js'
import { defaultLimits, limitsOf } from '../../src/protocol/limits.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

describe('limits', () => {
  it('fall back to the defaults, and are refused if they are invalid', () => {
    expect(limitsOf()).to.deep.equal(defaultLimits)
    expect(limitsOf({ maxKeyBytes: 10 })).to.deep.equal({ ...defaultLimits, maxKeyBytes: 10 })
    expect(limitsOf({ maxKeyBytes: undefined } as object)).to.deep.equal(defaultLimits)
    for (const wrong of [0, -1, 1.5, Number.NaN, Number.POSITIVE_INFINITY, '5', null])
      expect(() => limitsOf({ maxValueBytes: wrong as number }), `${wrong}`).to.throw(InvalidArgumentError)
    expect(() => limitsOf({ maxValueBytes: 2 ** 30 })).to.throw(InvalidArgumentError)
    expect(() => limitsOf({ maxBatchOperations: 2 }), 'no update could be done').to.throw(InvalidArgumentError)
    expect(() => limitsOf({ maxValuesBytes: 5 } as object)).to.throw(InvalidArgumentError)
  })

  it('an invalid request timeout is refused when a node or store is opened', async () => {
    for (const requestTimeoutMs of [Number.NaN, -1, '5' as unknown as number]) {
      expect(await failureOf(openLocal({ location: 'never made', requestTimeoutMs }))).to.be.instanceOf(
        InvalidArgumentError,
      )
      expect(
        await failureOf(
          openNode({ role: 'client', transport: new MemoryNetwork().transport('a'), seeds: ['b'], requestTimeoutMs }),
        ),
      ).to.be.instanceOf(InvalidArgumentError)
    }
  })

  it('hazard q2: `update` and `getOrPut` handle the largest values that `put` accepts, even concurrently', () =>
    withTempDirectory(async (location) => {
      const maxValueBytes = 6 * 1024 * 1024
      expect(await failureOf(openLocal({ location, limits: { maxKeyBytes: 0 } }))).to.be.instanceOf(
        InvalidArgumentError,
      )
      const store = await openLocal({ location, limits: { maxValueBytes } })
      try {
        const { kv } = store
        const value = Buffer.alloc(maxValueBytes)
        await kv.put('k', value)
        // Each but the first finds the value of another, which is more than a transaction may find.
        await Promise.all([1, 2, 3].map(() => kv.update('k', () => value)))
        expect((await kv.get('k'))?.version).to.equal(4)
        await kv.delete('k')
        const found = await Promise.all([1, 2, 3].map(() => kv.getOrPut('k', value)))
        expect(found.filter(({ created }) => created)).to.have.length(1)
        expect(found.every((entry) => entry.value.length === maxValueBytes)).to.equal(true)
      } finally {
        await store.close()
      }
    }))
})
