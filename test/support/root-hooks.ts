/**
 * The hooks that mocha runs around every test file. They remove the thorough tests from other runs, and report the
 * file's omissions and CPU time to `scripts/test.mjs`.
 */
import { readFileSync } from 'node:fs'
import { isThorough, smallerCampaigns, thoroughMark } from './thorough.js'

let thoroughTests = 0

function removeThoroughTests(suite: Mocha.Suite): void {
  const kept = suite.tests.filter((test) => !test.fullTitle().includes(thoroughMark))
  thoroughTests += suite.tests.length - kept.length
  suite.tests = kept
  for (const child of suite.suites) removeThoroughTests(child)
}

/** Includes all threads and, on Linux, the descendants that have exited before their parents. */
function cpuSeconds(): number {
  const { user, system } = process.cpuUsage()
  const own = (user + system) / 1e6
  if (process.platform !== 'linux') return own
  // The fields `cutime` and `cstime` of proc(5) are in hundredths of a second. The process's name may contain spaces.
  const fields = readFileSync('/proc/self/stat', 'utf8').split(') ').at(-1)!.split(' ')
  return own + (Number(fields[13]) + Number(fields[14])) / 100
}

export const mochaHooks = {
  beforeAll(this: Mocha.Context): void {
    if (!isThorough) removeThoroughTests(this.runnable().parent!)
  },
}

export function mochaGlobalTeardown(this: Mocha.Runner): void {
  const unstartedTests = this.suite.total() - this.stats!.tests
  process.send?.({ cpuSeconds: cpuSeconds(), thoroughTests, smallerCampaigns: smallerCampaigns.size, unstartedTests })
}
