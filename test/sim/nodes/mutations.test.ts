/**
 * Tests that the node simulator catches every injected bug with its recorded seed, and that a failing plan can be
 * shrunk.
 */

import { expect } from 'chai'
import { readBugSeeds } from '../../../sim/bug-seeds.js'
import { mutations } from '../../../sim/core/bugs/mutations.js'
import { directedPlan, directedPlanNames } from '../../../sim/nodes/bugs/directed-plans.js'
import { nodeMutations } from '../../../sim/nodes/bugs/mutations.js'
import { runNodeMutation } from '../../../sim/nodes/campaign.js'
import { shrinkPlan } from '../../../sim/nodes/shrink.js'
import { runNodeSimulation } from '../../../sim/nodes/simulation.js'
import { expectCaught } from '../support/recorded-seeds.js'

const seeds = readBugSeeds()

describe('the node simulator with an injected bug', function () {
  this.timeout(600_000)
  for (const mutation of nodeMutations) {
    it(`catches ${mutation.name}: ${mutation.description}`, () => expectCaught(mutation, runNodeMutation))
  }

  for (const name of directedPlanNames)
    it(`finds no violation in the directed plan ${name} without a bug`, async () => {
      expect((await runNodeSimulation({ seed: 1, plan: directedPlan(name, 1) })).violation, name).to.equal(null)
    })

  it('finds no busy loop while a corrupt leader fetches a sound state', async () => {
    // About two seeds in five reach that situation.
    for (let seed = 2; seed <= 7; seed++)
      expect((await runNodeSimulation({ seed, plan: directedPlan('corruptLeaders', seed) })).violation).to.equal(null)
  })

  for (const [name, situation] of [
    ['stopsWithHungDisks', 'hung-disk'],
    ['stopsWithCutLinks', 'cut-link'],
    ['stopsWithWipedDisks', 'learner'],
    ['stopsBesideMetaGroup', 'node-down'],
  ] as const)
    it(`gets both answers from checkStop in ${name} without a bug`, async () => {
      const missing = new Set([`stop-safe-with-${situation}`, `stop-unsafe-with-${situation}`])
      for (let seed = 1; seed <= 20 && missing.size > 0; seed++) {
        const { violation, reached } = await runNodeSimulation({ seed, plan: directedPlan(name, seed) })
        expect(violation).to.equal(null)
        for (const state of Object.keys(reached)) missing.delete(state)
      }
      expect([...missing]).to.deep.equal([])
    })

  it('finishes every contending transaction in time when there are no faults', async () => {
    const { reached } = await runNodeSimulation({ seed: 2, plan: directedPlan('lists', 2) })
    expect(reached['transaction-repeated']).to.be.greaterThan(10)
    expect(Object.keys(reached).filter((state) => /^transaction-error|-unknown$/.test(state))).to.deep.equal([])
  })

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
      const shrunk = await shrinkPlan({ plan, invariant: violation.invariant, inject, maxRuns: 60 })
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
