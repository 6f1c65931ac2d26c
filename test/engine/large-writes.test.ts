/** Tests when a large log write gets extra time. */
import { expect } from 'chai'
import { LargeWrites } from '../../src/engine/large-writes.js'

describe('a log write that does not complete', () => {
  function isBusyAfter(waitedMs: number, bytes: number, previousMs: number, earlierMs = previousMs): boolean {
    const writes = new LargeWrites()
    for (const durationMs of [earlierMs, previousMs]) writes.start(6e6, 0, 1000)!(durationMs)
    writes.start(bytes, 100_000, 1000)
    return writes.isBusy(100_000 + waitedMs)
  }

  it('gets no extra time on a quick disk, or if it is small', () => {
    expect([isBusyAfter(1000, 6e6, 100), isBusyAfter(1000, 400_000, 30_000)]).to.deep.equal([false, false])
  })

  it('gets no extra time after a single slow write', () => {
    expect(isBusyAfter(1000, 6e6, 10_000, 100)).to.equal(false)
  })

  it('gets twice the time that the disk has needed before, and at most a minute', () => {
    expect(isBusyAfter(5900, 6e6, 3000)).to.equal(true)
    expect([isBusyAfter(6100, 6e6, 3000), isBusyAfter(60_000, 6e6, 90_000)]).to.deep.equal([false, false])
  })
})
