/** Damages the files of real processes in each way once, while their cluster is under load. */
import { expect } from 'chai'
import { requireOwnBuild } from '../support/leveldb-build.js'
import { torture } from './support/campaign.js'
import { damageFaults } from './support/damage-faults.js'

describe('real processes', function () {
  this.timeout(300_000)

  const damages = Object.keys(damageFaults) as (keyof typeof damageFaults)[]

  it('hazard d5, d6, d10, D2: bits flip in values, keys, index and filter blocks and the log, a table is deleted, and a repair is killed: no answer is wrong, and the replicas heal', async function () {
    requireOwnBuild(this)
    const summary = await torture({ rounds: damages.length, only: damages, size: 3 })
    expect(Object.keys(summary.faults)).to.have.members(damages)
    expect(summary.damages.foundByRead + summary.damages.foundByCheck).to.be.greaterThan(0)
    expect(summary.damages.killsDuringRepair).to.be.greaterThan(0)
  })
})
