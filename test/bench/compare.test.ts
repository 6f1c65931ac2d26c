/** The verdict of the comparison with earlier releases. */
import { expect } from 'chai'
import { formatComparison, slowerRows } from '../../bench/compare.js'

const steady = [100, 100, 100, 100]
const comparisonOf = (...rates: number[][]) => ({ commits: ['old', 'older'], rows: [{ name: 'put', rates }] })

describe('the comparison with earlier releases', () => {
  it('fails a row that is slower than any one of them', () => {
    const comparison = comparisonOf([80, 80, 105, 80], [50, 50, 50, 50], steady)
    expect(slowerRows(comparison)).to.deep.equal(['put'])
    expect(formatComparison(comparison)).to.match(/SLOWER +86 +50 +1\.73 +100 +0\.86\n0 passed, 1 failed$/)
  })

  it('passes a small difference, and a single stall', () => {
    expect(slowerRows(comparisonOf([95, 95, 95, 95], steady, steady))).to.deep.equal([])
    expect(slowerRows(comparisonOf([101, 0, 101, 101], steady, steady))).to.deep.equal([])
  })

  it('counts the stalls of a release that works in bursts', () => {
    expect(slowerRows(comparisonOf(steady, [130, 130, 10, 130], steady))).to.deep.equal([])
  })
})
