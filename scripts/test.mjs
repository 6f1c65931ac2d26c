/**
 * The test command: builds the project, runs test files side by side, and ends with the line `N passed, M failed`. It
 * is plain JavaScript because it must be able to report that the build failed.
 *
 *     npm test                                  the quick suite
 *     npm test -- --check                       the linter and the structural tests; this is `npm run check`
 *     npm test -- --changed[=COMMIT]            also the slow files that the changes since main, or COMMIT, affect
 *     npm test -- --full                        the quick and the slow suite
 *     npm test -- --full --skip-quick           the slow suite alone
 *     npm test -- --full --thorough             everything, with larger campaigns
 *     npm test -- --part=NAME                   one part of the release check
 *     npm test -- --skip-build                  the quick suite on the existing build
 *     npm test -- --require-all                 a test that this machine cannot run counts as failed
 *     npm test -- --full --record               also stores the cost of each file, which decides its suite
 *     npm test -- test/raft test/base/a.test.ts these directories and files, of either suite
 *     npm test -- --repeat 20 FILE              each selected file 20 times, side by side; every run must pass
 *
 * Other arguments go to mocha, for example `--grep lock`.
 *
 * Invariants:
 * 1. The summary line is the last line that this process prints.
 * 2. M is at least 1 exactly when the exit code is not 0. A build error, an import error, a crash or hang after the
 *    last test and a run without any test all count as failures.
 * 3. A test that this machine cannot run is listed above the summary, and is counted neither as passed nor as failed.
 *    With `--require-all`, it counts as failed.
 */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readdirSync, realpathSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { availableParallelism, setPriority, tmpdir } from 'node:os'
import { dirname, join, relative, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { changedPaths, selectByChanges } from './test-changes.mjs'
import { runInLanes } from './test-lanes.mjs'
import { selectPart } from './test-parts.mjs'
import { isSimulated, longestFirst, recordCosts, selectChecks, suiteOf, unusedEntries } from './test-suites.mjs'
import { printSummary, sumOf } from './test-summary.mjs'

/** @typedef {import('./test-suites.mjs').Selection} Selection */

const root = resolve(dirname(fileURLToPath(import.meta.url)), '..')
const require = createRequire(import.meta.url)
const cores = Math.min(availableParallelism(), 8)
const maxRepeat = 10_000
/**
 * How long a process may live after its last test. The reporter's watchdog fires earlier, but it cannot run while the
 * event loop is blocked or after Node.js has begun to exit.
 */
const exitTimeoutMs = Number(process.env.QUORATE_TEST_EXIT_TIMEOUT_MS ?? 60_000)

/** @type {Set<import('node:child_process').ChildProcess>} */
const running = new Set()
let isInterrupted = false

/** @param {string} directory */
const filesIn = (directory) =>
  readdirSync(join(root, directory), { recursive: true, encoding: 'utf8' }).map((name) =>
    `${directory}/${name}`.replaceAll('\\', '/'),
  )

/** Removes the build output of deleted sources, which would otherwise end up in the package. */
function removeStaleOutput() {
  if (!existsSync(join(root, 'dist'))) return
  for (const file of filesIn('dist')) {
    const stem = /^dist\/(.*)\.(?:js|js\.map|d\.ts|d\.ts\.map)$/.exec(file)?.[1]
    if (stem !== undefined && !existsSync(join(root, `${stem}.ts`))) rmSync(join(root, file))
  }
}

function build() {
  removeStaleOutput()
  const compiler = join(require.resolve('typescript-7/package.json'), '../bin/tsc')
  const steps = [['scripts/native.mjs'], [compiler, '-p', 'tsconfig.json'], ['scripts/bundle.mjs']]
  return steps.every((args) => spawnSync(process.execPath, args, { cwd: root, stdio: 'inherit' }).status === 0)
}

/** @param {string} text */
function parseRepeat(text) {
  if (/^[1-9]\d*$/.test(text) && Number(text) <= maxRepeat) return Number(text)
  throw new Error(`--repeat needs the number of runs, an integer from 1 to ${maxRepeat}, got "${text}"`)
}

/**
 * Separates this command's flags and the named test files from the arguments for mocha.
 * @param {string[]} args
 * @param {string[]} all
 */
function parseArguments(args, all) {
  /** @type {Map<string, string | undefined>} */
  const flags = new Map()
  const named = []
  const mochaArgs = []
  let repeat = 1
  for (const [position, argument] of args.entries()) {
    if (args[position - 1] === '--repeat') continue
    const [name = '', value] = argument.split(/=(.*)/)
    if (name === '--repeat') {
      repeat = parseRepeat(value ?? args[position + 1] ?? '')
      continue
    }
    if (
      /^--(?:check|full|skip-quick|skip-build|require-all|record|thorough|(?:changed|part)(?:=.*)?)$/.test(argument)
    ) {
      flags.set(name, value)
      continue
    }
    const path = relative(root, resolve(argument))
      .replaceAll('\\', '/')
      .replace(/^dist\//, '')
      .replace(/\.js$/, '.ts')
    const isPattern = /^(?:-g|-f|--f?grep)$/.test(args[position - 1] ?? '')
    if (isPattern || !/^test(?:\/|$)/.test(path)) {
      mochaArgs.push(argument)
      continue
    }
    const matches = all.filter((file) => file === path || file.startsWith(`${path}/`))
    if (matches.length === 0) throw new Error(`No test file was found at ${argument}`)
    named.push(...matches)
  }
  return { flags, named: [...new Set(named)], mochaArgs, repeat }
}

/**
 * @param {ReturnType<typeof parseArguments>} options
 * @param {string[]} all
 * @returns {Selection[]}
 */
function select({ flags, named }, all) {
  const whole = (/** @type {string[]} */ files) => files.map((file) => ({ file }))
  const suite = (/** @type {string} */ name) => all.filter((file) => suiteOf(file) === name)
  const choices = ['--check', '--changed', '--part'].filter((flag) => flags.has(flag))
  if (named.length > 0 || flags.has('--full')) choices.push(named[0] ?? '--full')
  if (choices.length > 1) throw new Error(`${choices.join(' and ')} each select the files to run. Use one of them.`)

  if (named.length > 0) return whole(named)
  if (flags.has('--check')) return selectChecks(all)
  if (flags.has('--part')) return selectPart(all, flags.get('--part') ?? '')
  const selected = flags.has('--skip-quick') ? [] : whole(suite('quick'))
  if (flags.has('--full')) selected.push(...whole(suite('slow')))
  if (flags.has('--full') && process.env.THOROUGH === '1') selected.push(...whole(suite('thorough')))
  if (flags.has('--changed'))
    selected.push(...selectByChanges(suite('slow'), changedPaths(flags.get('--changed') ?? 'main', root)))
  return selected
}

/**
 * The arguments that make Node.js run mocha for a file.
 * @param {string} file
 */
function commandOf(file) {
  const mocha = require.resolve('mocha/bin/mocha.js')
  // Many tests make queue jobs fail. Listeners still receive these warnings.
  const flags = ['--disable-warning=QUORATE_QUEUE_JOB']
  if (!isSimulated(file)) return [...flags, mocha]
  // Simulations create short-lived objects at a high rate, and no core is free to collect them in parallel.
  flags.push('--max-semi-space-size=64', '--single-threaded-gc')
  // Each run of the node simulator replaces methods, which discards all compiled code that has inlined them.
  if (file.startsWith('test/sim/nodes/')) flags.push('--no-turbo-inlining')
  // A simulation has its own limits in simulated time. Real time only shows how busy the machine is.
  return [...flags, mocha, '--timeout', '600000']
}

/**
 * Extra certificates more than double the time that Node.js takes to start, and only a package registry needs them.
 * @param {string} file
 */
function environmentOf(file) {
  return file.startsWith('test/package/') ? process.env : { ...process.env, NODE_EXTRA_CA_CERTS: undefined }
}

/**
 * Waits for mocha to end, and kills it if it hangs after its last test.
 * @param {import('node:child_process').ChildProcess} mocha
 * @returns {Promise<number | string | null>} The exit code, or the reason why there is none.
 */
function endingOf(mocha) {
  return new Promise((resolve) => {
    mocha.on('error', (error) => resolve(error.message))
    mocha.on('close', (exitCode, signal) => resolve(signal ?? exitCode))
    // The first message follows the last test.
    mocha.once('message', () => {
      const timer = setTimeout(() => {
        mocha.kill('SIGKILL')
        // A process that a test left behind may have inherited the pipes.
        for (const pipe of [mocha.stdout, mocha.stderr]) pipe?.destroy()
        resolve(`it or one of its children was still running ${exitTimeoutMs} ms after the last test`)
      }, exitTimeoutMs)
      mocha.on('close', () => clearTimeout(timer))
    })
  })
}

/**
 * Runs one file in a mocha process of its own. Its output is printed in one piece when it ends, unless it runs alone.
 * @param {Selection} selection
 * @param {{ mochaArgs: string[], lane: number, isAlone: boolean }} options
 * @returns {Promise<import('./test-summary.mjs').FileResult>}
 */
async function runFile({ file, grep }, { mochaArgs, lane, isAlone }) {
  const startMs = performance.now()
  const built = join('dist', file.replace(/\.ts$/, '.js'))
  const stream = isAlone ? 'inherit' : 'pipe'
  // Mocha uses the last pattern, so one on the command line takes precedence.
  const pattern = grep === undefined ? [] : ['--grep', grep]
  const mocha = spawn(process.execPath, [...commandOf(file), ...pattern, ...mochaArgs, built], {
    cwd: root,
    env: { ...environmentOf(file), QUORATE_TEST_LANE: String(lane) },
    // reporter.ts and root-hooks.ts in test/support send their counts over the fourth stream.
    stdio: ['ignore', stream, stream, 'ipc'],
  })
  running.add(mocha)
  // Tests with real deadlines get the processor first.
  if (isSimulated(file) && mocha.pid !== undefined) setPriority(mocha.pid, 8)
  let output = ''
  const counts = {
    passes: 0,
    failures: 0,
    notRun: [],
    cpuSeconds: 0,
    thoroughTests: 0,
    smallerCampaigns: 0,
    unstartedTests: 0,
    inapplicableTests: 0,
  }
  for (const pipe of [mocha.stdout, mocha.stderr]) pipe?.setEncoding('utf8').on('data', (text) => (output += text))
  mocha.on('message', (message) => Object.assign(counts, message))
  const ending = await endingOf(mocha)
  running.delete(mocha)
  // Mocha's exit code is its number of failures.
  if (ending !== 0 && ending !== counts.failures) {
    output += `\nmocha ended abnormally: ${ending}\n`
    counts.failures ||= 1
  }
  const elapsedSeconds = (performance.now() - startMs) / 1000
  const times = `${elapsedSeconds.toFixed(1)} s, ${counts.cpuSeconds.toFixed(1)} s of CPU`
  process.stdout.write(`${file} (${times})${output.trimEnd()}\n\n`)
  return { file, output, elapsedSeconds, ...counts }
}

/**
 * @param {Selection[]} selections
 * @param {{ mochaArgs: string[], repeat: number }} options
 */
async function runFiles(selections, { mochaArgs, repeat }) {
  const runs = longestFirst(selections).flatMap((selection) => Array.from({ length: repeat }, () => selection))
  /** @type {Awaited<ReturnType<typeof runFile>>[]} */
  const results = []
  const run = async (/** @type {Selection} */ selection, /** @type {number} */ lane) => {
    if (!isInterrupted) results.push(await runFile(selection, { mochaArgs, lane, isAlone: runs.length === 1 }))
  }
  const realTime = runs.filter(({ file }) => !isSimulated(file))
  const simulated = runs.filter(({ file }) => isSimulated(file))
  // Repeated runs overlap even on one core, because competing for the processor is what reveals a race.
  const min = repeat > 1 ? Math.max(cores, 2) : cores
  // Simulations keep a core busy. Many of the other files mostly wait, so more of them may fit on one.
  const simulatedLanes = { min, max: min }
  const realTimeLanes = { min, max: Math.min(3 * cores, 8) }
  await Promise.all([runInLanes(realTime, realTimeLanes, run), runInLanes(simulated, simulatedLanes, run)])
  return results
}

async function main() {
  const all = filesIn('test').filter((file) => file.endsWith('.test.ts'))
  const unused = unusedEntries(all)
  if (unused.length > 0) throw new Error(`scripts/test-suites.mjs lists files that do not exist: ${unused.join(', ')}`)
  const options = parseArguments(process.argv.slice(2), all)
  if (options.flags.has('--thorough') || options.flags.has('--part')) process.env.THOROUGH = '1'
  // Tests compare paths, and on macOS the temporary directory is behind a symbolic link.
  process.env.TMPDIR = realpathSync(tmpdir())
  const selections = select(options, all)
  if (!options.flags.has('--skip-build') && !build()) throw new Error('The build failed, so no test ran')
  // This process stays alive to print the summary.
  for (const signal of /** @type {const} */ (['SIGINT', 'SIGTERM']))
    process.on(signal, () => {
      isInterrupted = true
      for (const mocha of running) mocha.kill(signal)
    })
  const results = await runFiles(selections, options)
  printSummary(results, all)
  const isWhole = (/** @type {(typeof results)[number]} */ { failures, notRun, unstartedTests }) =>
    failures + notRun.length + unstartedTests === 0
  if (options.flags.has('--record')) recordCosts(results.filter(isWhole), all)
  const passes = sumOf(results, 'passes')
  const missing = options.flags.has('--require-all') ? results.flatMap(({ notRun }) => notRun).length : 0
  return { passes, failures: Math.max(sumOf(results, 'failures') + missing, isInterrupted || passes === 0 ? 1 : 0) }
}

const { passes, failures } = await main().catch((error) => {
  console.error(error.message)
  return { passes: 0, failures: 1 }
})
process.exitCode = failures === 0 ? 0 : 1
console.log(`${passes} passed, ${failures} failed`)
