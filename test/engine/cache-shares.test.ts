/** Tests how the groups of a node divide its record cache. */
import { expect } from 'chai'
import { cacheShareOf } from '../../src/engine/replica-loader.js'

const sharesOf = (groups: number[]) => groups.map((group) => cacheShareOf(group, new Set(groups)))

describe('the record cache of a node', () => {
  it('belongs mostly to the data group of a default cluster', () => {
    expect(sharesOf([0, 1])).to.deep.equal([1 / 16, 15 / 16])
  })

  it('is divided evenly among many groups, and without the metadata group', () => {
    expect(sharesOf([...Array(32).keys()])).to.deep.equal(Array(32).fill(1 / 32))
    expect(sharesOf([1, 2])).to.deep.equal([0.5, 0.5])
  })
})
