/**
 * `npm run soak`: runs the simulators, the torture and the seeded tests on fresh seeds for a given time. A seed that
 * fails is added to `test/regressions.json`, which makes it a fixed test. The exit code is 1 if any run failed.
 */
import { randomInt } from 'node:crypto'
import { parseArgs } from 'node:util'
import { SeededRandom } from '../src/testing/seeded-random.js'
import { addRegression, campaignNames, commandOf, failureOfRun, seededTestFiles } from './soak-targets.js'

const usage = `usage: npm run soak -- --minutes N [--only TARGET] [--regressions FILE]
  --minutes N         start no further run after N minutes
  --only TARGET       ${campaignNames.join(', ')}, or the path of a test file
  --regressions FILE  where failing seeds are recorded (default test/regressions.json)`

/** Test files are short compared with campaigns, so several follow each campaign. */
const filesPerCampaign = 5
/** Leaves room for the consecutive seeds of a run below 2^31, where fast-check's seeds end. */
const freshSeed = () => randomInt(2 ** 30)

function* repeatShuffled(items: readonly string[]): Generator<string, never> {
  const random = new SeededRandom(freshSeed(), 'order')
  for (;;) yield* random.shuffle(items)
}

function* allTargets(): Generator<string> {
  const files = repeatShuffled(seededTestFiles())
  for (const campaign of repeatShuffled(campaignNames)) {
    yield campaign
    for (let count = 0; count < filesPerCampaign; count++) yield files.next().value
  }
}

function parseOptions() {
  const string = { type: 'string' } as const
  const { values } = parseArgs({ options: { minutes: string, only: string, regressions: string } })
  const minutes = Number(values.minutes)
  if (!(minutes > 0)) throw new RangeError(`--minutes must be a positive number, got ${values.minutes ?? 'nothing'}`)
  if (values.only !== undefined && ![...campaignNames, ...seededTestFiles()].includes(values.only))
    throw new RangeError(`--only must name a campaign or a seeded test file, got ${values.only}`)
  return { ...values, minutes }
}

async function soak({ minutes, only, regressions }: ReturnType<typeof parseOptions>): Promise<number> {
  const deadlineMs = performance.now() + minutes * 60_000
  const counts = { passed: 0, failed: 0 }
  for (const target of only === undefined ? allTargets() : repeatShuffled([only])) {
    const run = { target, seed: freshSeed() }
    const failure = await failureOfRun(run)
    if (failure === undefined) {
      counts.passed++
      console.log(`ok      ${commandOf(run)}`)
    } else {
      counts.failed++
      addRegression(run, regressions)
      console.log(`FAILED  ${commandOf(run)}\n${failure}`)
    }
    if (performance.now() >= deadlineMs) break
  }
  if (counts.failed > 0) console.log(`The failing seeds were added to ${regressions ?? 'test/regressions.json'}.`)
  console.log(`${counts.passed} runs passed, ${counts.failed} failed`)
  return counts.failed === 0 ? 0 : 1
}

try {
  process.exitCode = await soak(parseOptions())
} catch (error) {
  console.error(`${error instanceof Error ? error.message : String(error)}\n${usage}`)
  process.exitCode = 2
}
