/** Injects each fault of processes, disks and links once into a cluster of real processes under load. */
import { expect } from 'chai'
import { notRun } from '../support/not-run.js'
import { kills, torture } from './support/campaign.js'
import { churnFaults } from './support/churn-faults.js'
import { damageFaults } from './support/damage-faults.js'
import { faultNames } from './support/faults.js'
import { machineFaults } from './support/machine-faults.js'

describe('real processes', function () {
  this.timeout(300_000)

  it('hazard m7, m8, m10, p5, p6, p10, d12, d14, d17, n4, n6, n11, n13, n15, n16: each fault once, on processes, disks and links: nothing acknowledged is lost, every history is linearizable', async function () {
    const elsewhere = [...kills, ...Object.keys({ ...churnFaults, ...damageFaults, ...machineFaults })]
    const others = faultNames.filter((name) => !elsewhere.includes(name))
    const summary = await torture({ rounds: others.length, only: others, size: 3, checkEvery: 4 })
    expect(summary.snapshots.taken).to.be.greaterThan(0)
    const done = Object.keys(summary.faults)
    const leftOut = summary.leftOut.map((line) => line.split(':')[0]!)
    expect([...done, ...leftOut]).to.have.members(others)
    if (leftOut.length > 0) notRun(this, `these faults cannot be injected here: ${summary.leftOut.join('; ')}`)
  })
})
