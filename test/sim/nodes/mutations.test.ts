/** The proof of the node simulator: every known bug that is put back is caught, and a failing plan shrinks. */
import { expect } from 'chai'
import { mutations } from '../../../sim/core/bugs/mutations.js'
import { nodeMutations } from '../../../sim/nodes/bugs/mutations.js'
import { runNodeMutation } from '../../../sim/nodes/campaign.js'
import { shrinkPlan } from '../../../sim/nodes/shrink.js'
import { runNodeSimulation } from '../../../sim/nodes/simulation.js'

/**
 * Seeds that find a bug at once, for those that would take many. When the simulator changes others may be quicker: `npm
 * run sim -- --mutations` tells.
 */
const quickSeeds: Readonly<Record<string, number>> = {
  'journal-keeps-to-one-half': 68,
  'truncation-forgotten-on-disk': 7,
  'flush-ahead-of-log': 18,
  'applied-index-behind-data': 20,
  'read-without-index': 20,
  'early-answer-not-checked': 616,
  'snapshot-not-of-one-moment': 5,
  'copy-misses-log-file': 20,
  'copy-keeps-stale-tables': 10,
  'half-installed-state-visible': 236,
  'wiped-founder-votes': 5,
  'damaged-log-begun-anew': 7,
  'old-life-believed': 15,
  'page-not-of-one-moment': 13,
  'snapshot-without-history': 25,
  'cut-holds-no-answers': 5,
  'cut-held-by-one-leader-alone': 3789,
  'moved-request-begins-anew': 4637,
  'history-stays-behind': 176,
  'refusal-forgotten': 7,
  'host-ignores-failed-sync': 5,
  'held-whatever-the-session': 10,
  'release-takes-the-next-one-too': 13,
  'move-without-completion-records': 13,
  'applied-index-ahead-of-data': 13,
  'read-not-awaited': 17,
}

describe('the node simulator with a known bug', function () {
  this.timeout(600_000)
  for (const mutation of nodeMutations) {
    it(`catches ${mutation.name}: ${mutation.description}`, async () => {
      const from = quickSeeds[mutation.name] ?? 1
      const outcome = await runNodeMutation(mutation, from, 500)
      expect(outcome.caughtAfterSeeds, `${mutation.name}: 500 seeds from ${from}`).to.not.equal(null)
    })
  }

  it('has names that differ, also from those of the core', () => {
    const names = [...nodeMutations, ...mutations].map(({ name }) => name)
    expect(new Set(names).size).to.equal(names.length)
  })

  it('shrinks a failing plan to a smaller one that fails by the same invariant, and runs the same from JSON', async () => {
    const { plant } = nodeMutations.find(({ name }) => name === 'completion-records-not-read')!
    for (let seed = 1; ; seed++) {
      const { violation, plan } = await runNodeSimulation({ seed, plant })
      if (violation === null) continue
      const shrunk = await shrinkPlan({ plan, invariant: violation.invariant, plant, maxRuns: 60 })
      expect(shrunk.plan.operations.length).to.be.lessThan(plan.operations.length / 2)
      expect(shrunk.plan.faults.length).to.be.at.most(plan.faults.length)
      const saved = JSON.parse(JSON.stringify(shrunk.plan))
      const again = await runNodeSimulation({ seed, plan: saved, plant })
      expect(again.violation).to.deep.equal(shrunk.result.violation)
      expect(again.traceHash).to.equal(shrunk.result.traceHash)
      return
    }
  })
})
