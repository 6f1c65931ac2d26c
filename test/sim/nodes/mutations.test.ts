/**
 * Tests that the node simulator catches every injected bug with its recorded seed, and that a failing plan can be
 * shrunk.
 */

import { expect } from 'chai'
import { readBugSeeds } from '../../../sim/bug-seeds.js'
import { mutations } from '../../../sim/core/bugs/mutations.js'
import { directedPlan } from '../../../sim/nodes/bugs/directed-plans.js'
import { nodeMutations } from '../../../sim/nodes/bugs/mutations.js'
import { runNodeMutation } from '../../../sim/nodes/campaign.js'
import { shrinkPlan } from '../../../sim/nodes/shrink.js'
import { runNodeSimulation } from '../../../sim/nodes/simulation.js'
import { sized } from '../../support/thorough.js'
import { expectCaught } from '../support/recorded-seeds.js'

const seeds = readBugSeeds()

describe('the node simulator with an injected bug', function () {
  this.timeout(600_000)
  for (const mutation of nodeMutations) {
    it(`catches ${mutation.name}: ${mutation.description}`, () => expectCaught(mutation, runNodeMutation))
  }

  it('has a unique name for each bug, across both simulators', () => {
    const names = [...nodeMutations, ...mutations].map(({ name }) => name)
    expect(new Set(names).size).to.equal(names.length)
    expect(Object.keys(seeds)).to.have.members(names)
  })

  it('shrinks a failing plan to one that violates the same invariant, and replays it from JSON', async () => {
    const { inject, plan: name } = nodeMutations.find(({ name }) => name === 'completion-records-not-read')!
    for (let seed = 1; ; seed++) {
      const { violation, plan } = await runNodeSimulation({ seed, plan: directedPlan(name, seed), inject })
      if (violation === null) continue
      const shrunk = await shrinkPlan({ plan, invariant: violation.invariant, inject, maxRuns: sized(15, 60) })
      expect(shrunk.plan.operations.length).to.be.lessThan(plan.operations.length / 2)
      expect(shrunk.plan.faults.length).to.be.at.most(plan.faults.length)
      const saved = JSON.parse(JSON.stringify(shrunk.plan))
      const again = await runNodeSimulation({ seed, plan: saved, inject })
      expect(again.violation).to.deep.equal(shrunk.result.violation)
      expect(again.traceHash).to.equal(shrunk.result.traceHash)
      return
    }
  })
})
