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

describe('the window of a follower', () => {
  it('is as wide as it may be where entries are answered soon', () => {
    const window = new SendWindow(maxBytes, electionTimeoutMs)
    fill(window, 100_000)
    expect(window.bytes).to.equal(maxBytes)
  })

  it('holds what a thin link takes in a part of an election timeout, and opens again when the link does', () => {
    const window = new SendWindow(maxBytes, electionTimeoutMs)
    expect(fill(window, 2000)).to.be.at.most(electionTimeoutMs / 2)
    expect(window.bytes, 'the link is kept busy').to.be.at.least((2000 * electionTimeoutMs) / 8)
    fill(window, 100_000)
    expect(window.bytes).to.equal(maxBytes)
  })

  it('learns nothing from entries that were given up, nor from time in which this host stood still', () => {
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
