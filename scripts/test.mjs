/**
 * The test command: builds the project, runs test files side by side, and ends with the line `N passed, M failed`. It
 * is plain JavaScript because it must be able to report that the build failed.
 *
 *     npm test                                  the quick suite
 *     npm run test:full                         the quick and the slow suite
 *     npm run test:full -- --skip-quick         the slow suite alone
 *     npm test -- --skip-build                  the quick suite on the existing build
 *     npm run test:thorough                     everything, with larger campaigns
 *     npm test -- test/raft test/base/a.test.ts these directories and files, of either suite
 *
 * Other arguments go to mocha, for example `--grep lock`.
 *
 * Invariants:
 * 1. The summary line is the last line that this process prints.
 * 2. M is at least 1 exactly when the exit code is not 0. A build error, an import error, a crash after the last test
 *    and a run without any test all count as failures.
 * 3. A test that this machine cannot run is listed above the summary, and is counted neither as passed nor as failed.
 */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readdirSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { availableParallelism, setPriority } from 'node:os'
import { dirname, join, relative, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { runInLanes } from './test-lanes.mjs'
import { isOnlyThorough, isSimulated, isSlow, longestFirst, unusedEntries } from './test-suites.mjs'

const root = resolve(dirname(fileURLToPath(import.meta.url)), '..')
const require = createRequire(import.meta.url)
const cores = Math.min(availableParallelism(), 8)
/** Simulations keep a core busy. Many of the other files mostly wait, so more of them may fit on one. */
const simulatedLanes = { min: cores, max: cores }
const realTimeLanes = { min: cores, max: Math.min(2 * cores, 8) }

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
  const compiler = require.resolve('typescript/bin/tsc')
  const steps = [[compiler, '-p', 'tsconfig.json'], ['scripts/bundle.mjs']]
  return steps.every((args) => spawnSync(process.execPath, args, { cwd: root, stdio: 'inherit' }).status === 0)
}

/**
 * Separates the test files to run from the arguments for mocha.
 * @param {string[]} args
 */
function parseArguments(args) {
  const all = filesIn('test').filter((file) => file.endsWith('.test.ts'))
  const unused = unusedEntries(all)
  if (unused.length > 0) throw new Error(`scripts/test-suites.mjs lists files that do not exist: ${unused.join(', ')}`)
  const named = []
  const mochaArgs = []
  for (const [position, argument] of args.entries()) {
    if (['--full', '--skip-quick', '--skip-build'].includes(argument)) continue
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
  const isWanted = (/** @type {string} */ file) => {
    if (isOnlyThorough(file)) return process.env.THOROUGH === '1'
    return isSlow(file) ? args.includes('--full') : !args.includes('--skip-quick')
  }
  return { files: longestFirst(named.length > 0 ? [...new Set(named)] : all.filter(isWanted)), mochaArgs }
}

/**
 * The arguments that make Node.js run mocha for a file.
 * @param {string} file
 */
function commandOf(file) {
  const mocha = require.resolve('mocha/bin/mocha.js')
  if (!isSimulated(file)) return [mocha]
  // Simulations create short-lived objects at a high rate, and no core is free to collect them in parallel.
  const flags = ['--max-semi-space-size=64', '--single-threaded-gc']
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
 * Runs one file in a mocha process of its own. Its output is printed in one piece when it ends, unless it runs alone.
 * @param {string} file
 * @param {{ mochaArgs: string[], lane: number, isAlone: boolean }} options
 */
async function runFile(file, { mochaArgs, lane, isAlone }) {
  const startMs = performance.now()
  const built = join('dist', file.replace(/\.ts$/, '.js'))
  const stream = isAlone ? 'inherit' : 'pipe'
  const mocha = spawn(process.execPath, [...commandOf(file), ...mochaArgs, built], {
    cwd: root,
    env: { ...environmentOf(file), QUORATE_TEST_LANE: String(lane) },
    // The reporter (test/support/reporter.ts) sends its counts over the fourth stream.
    stdio: ['ignore', stream, stream, 'ipc'],
  })
  running.add(mocha)
  // Tests with real deadlines get the processor first.
  if (isSimulated(file) && mocha.pid !== undefined) setPriority(mocha.pid, 8)
  let output = ''
  let counts = { passes: 0, failures: 0, notRun: /** @type {string[]} */ ([]) }
  for (const pipe of [mocha.stdout, mocha.stderr]) pipe?.setEncoding('utf8').on('data', (text) => (output += text))
  mocha.on('message', (message) => (counts = /** @type {typeof counts} */ (message)))
  const ending = await new Promise((resolve) => {
    mocha.on('error', (error) => resolve(error.message))
    mocha.on('close', (exitCode, signal) => resolve(signal ?? exitCode))
  })
  running.delete(mocha)
  if (ending !== 0 && counts.failures === 0) {
    output += `\nmocha ended abnormally: ${ending}\n`
    counts.failures = 1
  }
  process.stdout.write(`${file} (${((performance.now() - startMs) / 1000).toFixed(1)} s)${output.trimEnd()}\n\n`)
  return { file, output, ...counts }
}

/**
 * @param {string[]} files
 * @param {string[]} mochaArgs
 */
async function runFiles(files, mochaArgs) {
  /** @type {Awaited<ReturnType<typeof runFile>>[]} */
  const results = []
  const run = async (/** @type {string} */ file, /** @type {number} */ lane) => {
    if (!isInterrupted) results.push(await runFile(file, { mochaArgs, lane, isAlone: files.length === 1 }))
  }
  const realTime = files.filter((file) => !isSimulated(file))
  const simulated = files.filter(isSimulated)
  await Promise.all([runInLanes(realTime, realTimeLanes, run), runInLanes(simulated, simulatedLanes, run)])
  return results
}

/** @param {Awaited<ReturnType<typeof runFiles>>} results */
function printDetails(results) {
  for (const { file, output } of results.filter(({ failures }) => failures > 0)) {
    // From mocha's summary on, or the end of the output if a crash left no summary.
    const start = output.search(/^ *\d+ passing/m)
    console.log(`FAILED: SEED=${process.env.SEED ?? 1} npm test -- ${file}\n${output.slice(start < 0 ? -4000 : start)}`)
  }
  for (const title of results.flatMap(({ notRun }) => notRun)) console.log(`NOT RUN: ${title}`)
}

async function main() {
  const { files, mochaArgs } = parseArguments(process.argv.slice(2))
  if (!process.argv.includes('--skip-build') && !build()) throw new Error('The build failed, so no test ran')
  // This process stays alive to print the summary.
  for (const signal of /** @type {const} */ (['SIGINT', 'SIGTERM']))
    process.on(signal, () => {
      isInterrupted = true
      for (const mocha of running) mocha.kill(signal)
    })
  const results = await runFiles(files, mochaArgs)
  printDetails(results)
  const passes = results.reduce((sum, result) => sum + result.passes, 0)
  const failures = results.reduce((sum, result) => sum + result.failures, 0)
  return { passes, failures: Math.max(failures, isInterrupted || passes === 0 ? 1 : 0) }
}

const { passes, failures } = await main().catch((error) => {
  console.error(error.message)
  return { passes: 0, failures: 1 }
})
process.exitCode = failures === 0 ? 0 : 1
console.log(`${passes} passed, ${failures} failed`)
