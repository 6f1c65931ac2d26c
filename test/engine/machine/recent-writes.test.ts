/** RecentWrites never says that a range is unchanged unless it has seen every write since the read. */
import { expect } from 'chai'
import { RecentWrites } from '../../../src/engine/machine/transactions/recent-writes.js'

const any = () => true

describe('RecentWrites', () => {
  it('finds only writes after the index, and has no result for the time before it started', () => {
    const recent = new RecentWrites()
    expect(recent.find(5, any)).to.equal('')
    recent.track(5, 0)
    recent.add('a', 6, 0)
    recent.track(6, 0)
    expect([4, 5, 6].map((index) => recent.find(index, any))).to.deep.equal(['', 'a', null])
  })

  it('has no result for writes that it has dropped to limit its memory', () => {
    const recent = new RecentWrites()
    recent.track(0, 0)
    const nameOf = (index: number) => `${index}`.padEnd(4096)
    for (let index = 1; index <= 3000; index++) recent.add(nameOf(index), index, 0)
    const answers = Array.from({ length: 3000 }, (_, index) => recent.find(index, (_name, at) => at === index + 1))
    const known = answers.findIndex((answer) => answer !== '')
    expect(known).to.be.within(900, 1600)
    expect(answers.slice(known).every((answer, at) => answer === nameOf(known + at + 1))).to.equal(true)
  })

  it('stops a minute after the last read', () => {
    const recent = new RecentWrites()
    recent.track(0, 1000)
    recent.add('a', 1, 61_000)
    expect(recent.isTracking).to.equal(true)
    recent.add('b', 2, 61_001)
    expect([recent.isTracking, recent.find(1, any)]).to.deep.equal([false, ''])
  })
})
