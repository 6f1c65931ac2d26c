/**
 * Runs abstract-level's own suite in one of the configurations of `npm run test:level`. It runs in a child process,
 * because tape and Mocha cannot share one.
 */
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'

const program = fileURLToPath(new URL('../../scripts/test-level.js', import.meta.url))

describe('abstract-level’s own suite', function () {
  this.timeout(300_000)

  it('passes completely on three replicas and four shards in memory', async () => {
    const { stdout } = await promisify(execFile)(
      process.execPath,
      [program, '--on', 'memory', '--layout', 'colocated'],
      { maxBuffer: 1 << 26 },
    )
    const [, passed, assertions] = /(\d+) of (\d+) assertions passed/.exec(stdout) ?? []
    expect(passed, stdout).to.equal(assertions)
    // This is the number of assertions for our manifest. A run that ended early would have fewer.
    expect(Number(assertions)).to.be.at.least(4334)
  })
})
