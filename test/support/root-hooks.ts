/**
 * The hooks that mocha runs around every test file. They remove the thorough tests from other runs, and report the
 * file's omissions and CPU time to `scripts/test.mjs`. They also keep tests away from the contributor's AWS account
 * and cache directory.
 */
import { readFileSync } from 'node:fs'
import { devNull } from 'node:os'
import { isThorough, smallerCampaigns, thoroughMark } from './thorough.js'

// Without keys, the AWS SDK would read the contributor's profiles, and then contact a metadata service.
for (const name of Object.keys(process.env)) if (name.startsWith('AWS_')) delete process.env[name]
Object.assign(process.env, {
  AWS_ACCESS_KEY_ID: 'dummy-default-key',
  AWS_SECRET_ACCESS_KEY: 'dummy-default-secret',
  AWS_EC2_METADATA_DISABLED: 'true',
  AWS_CONFIG_FILE: devNull,
  AWS_SHARED_CREDENTIALS_FILE: devNull,
  AWS_ENDPOINT_URL: 'http://127.0.0.1:1',
})

// Each build, and each copy of the package that a test makes, would leave its compiled code in the contributor's home.
if (!process.env['NODE_COMPILE_CACHE']) process.env['NODE_DISABLE_COMPILE_CACHE'] = '1'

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
