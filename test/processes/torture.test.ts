/**
 * Runs short fault injection campaigns on real processes, disks and sockets: kills, pauses, blocked event loops, full
 * disks, failing syncs, bad links, membership churn and damaged files. Every campaign mixes nodes on worker threads with
 * nodes in the calling thread. `npm run torture` runs longer ones.
 */

import { expect } from 'chai'
import { requireOwnBuild } from '../support/leveldb-build.js'
import { notRun } from '../support/not-run.js'
import { newSeed } from '../support/seed.js'
import { sized, thoroughIt } from '../support/thorough.js'
import { churnFaults } from './support/churn-faults.js'
import { damageFaults } from './support/damage-faults.js'
import { type FaultName, faultNames } from './support/faults.js'
import { machineFaults } from './support/machine-faults.js'
import { runTorture, type TortureOptions, type TortureSummary } from './support/torture.js'

/** Runs a campaign and asserts that it found no violation. */
async function torture(options: Omit<TortureOptions, 'seed'>): Promise<TortureSummary> {
  const seed = newSeed()
  const summary = await runTorture({ seed, pauseMs: sized(25, 5), ...options })
  expect(summary.violations, `seed ${seed}`).to.deep.equal([])
  expect(summary.operations).to.be.greaterThan(summary.rounds * 100)
  expect(summary.transactions).to.be.greaterThan(summary.rounds)
  expect(summary.starts.workerThread).to.be.greaterThan(0)
  expect(summary.starts.callingThread).to.be.greaterThan(0)
  return summary
}

describe('real processes', function () {
  this.timeout(300_000)

  const kills = ['kill-one', 'kill-leader', 'kill-all'] as const satisfies readonly FaultName[]
  const churns = Object.keys(churnFaults) as (keyof typeof churnFaults)[]
  const damages = Object.keys(damageFaults) as (keyof typeof damageFaults)[]

  it('hazard p1, p2, p3, p11: rounds of SIGKILL, of one and of all, under load: nothing acknowledged is lost, every history is linearizable', async () => {
    const rounds = sized(6, 9)
    const summary = await torture({ rounds, only: kills, size: 3, backupEvery: 9, moveEvery: 5, checkEvery: 5 })
    expect(Object.values(summary.faults).reduce((sum, count) => sum + count, 0)).to.equal(rounds)
    expect(summary.heldUp.killed.count).to.be.greaterThan(0)
    expect(summary.backups.taken).to.be.greaterThan(0)
    expect(summary.moves.done).to.be.greaterThan(0)
  })

  it('an archive is written during kills, moves and outages of its destination: random points match the history', async () => {
    const summary = await torture({ rounds: sized(4, 12), only: kills, size: 3, archiveEvery: 1, moveEvery: 2 })
    expect(summary.archives.restored).to.be.at.least(summary.rounds)
    expect(summary.moves.done).to.be.greaterThan(0)
  })

  it('hazard m7, m8, m10, p5, p6, p10, d12, d14, d17, n4, n6, n11, n13, n15, n16: each fault once, on processes, disks and links: nothing acknowledged is lost, every history is linearizable', async function () {
    const others = faultNames.filter(
      (name) => ![...kills, ...churns, ...damages, ...Object.keys(machineFaults)].some((other) => other === name),
    )
    const summary = await torture({ rounds: others.length, only: others, size: 3, checkEvery: 4 })
    expect(summary.snapshots.taken).to.be.greaterThan(0)
    const done = Object.keys(summary.faults)
    const leftOut = summary.leftOut.map((line) => line.split(':')[0]!)
    expect([...done, ...leftOut]).to.have.members(others)
    if (leftOut.length > 0) notRun(this, `these faults cannot be injected here: ${summary.leftOut.join('; ')}`)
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

  it('hazard d5, d6, d10, D2: bits flip in values, keys, index and filter blocks and the log, a table is deleted, and a repair is killed: no answer is wrong, and the replicas heal', async function () {
    requireOwnBuild(this)
    const summary = await torture({ rounds: damages.length, only: damages, size: 3 })
    expect(Object.keys(summary.faults)).to.have.members(damages)
    expect(summary.damages.foundByRead + summary.damages.foundByCheck).to.be.greaterThan(0)
    expect(summary.damages.killsDuringRepair).to.be.greaterThan(0)
  })
})
