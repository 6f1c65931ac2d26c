/** Replays the recorded seed of an injected bug, for the tests of both simulators. */
import { expect } from 'chai'
import { readBugSeeds } from '../../../sim/bug-seeds.js'
import { describeOutcome, type InjectedBug, type MutationOutcome } from '../../../sim/injected-bug.js'

/** Expects that the recorded seed violates the recorded invariant, and that the bug declares that invariant. */
export async function expectCaught<Bug extends InjectedBug>(
  bug: Bug,
  search: (bug: Bug, firstSeed: number, budgetSeeds: number) => Promise<MutationOutcome>,
): Promise<void> {
  const advice = `Record a seed that catches this bug with "npm run sim -- --mutations --record --mutation ${bug.name}"`
  const { seed, invariant } = readBugSeeds()[bug.name] ?? expect.fail(advice)
  const outcome = await search(bug, seed, 1)
  expect(outcome.caughtBy?.invariant, `${describeOutcome(outcome)}\n${advice}`).to.equal(invariant)
}
