/** Tests the spellings of dates, and the times that have no order. aggregate.test.ts tests the order through filters. */
import { expect } from 'chai'
import { datesOf } from '../../../src/mapreduce/jobs/aggregate/date-spellings.js'
import { timeOrder } from '../../../src/mapreduce/jobs/aggregate/times.js'

describe('the spellings of a date', () => {
  it('have one meaning if the order of the day and the month is certain', () => {
    const spellings = {
      '2026-01-05': ['2026/01/05', '2026.1.5', '2026-1-5', '20260105', '05.01.2026', '5. 1. 2026', '5 Jan 2026'],
      '2026-09-02': ['02-SEP-2026', '02SEP2026', '2nd Sept. 2026', 'September 2, 2026', 'Wed, 2 Sep 2026'],
      '2026-01-13': ['13/01/2026', '1/13/2026', '13-01-2026'],
      '2026-05-05': ['05/05/2026'],
      '2024-02-29 9:30 PM': ['2/29/2024 9:30 PM', 'Feb 29, 2024, 9:30 PM', '2024/02/29T9:30 PM'],
    }
    for (const [iso, texts] of Object.entries(spellings))
      for (const text of texts) expect(datesOf(text), text).to.deep.equal([iso])
  })

  it('have two meanings if either number may be the month', () => {
    expect(datesOf('05/01/2026')).to.deep.equal(['2026-05-01', '2026-01-05'])
    expect(datesOf('1-12-2026 10:00')).to.deep.equal(['2026-01-12 10:00', '2026-12-01 10:00'])
  })

  it('have no meaning without a century, or outside the calendar', () => {
    const texts = [
      '15.01.26',
      '15-Jan-26',
      '01.15.2026',
      '29.02.2026',
      '13/13/2026',
      '5 Foo 2026',
      '46037',
      '2026/01-05',
    ]
    for (const text of texts) expect(datesOf(text), text).to.deep.equal([])
  })
})

describe('the order of times', () => {
  for (const [cell, operand] of [
    ['2026-05', '2026-05-01'],
    ['09:30', '2026-05-01T09:30'],
    ['2026-05-01T09:30', '09:30'],
  ] as const)
    it(`is undefined for the cell ${cell} and the operand ${operand}`, () => {
      expect(timeOrder(operand)(cell)).to.equal(undefined)
    })
})
