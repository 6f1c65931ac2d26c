/** Repeats every run that has failed in `npm run soak`, which records them in `regressions.json`. */
import { expect } from 'chai'
import { commandOf, failureOfRun, readRegressions } from '../scripts/soak-targets.js'

describe('a seed that failed in a soak run', function () {
  this.timeout(600_000)
  for (const run of readRegressions()) {
    it(`passes: ${commandOf(run)}`, async () => {
      const failure = await failureOfRun(run)
      expect(failure, failure).to.equal(undefined)
    })
  }
})
