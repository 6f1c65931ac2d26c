/**
 * `npm run soak`: runs the simulators, the torture and the seeded tests on fresh seeds for a given time. It prints the
 * command that replays each run, and its exit code is 1 if any run failed.
 *
 * It does not record failing seeds as tests, because a seed takes another course after any change to the code.
 */
import { randomInt } from 'node:crypto'
import { parseArgs } from 'node:util'
import { SeededRandom } from '../src/testing/seeded-random.js'
import { campaignNames, commandOf, failureOfRun, seededTestFiles } from './soak-targets.js'

const usage = `usage: npm run soak -- --minutes N [--only TARGET]
  --minutes N    start no further run after N minutes
  --only TARGET  ${campaignNames.join(', ')}, or the path of a test file`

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
  const { values } = parseArgs({ options: { minutes: string, only: string } })
  const minutes = Number(values.minutes)
  if (!(minutes > 0)) throw new RangeError(`--minutes must be a positive number, got ${values.minutes ?? 'nothing'}`)
  if (values.only !== undefined && ![...campaignNames, ...seededTestFiles()].includes(values.only))
    throw new RangeError(`--only must name a campaign or a seeded test file, got ${values.only}`)
  return { ...values, minutes }
}

async function soak({ minutes, only }: ReturnType<typeof parseOptions>): Promise<number> {
  const deadlineMs = performance.now() + minutes * 60_000
  const failed: string[] = []
  let passed = 0
  for (const target of only === undefined ? allTargets() : repeatShuffled([only])) {
    const run = { target, seed: freshSeed() }
    const failure = await failureOfRun(run)
    if (failure === undefined) {
      passed++
      console.log(`ok      ${commandOf(run)}`)
    } else {
      failed.push(commandOf(run))
      console.log(`FAILED  ${commandOf(run)}\n${failure}`)
    }
    if (performance.now() >= deadlineMs) break
  }
  if (failed.length > 0) {
    console.log(`Replay the failed runs on this commit, with Node.js ${process.versions.node}:`)
    for (const command of failed) console.log(`  ${command}`)
    console.log('Then write a test that does not depend on the seed: see docs/internals/testing.md#regression-tests')
  }
  console.log(`${passed} runs passed, ${failed.length} failed`)
  return failed.length === 0 ? 0 : 1
}

try {
  process.exitCode = await soak(parseOptions())
} catch (error) {
  console.error(`${error instanceof Error ? error.message : String(error)}\n${usage}`)
  process.exitCode = 2
}
