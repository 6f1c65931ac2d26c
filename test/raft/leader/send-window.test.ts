import { expect } from 'chai'
import { SendWindow } from '../../../src/raft/leader/send-window.js'

const electionTimeoutMs = 1000
const mostBytes = 8 * 2 ** 20

/** A link that takes so many bytes a millisecond, kept full for a while. Returns how long the last entries took. */
function fill(window: SendWindow, bytesPerMs: number, rounds = 30): number {
  let nowMs = 0
  let tookMs = 0
  for (let index = 1; index <= rounds; index++) {
    window.sent(index, window.bytes, nowMs)
    tookMs = window.bytes / bytesPerMs
    nowMs += tookMs
    window.answered(index, nowMs)
  }
  return tookMs
}

describe('the window of a follower', () => {
  it('is as wide as it may be where entries are answered soon', () => {
    const window = new SendWindow(mostBytes, electionTimeoutMs)
    fill(window, 100_000)
    expect(window.bytes).to.equal(mostBytes)
  })

  it('holds what a thin link takes in a part of an election timeout, and opens again when the link does', () => {
    const window = new SendWindow(mostBytes, electionTimeoutMs)
    expect(fill(window, 2000)).to.be.at.most(electionTimeoutMs / 2)
    expect(window.bytes, 'the link is kept busy').to.be.at.least((2000 * electionTimeoutMs) / 8)
    fill(window, 100_000)
    expect(window.bytes).to.equal(mostBytes)
  })

  it('learns nothing from entries that were given up, nor from time in which this host stood still', () => {
    const window = new SendWindow(mostBytes, electionTimeoutMs)
    window.sent(1, mostBytes, 0)
    window.clear()
    window.answered(1, 10_000)
    window.sent(2, mostBytes, 10_000)
    window.heldUp(5000)
    window.answered(2, 15_100)
    expect(window.bytes).to.equal(mostBytes)
  })
})
