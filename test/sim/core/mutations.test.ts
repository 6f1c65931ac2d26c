/** Tests that the core simulator catches every injected bug with the seed that is recorded for it. */

import { expect } from 'chai'
import { readBugSeeds } from '../../../sim/bug-seeds.js'
import { mutations } from '../../../sim/core/bugs/mutations.js'
import { runCampaign, runMutation } from '../../../sim/core/campaign.js'

const seeds = readBugSeeds()

describe('the simulator with an injected bug', () => {
  for (const mutation of mutations) {
    it(`catches ${mutation.name}: ${mutation.description}`, () => {
      const advice = `Record a seed that catches this bug with "npm run sim -- --mutations --record --mutation ${mutation.name}"`
      expect(seeds, advice).to.have.property(mutation.name)
      const outcome = runMutation(mutation, seeds[mutation.name]!, 1)
      expect(outcome.caughtAfterSeeds, advice).to.equal(1)
    })
  }

  it('uses the plans of the bug in a campaign too', () => {
    const withPlans = mutations.filter(({ plan }) => plan !== undefined)
    expect(withPlans).not.to.have.length(0)
    for (const mutation of withPlans) {
      const { violations } = runCampaign({ firstSeed: seeds[mutation.name]!, seeds: 1, mutation })
      expect(violations, mutation.name).to.have.length(1)
    }
  })

  it('has a unique name for each bug', () => {
    expect(new Set(mutations.map(({ name }) => name)).size).to.equal(mutations.length)
  })
})
