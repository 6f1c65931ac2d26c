/** Tests the kinds of times that have no order between them. aggregate.test.ts tests the order through filters. */
import { expect } from 'chai'
import { timeOrder } from '../../../src/mapreduce/jobs/aggregate/times.js'

describe('the order of times', () => {
  for (const [cell, operand] of [
    ['2026-05', '2026-05-01'],
    ['09:30', '2026-05-01T09:30'],
    ['2026-05-01T09:30', '09:30'],
  ] as const)
    it(`is undefined for the cell ${cell} and the operand ${operand}`, () => {
      expect(timeOrder(operand)(cell, () => {})).to.equal(undefined)
    })
})
