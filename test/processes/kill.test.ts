/** A short run of the torture for the quick suite: SIGKILL of real processes in a TCP cluster under load. */
import { expect } from 'chai'
import { newSeed } from '../support/seed.js'
import { runTorture } from './support/torture.js'

describe('a cluster of real processes', () => {
  it('loses no acknowledged write and stays linearizable when one node, a leader or all nodes are killed', async () => {
    const seed = newSeed()
    const summary = await runTorture({ seed, rounds: 3, size: 3, only: ['kill-one', 'kill-leader', 'kill-all'] })
    expect(summary.violations, `seed ${seed}`).to.deep.equal([])
    expect(summary.faults).to.deep.equal({ 'kill-one': 1, 'kill-leader': 1, 'kill-all': 1 })
    expect(summary.operations).to.be.greaterThan(0)
  })
})
