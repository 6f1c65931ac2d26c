/** Tests when the Raft log gives up its spare segments. */
import { expect } from 'chai'
import { LogActivity } from '../../src/engine/log-activity.js'

function secondsUntilQuiet({ isSpaceLow = false, hasShrunk = false }): number {
  const activity = new LogActivity()
  activity.onWrite(2 ** 20)
  if (hasShrunk) activity.onShrunk()
  return Array.from({ length: 1000 }, () => activity.isQuietAfterSecond(isSpaceLow)).indexOf(true)
}

describe('a Raft log after a burst', () => {
  it('is quiet after five minutes, or within seconds if space is wanted', () => {
    expect([{}, { isSpaceLow: true }, { hasShrunk: true }].map(secondsUntilQuiet)).to.deep.equal([305, 5, 5])
  })
})
