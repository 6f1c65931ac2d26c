/** Tests that the core simulator catches every injected bug with the seed that is recorded for it. */

import { expect } from 'chai'
import { readBugSeeds } from '../../../sim/bug-seeds.js'
import { mutations } from '../../../sim/core/bugs/mutations.js'
import { runCampaign, runMutation } from '../../../sim/core/campaign.js'
import { expectCaught } from '../support/recorded-seeds.js'

const seeds = readBugSeeds()

describe('the simulator with an injected bug', () => {
  for (const mutation of mutations) {
    it(`catches ${mutation.name}: ${mutation.description}`, () => expectCaught(mutation, runMutation))
  }

  it('uses the plans of the bug in a campaign too', () => {
    const withPlans = mutations.filter(({ plan }) => plan !== undefined)
    expect(withPlans).not.to.have.length(0)
    for (const mutation of withPlans) {
      const { seed, invariant } = seeds[mutation.name]!
      const { violations } = runCampaign({ firstSeed: seed, seeds: 1, mutation })
      expect(violations[0]?.invariant, mutation.name).to.equal(invariant)
    }
  })

  it('has a unique name for each bug', () => {
    expect(new Set(mutations.map(({ name }) => name)).size).to.equal(mutations.length)
  })
})
