/** Runs the short torture campaigns of the tests. `npm run torture` runs longer ones. */
import { expect } from 'chai'
import { newSeed } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import type { FaultName } from './faults.js'
import { runTorture, type TortureOptions, type TortureSummary } from './torture.js'

export const kills = ['kill-one', 'kill-leader', 'kill-all'] as const satisfies readonly FaultName[]

/** Runs a campaign and asserts that it found no violation, and that its nodes ran in both thread modes. */
export async function torture(options: Omit<TortureOptions, 'seed'>): Promise<TortureSummary> {
  const seed = newSeed()
  const summary = await runTorture({ seed, pauseMs: sized(500, 5), ...options })
  expect(summary.violations, `seed ${seed}`).to.deep.equal([])
  expect(summary.operations).to.be.greaterThan(summary.rounds * 100)
  expect(summary.transactions).to.be.greaterThan(summary.rounds)
  expect(summary.starts.workerThread).to.be.greaterThan(0)
  expect(summary.starts.callingThread).to.be.greaterThan(0)
  return summary
}
