/**
 * `npm test`: builds, runs mocha in processes of its own, and closes with `N passed, M failed` on a line of its own,
 * whatever happened. Plain JavaScript, because it must be able to report that the build failed. Arguments go to mocha:
 * `npm test -- --grep lock`; a test that is named, by its source or by what was built of it, runs alone:
 * `npm test -- test/raft/leader/lease.test.ts`.
 *
 * 1. The line is the last that this process prints.
 * 2. M is at least 1 whenever the exit code is not 0, and the other way round: a build error, an import error, a crash
 *    after the last test and a run without a single test all count as a failure.
 */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readdirSync, rmSync, statSync } from 'node:fs'
import { createRequire } from 'node:module'
import { setPriority } from 'node:os'
import { dirname, join, relative, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'

const root = resolve(dirname(fileURLToPath(import.meta.url)), '..')
const require = createRequire(import.meta.url)

/** @param {{ passes: number, failures: number }} counts */
function close({ passes, failures }, exitCode = 0) {
  const failed = Math.max(failures, exitCode === 0 && passes > 0 ? 0 : 1)
  process.exitCode = exitCode !== 0 ? exitCode : failed > 0 ? 1 : 0
  process.stdout.write(`${passes} passed, ${failed} failed\n`)
}

/** Removes what an earlier build left of sources that are gone: mocha would run it. */
function removeStaleOutput(folder = join(root, 'dist')) {
  if (!existsSync(folder)) return
  for (const name of readdirSync(folder)) {
    const path = join(folder, name)
    if (statSync(path).isDirectory()) {
      removeStaleOutput(path)
      continue
    }
    const stem = /^(.*)\.(?:js|js\.map|d\.ts|d\.ts\.map)$/.exec(path)?.[1]
    if (stem !== undefined && !existsSync(`${stem.replace(join(root, 'dist'), root)}.ts`)) rmSync(path)
  }
}

function build() {
  removeStaleOutput()
  return (
    spawnSync(process.execPath, [require.resolve('typescript/bin/tsc'), '-p', 'tsconfig.json'], {
      cwd: root,
      stdio: 'inherit',
    }).status ?? 1
  )
}

/**
 * These work on simulations and models, without disks and sockets: they run beside the other tests, whose deadlines are
 * real, and let them go first.
 */
const simulated = [
  'dist/test/{sim,raft,testing}/**/*.test.js',
  'dist/test/labs/[345]-*.test.js',
  'dist/test/lock/invariants.test.js',
]

/** What each mocha is told: the sources of tests become what was built of them, and without any named all tests run. */
function mochaArguments() {
  let isAnyNamed = false
  const given = process.argv.slice(2).map((argument, position, all) => {
    const path = relative(root, resolve(argument))
    const isPath = !argument.startsWith('-') && /^(?:dist[/\\])?test[/\\]/.test(path)
    if (!isPath || /^(?:-g|-f|--f?grep)$/.test(all[position - 1] ?? '')) return argument
    isAnyNamed = true
    const built = path.startsWith('dist') ? path : join('dist', path.replace(/\.ts$/, '.js'))
    // Of a folder only the tests: others in it are programs, which must not run in mocha.
    return built.endsWith('.js') ? built : join(built, '**/*.test.js')
  })
  return isAnyNamed
    ? [given]
    : [
        [...given, 'dist/test/**/*.test.js', ...simulated.flatMap((pattern) => ['--exclude', pattern])],
        [...given, ...simulated],
      ]
}

/**
 * Resolves when it has ended. What runs in the background is told then.
 * @param {string[]} given
 * @returns {Promise<{ passes: number, failures: number, exitCode: number }>}
 */
function runMocha(given, isBackground = false) {
  let counts = { passes: 0, failures: 0 }
  /** @type {Buffer[]} */
  const output = []
  const told = isBackground ? 'pipe' : 'inherit'
  // The fourth stream is a channel on which the reporter (test/support/reporter.ts) hands over its counts.
  const mocha = spawn(process.execPath, [join(root, 'node_modules/mocha/bin/mocha.js'), ...given], {
    cwd: root,
    stdio: ['inherit', told, told, 'ipc'],
  })
  if (isBackground && mocha.pid !== undefined) setPriority(mocha.pid, 10)
  for (const stream of [mocha.stdout, mocha.stderr]) stream?.on('data', (chunk) => output.push(chunk))
  mocha.on('message', (message) => {
    counts = /** @type {{ passes: number, failures: number }} */ (message)
  })
  // A signal to the group reaches mocha too; this process stays to report.
  for (const signal of /** @type {const} */ (['SIGINT', 'SIGTERM'])) process.on(signal, () => mocha.kill(signal))
  return new Promise((resolve) => {
    const end = (/** @type {number} */ exitCode) => resolve({ ...counts, exitCode })
    mocha.on('error', (error) => {
      console.error(error)
      end(1)
    })
    mocha.on('close', (exitCode, signal) => {
      process.stdout.write(Buffer.concat(output))
      if (signal !== null) console.error(`mocha was ended by ${signal}`)
      end(exitCode ?? 1)
    })
  })
}

async function runAll() {
  const runs = await Promise.all(mochaArguments().map((given, at) => runMocha(given, at > 0)))
  const passes = runs.reduce((sum, run) => sum + run.passes, 0)
  const failures = runs.reduce((sum, run) => sum + run.failures, 0)
  close({ passes, failures }, runs.find(({ exitCode }) => exitCode !== 0)?.exitCode)
}

const buildStatus = build()
if (buildStatus === 0) await runAll()
else {
  console.error('The build failed: no test ran.')
  close({ passes: 0, failures: 1 }, buildStatus)
}
