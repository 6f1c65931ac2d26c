/**
 * What `npm run soak` runs on fresh seeds. Each run is a child process, so that a crash is a failure like any other.
 */
import { execFile } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const root = fileURLToPath(new URL('../..', import.meta.url))
/** A run that takes longer has hung. */
const runTimeoutMs = 20 * 60_000

interface SoakRun {
  /** A name in `campaigns`, or the path of a test file. */
  readonly target: string
  readonly seed: number
}

const damages = 'flip-value,flip-key,flip-key-compact,flip-key-kill,flip-index,flip-filter,flip-log,delete-table'

/** The Node.js arguments of each campaign. The seed is appended. */
const campaigns: Readonly<Record<string, readonly string[]>> = {
  'core-simulator': ['--max-semi-space-size=64', 'dist/scripts/sim.js', '--seeds', '100', '--from'],
  'node-simulator': ['--max-semi-space-size=64', 'dist/scripts/sim.js', '--node', '--seeds', '10', '--from'],
  torture: ['dist/scripts/torture.js', '--rounds', '8', '--seed'],
  'damage-torture': ['dist/scripts/torture.js', '--rounds', '16', '--only', damages, '--seed'],
  'job-torture': ['dist/scripts/torture.js', '--jobs', '4', '--seed'],
}

export const campaignNames = Object.keys(campaigns)

/** The test files whose behaviour depends on `SEED`: property tests, fuzzers, labs and other seeded scenarios. */
export function seededTestFiles(): string[] {
  return readdirSync(join(root, 'test'), { recursive: true, encoding: 'utf8' })
    .map((name) => `test/${name.replaceAll('\\', '/')}`)
    .filter((file) => file.endsWith('.test.ts'))
    .filter((file) => /\/(?:seed|fast-check|\w+-scenario)\.js'/.test(readFileSync(join(root, file), 'utf8')))
    .sort()
}

function argumentsOf({ target, seed }: SoakRun): string[] {
  const campaign = campaigns[target]
  if (campaign !== undefined) return [...campaign, String(seed)]
  return ['node_modules/mocha/bin/mocha.js', `dist/${target.replace(/\.ts$/, '.js')}`]
}

/** The shell command that repeats a run. */
export function commandOf(run: SoakRun): string {
  return run.target in campaigns
    ? `node ${argumentsOf(run).join(' ')}`
    : `THOROUGH=1 SEED=${run.seed} npm test -- ${run.target}`
}

/** Resolves to the end of the run's output if it failed, and to undefined if it passed. */
export function failureOfRun(run: SoakRun): Promise<string | undefined> {
  const env = { ...process.env, SEED: String(run.seed), THOROUGH: '1' }
  const options = { cwd: root, env, maxBuffer: 1 << 28, timeout: runTimeoutMs }
  return new Promise((resolve) => {
    execFile(process.execPath, argumentsOf(run), options, (error, stdout, stderr) =>
      resolve(error === null ? undefined : `${stdout.slice(-4000)}${stderr.slice(-4000)}`),
    )
  })
}
