/** Kills real processes under load, changes their membership, and fails, reverts and clones their machines. */
import { expect } from 'chai'
import { sized, thoroughIt } from '../support/thorough.js'
import { kills, torture } from './support/campaign.js'
import { churnFaults } from './support/churn-faults.js'
import type { FaultName } from './support/faults.js'
import { runTorture } from './support/torture.js'

describe('real processes', function () {
  this.timeout(300_000)

  const churns = Object.keys(churnFaults) as (keyof typeof churnFaults)[]

  it('hazard p1, p2, p3, p11: rounds of SIGKILL, of one and of all, during backups, moves and outages of an archive: nothing acknowledged is lost, and every copy matches the history', async () => {
    const rounds = sized(3, 12)
    const beside = { backupEvery: 9, archiveEvery: 1, moveEvery: 2, checkEvery: 5 }
    const summary = await torture({ rounds, only: kills, size: 3, ...beside })
    expect(Object.values(summary.faults).reduce((sum, count) => sum + count, 0)).to.equal(rounds)
    expect(summary.backups.taken).to.be.greaterThan(0)
    expect(summary.archives.restored).to.be.at.least(rounds)
    expect(summary.moves.done).to.be.greaterThan(0)
  })

  it('hazard m1, m2, m4, m6, m7, n16, E1.35: nodes leave, join, are replaced, removed and moved under load: nothing acknowledged is lost', async () => {
    const besides = ['kill-leader', 'disk-lost'] as const satisfies readonly FaultName[]
    const only = [...churns, ...besides]
    const summary = await torture({ rounds: only.length, only, size: 3, checkEvery: 3 })
    expect(Object.keys(summary.faults)).to.have.members(only)
  })

  it('hazard p12: six members restart with zones, and one zone fails: every group goes on', async () => {
    const summary = await torture({ rounds: 1, only: ['zone-lost'], size: 6, replicas: 3 })
    expect(summary.faults).to.deep.equal({ 'zone-lost': 1 })
  })

  it('hazard p13, p14: a machine is reverted to a disk snapshot, and one is cloned: nothing acknowledged is lost', async () => {
    const summary = await torture({ rounds: 2, only: ['old-copy', 'clone'], size: 3 })
    expect(summary.faults).to.deep.equal({ 'old-copy': 1, clone: 1 })
  })

  for (const [fault, size, bug, symptom] of [
    ['zone-lost', 6, 'first-layout-ignores-zones', /every group is in all zones/],
    ['old-copy', 3, 'peer-stamps-not-stored', /elected a leader with the vote of an old copy/],
    ['clone', 3, 'clone-seeks-no-original', /ID_IN_USE/],
  ] as const)
    thoroughIt(`the fault ${fault} exposes the injected bug ${bug}`, async () => {
      const campaign = { seed: 1, rounds: 3, only: [fault], size, replicas: 3, pauseMs: 25 }
      const { violations } = await runTorture({ ...campaign, bug, thread: false })
      expect(violations[0]?.message, violations[0]?.message).to.match(symptom)
    })
})
