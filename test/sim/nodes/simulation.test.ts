/**
 * Runs a short campaign of the node simulator, and tests that the seed determines the whole run. For longer campaigns,
 * use `npm run sim -- --node`.
 */

import { expect } from 'chai'
import { runNodeCampaign } from '../../../sim/nodes/campaign.js'
import { generateNodePlan } from '../../../sim/nodes/plan.js'
import { runNodeSimulation } from '../../../sim/nodes/simulation.js'
import { sized } from '../../support/thorough.js'

describe('the node simulator', function () {
  // Runs must not overlap. A run that continued after its test timed out would interfere with the next one, because
  // both patch the same classes.
  // Other test files have priority, so the campaign may take as long as the whole suite.
  this.timeout(3_600_000)

  it('finds no violation in a range of seeds that covers the expected faults and states', async () => {
    const { violations, faults, reached } = await runNodeCampaign({
      firstSeed: 1,
      // The smaller campaign just reaches every state below, so a change to the engine may require more seeds.
      seeds: sized(17, 40),
      repeatEvery: 0,
    })
    expect(violations).to.deep.equal([])
    for (const fault of [
      'kill',
      'power-loss',
      'crashed-at-operation',
      'pause',
      'io-error',
      'disk-full',
      'write-under-way-kept',
      'write-under-way-lost',
      'log-write-kept',
      'log-write-torn',
      'downgraded',
      'frame-lost',
      'request-relayed',
      'state-flipped',
    ]) {
      expect(faults[fault] ?? 0, fault).to.be.greaterThan(0)
    }
    for (const state of [
      'truncation',
      'healed',
      'history-searched',
      'repeated-request',
      'guarded-write',
      'lock-taken',
      'check-equal',
      'state-declared-corrupt',
      'commit-in-one-step',
      'commit-of-ranges',
      'commit-in-two-phases',
      'transaction-repeated',
      'write-met-lock',
      'prepared-part-moved',
      'audit-ok',
      'snapshot-of-groups',
      'snapshot-read',
      'lists-ok',
      'job-completed',
      'job-retried',
      'job-interrupted',
      'job-dead-lettered',
      'job-result',
      'job-write',
      'job-admitted-from-backlog',
      'put-met-guard',
      'guard-moved',
      'guard-lifted',
      'index-verified',
      'index-guarded-in-restored-store',
      'stop-safe',
      'stop-unsafe',
      'stop-safe-after-healing',
    ])
      expect(reached[state] ?? 0, state).to.be.greaterThan(0)
  })

  it('produces the same run for the same seed, and a different one for another seed', async () => {
    for (const seed of sized([3, 12], [3, 12, 25])) {
      const lines: string[][] = [[], []]
      const results = []
      for (const into of lines) results.push(await runNodeSimulation({ seed, onLine: (line) => into.push(line) }))
      expect(lines[1], `seed ${seed}`).to.deep.equal(lines[0])
      expect(results[1]!.traceHash, `seed ${seed}`).to.equal(results[0]!.traceHash)
      expect(results[1]!.steps, `seed ${seed}`).to.equal(results[0]!.steps)
    }
    const [one, other] = [await runNodeSimulation({ seed: 8 }), await runNodeSimulation({ seed: 13 })]
    expect(one.traceHash).to.not.equal(other.traceHash)
  })

  it('replays a saved plan exactly like its seed', async () => {
    const plan = JSON.parse(JSON.stringify(generateNodePlan(8)))
    expect((await runNodeSimulation({ seed: 8, plan })).traceHash).to.equal(
      (await runNodeSimulation({ seed: 8 })).traceHash,
    )
  })
})
