/** Tests that the send window adapts to how quickly a follower acknowledges entries. */
import { expect } from 'chai'
import { SendWindow } from '../../../src/raft/leader/send-window.js'

const electionTimeoutMs = 1000
const maxBytes = 8 * 2 ** 20

/** Keeps a link with this many bytes per millisecond saturated for a while. Returns the latency of the last entries. */
function fill(window: SendWindow, bytesPerMs: number, rounds = 30): number {
  let nowMs = 0
  let tookMs = 0
  for (let index = 1; index <= rounds; index++) {
    window.sent(index, window.bytes, nowMs)
    tookMs = window.bytes / bytesPerMs
    nowMs += tookMs
    window.acknowledged(index, nowMs)
  }
  return tookMs
}

describe('the send window of a follower', () => {
  it('has its maximum size while entries are acknowledged quickly', () => {
    const window = new SendWindow(maxBytes, electionTimeoutMs)
    fill(window, 100_000)
    expect(window.bytes).to.equal(maxBytes)
  })

  it('shrinks to what a slow link carries in a fraction of an election timeout, and grows when it recovers', () => {
    const window = new SendWindow(maxBytes, electionTimeoutMs)
    expect(fill(window, 2000)).to.be.at.most(electionTimeoutMs / 2)
    expect(window.bytes, 'the link is kept busy').to.be.at.least((2000 * electionTimeoutMs) / 8)
    fill(window, 100_000)
    expect(window.bytes).to.equal(maxBytes)
  })

  it('ignores abandoned entries, and time during which the host was stalled', () => {
    const window = new SendWindow(maxBytes, electionTimeoutMs)
    window.sent(1, maxBytes, 0)
    window.clear()
    window.acknowledged(1, 10_000)
    window.sent(2, maxBytes, 10_000)
    window.discountPause(5000)
    window.acknowledged(2, 15_100)
    expect(window.bytes).to.equal(maxBytes)
  })
})
