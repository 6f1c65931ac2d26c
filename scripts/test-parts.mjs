/**
 * Divides the tests that CI leaves out into the parts of `npm run release:check`.
 *
 * Invariant: a file's imports decide whether it has such tests, so a new thorough variant cannot be forgotten.
 */
import { existsSync, readFileSync } from 'node:fs'
import { posix } from 'node:path'
import { isListed, isSimulated, suiteOf } from './test-suites.mjs'

const environmentsTest = 'test/docs/environments.test.ts'
const containers = 'needs=(?:docker|kubernetes|systemd) '
const testCommands = 'docs/internals/(?:injected-bugs|simulator|testing|writing-the-manual).md'
const benchmarks = 'bench/'

/**
 * The manual's environments are a single file that takes too long for one part, so its tests are divided by title.
 * @type {Record<string, string>}
 */
const environmentParts = {
  recipes: `^(?!.*(?:${containers}|needs=clone ))`,
  containers,
  clone: `needs=clone (?!${benchmarks}|${testCommands})`,
  'test-commands': `needs=clone ${testCommands}`,
  benchmarks: `needs=clone ${benchmarks}`,
}

export const testParts = [
  'simulations',
  'store',
  'bad-year',
  'threads',
  'jobs',
  'toolchains',
  ...Object.keys(environmentParts),
]

/**
 * The names that a test file and its helpers import from the modules that tell the suites apart.
 * @param {string} file
 */
function switchesOf(file) {
  const names = new Set()
  const paths = new Set([file])
  for (const path of paths) {
    const url = new URL(`../${path}`, import.meta.url)
    // A test may contain the text of a program, whose imports lead nowhere.
    if (!existsSync(url)) continue
    const imports = readFileSync(url, 'utf8').matchAll(/^(?:import|export) (?!type )([\w\s{},*]*?)'(\..*)\.js'$/gm)
    for (const [, clause = '', specifier] of imports) {
      const target = posix.join(path, '..', `${specifier}.ts`)
      if (/^test\/support\/(?:thorough|thread-mode)\.ts$/.test(target))
        for (const name of clause.split(/\W+/)) names.add(name)
      else if (!target.startsWith('src/')) paths.add(target)
    }
  }
  return names
}

/**
 * Whether the thorough suite runs a file's cluster members in the other thread mode (test/support/thread-mode.ts).
 * @param {string} file
 */
export const swapsThreadMode = (file) => !isSimulated(file) && switchesOf(file).has('usualThreadMode')

/**
 * @param {string} file
 * @param {boolean} differsOnlyInThreads
 */
function partOf(file, differsOnlyInThreads) {
  if (isListed(['examples/bad-year'], file)) return 'bad-year'
  if (isListed(['package/'], file)) return 'toolchains'
  if (isListed(['mapreduce/', 'spark/', 'labs/1-'], file)) return 'jobs'
  if (isSimulated(file)) return 'simulations'
  return differsOnlyInThreads ? 'threads' : 'store'
}

/**
 * @param {string[]} files
 * @param {string} part
 * @returns {import('./test-suites.mjs').Selection[]}
 */
export function selectPart(files, part) {
  if (!testParts.includes(part)) throw new Error(`--part must be one of ${testParts.join(', ')}, got "${part}"`)
  const grep = environmentParts[part]
  if (grep !== undefined) return [{ file: environmentsTest, grep }]
  return files.flatMap((file) => {
    const switches = switchesOf(file)
    const isLarger = suiteOf(file) === 'thorough' || switches.has('sized')
    const hasMarkedTests = switches.has('thorough') || switches.has('thoroughIt')
    if (file === environmentsTest || partOf(file, !isLarger && !hasMarkedTests) !== part) return []
    if (isLarger || swapsThreadMode(file)) return [{ file }]
    return hasMarkedTests ? [{ file, grep: '\\[thorough\\]' }] : []
  })
}
