/** A short run of the torture for the quick suite: SIGKILL of real processes in a TCP cluster under load. */
import { expect } from 'chai'
import { newSeed } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { kills } from './support/campaign.js'
import { runTorture } from './support/torture.js'

describe('a cluster of real processes', () => {
  it('loses no acknowledged write and stays linearizable when one node, a leader or all nodes are killed', async () => {
    const seed = newSeed()
    const each = sized(1, 3)
    const summary = await runTorture({ seed, rounds: 3 * each, size: 3, only: kills, pauseMs: sized(200, 5) })
    expect(summary.violations, `seed ${seed}`).to.deep.equal([])
    expect(summary.faults).to.deep.equal({ 'kill-one': each, 'kill-leader': each, 'kill-all': each })
    expect(summary.operations).to.be.greaterThan(0)
    expect(summary.heldUp.killed.count).to.equal(each)
  })
})
