/** Tests that the product passes every directed plan, so that only an injected bug makes one fail. */

import { expect } from 'chai'
import { type DirectedPlanName, directedPlan, directedPlanNames } from '../../../sim/nodes/bugs/directed-plans.js'
import { runNodeSimulation } from '../../../sim/nodes/simulation.js'

const stopSituations = [
  ['stopsWithHungDisks', 'hung-disk'],
  ['stopsWithCutLinks', 'cut-link'],
  ['stopsWithWipedDisks', 'learner'],
  ['stopsBesideMetaGroup', 'node-down'],
] as const
/** The states that each plan with the queue's controls must reach within a few seeds. */
const queueSituations = [
  ['busyJobGroups', ['job-admitted-from-backlog', 'job-returned-to-backlog', 'job-throttled', 'job-revived']],
  ['stoppedGroupJobs', ['job-group-stopping', 'job-group-concurrent', 'job-interrupted-by-retry']],
  ['limitedQueue', ['job-concurrency-used', 'job-queue-rated', 'job-group-rated']],
  ['completingJobs', ['job-transaction-refused', 'job-followed-in-group', 'job-deferred']],
  ['schedules', ['job-missed-with-all', 'job-missed-with-latest', 'job-skipped']],
] as const
const totalsSituations = [
  ['totalsBuilds', ['totals-built-in-pages', 'totals-TOTALS_DROPPED', 'totals-read-after-healing']],
  ['totalsTakeovers', ['totals-function-replaced', 'totals-write-divided', 'totals-TOTALS_STOPPED']],
  ['totalsHandovers', ['totals-get', 'totals-scan', 'totals-stale-get', 'totals-counted-in-restored-store']],
  ['totalsReleases', ['totals-TOTALS_MISMATCH']],
  ['totalsAbsences', ['totals-rebuilt', 'totals-counted-in-healed-store']],
] as const
const withOwnTest: readonly string[] = [
  'corruptLeaders',
  'lists',
  'counters',
  'indexReleases',
  ...[...stopSituations, ...queueSituations, ...totalsSituations].map(([name]) => name),
]

/** Runs seeds of a plan until they have reached all the states. */
async function expectReached(name: DirectedPlanName, states: readonly string[]): Promise<void> {
  const missing = new Set(states)
  for (let seed = 1; seed <= 20 && missing.size > 0; seed++) {
    const { violation, reached } = await runNodeSimulation({ seed, plan: directedPlan(name, seed) })
    expect(violation).to.equal(null)
    for (const state of Object.keys(reached)) missing.delete(state)
  }
  expect([...missing]).to.deep.equal([])
}

describe('the node simulator with a directed plan and no bug', function () {
  this.timeout(600_000)
  for (const name of directedPlanNames.filter((name) => !withOwnTest.includes(name)))
    it(`finds no violation in ${name}`, async () => {
      expect((await runNodeSimulation({ seed: 1, plan: directedPlan(name, 1) })).violation, name).to.equal(null)
    })

  it('finds no busy loop while a corrupt leader fetches a sound state', async () => {
    // About two seeds in five reach that situation.
    for (let seed = 2; seed <= 7; seed++)
      expect((await runNodeSimulation({ seed, plan: directedPlan('corruptLeaders', seed) })).violation).to.equal(null)
  })

  for (const [name, situation] of stopSituations)
    it(`gets both answers from checkStop in ${name}`, () =>
      expectReached(name, [`stop-safe-with-${situation}`, `stop-unsafe-with-${situation}`]))

  for (const [name, states] of [...queueSituations, ...totalsSituations])
    it(`finds no violation in ${name}, and reaches its situations`, () => expectReached(name, states))

  it('finds every value in a repaired index after other functions have written', async () => {
    const { violation, reached } = await runNodeSimulation({ seed: 1, plan: directedPlan('indexReleases', 1) })
    expect(violation).to.equal(null)
    expect(reached).to.include.keys('index-repair-ok', 'index-build-INDEX_MISMATCH')
  })

  it('finds exact counters after sums in commits and in prepared parts', () =>
    expectReached('counters', ['sum-in-commit', 'sum-in-prepare', 'counters-ok']))

  it('finishes every contending transaction in time when there are no faults', async () => {
    const { violation, reached } = await runNodeSimulation({ seed: 2, plan: directedPlan('lists', 2) })
    expect(violation).to.equal(null)
    expect(reached['transaction-repeated']).to.be.greaterThan(10)
    expect(Object.keys(reached).filter((state) => /^transaction-error|-unknown$/.test(state))).to.deep.equal([])
  })
})
