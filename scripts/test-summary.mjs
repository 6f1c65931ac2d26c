/** Prints the end of a test run, above its last line: the cost, the failures, and everything that did not run. */
import { swapsThreadMode } from './test-parts.mjs'
import { suiteOf } from './test-suites.mjs'

/**
 * @typedef {object} FileResult
 * @property {string} file
 * @property {string} output
 * @property {number} passes
 * @property {number} failures
 * @property {string[]} notRun The titles of the tests that this machine cannot run.
 * @property {number} cpuSeconds
 * @property {number} elapsedSeconds
 * @property {number} thoroughTests The number of tests that were left to the thorough suite.
 * @property {number} smallerCampaigns
 * @property {number} unstartedTests The number of tests that a pattern or a failed hook kept from starting.
 * @property {number} inapplicableTests The number of tests whose subject the run has switched off on purpose.
 */

/**
 * @param {FileResult[]} results
 * @param {Exclude<keyof FileResult, 'file' | 'output' | 'notRun'>} field
 */
export const sumOf = (results, field) => results.reduce((sum, result) => sum + result[field], 0)

/** @param {FileResult[]} results */
const filesOf = (results) => [...new Set(results.map(({ file }) => file))]

/** @param {FileResult[]} results */
function printRepetitions(results) {
  for (const file of filesOf(results)) {
    const runs = results.filter((result) => result.file === file)
    const failed = runs.filter(({ failures }) => failures > 0)
    if (runs.length > 1) console.log(`REPEATED: ${file} failed in ${failed.length} of ${runs.length} runs`)
  }
}

/** @param {FileResult[]} results */
function printCost(results) {
  if (filesOf(results).length > 1) {
    console.log('The most expensive files, in CPU time:')
    for (const { file, cpuSeconds } of results.toSorted((a, b) => b.cpuSeconds - a.cpuSeconds).slice(0, 20))
      console.log(`${cpuSeconds.toFixed(1).padStart(7)} s  ${file}`)
  }
  const cpu = `${sumOf(results, 'cpuSeconds').toFixed(1)} s of CPU`
  const children = `${process.platform === 'linux' ? 'with' : 'without'} child processes`
  console.log(`TOTAL: ${process.uptime().toFixed(1)} s, ${cpu} ${children}, on Node.js ${process.versions.node}`)
}

/**
 * @param {FileResult[]} results
 * @param {string[]} allFiles
 */
function printOmissions(results, allFiles) {
  const ran = filesOf(results)
  const suites = allFiles.filter((file) => !ran.includes(file)).map(suiteOf)
  const filesIn = (/** @type {string} */ name) => suites.filter((suite) => suite === name).length
  const counts = Object.entries({
    'quick files': filesIn('quick'),
    'slow files': filesIn('slow'),
    'thorough files': filesIn('thorough'),
    'thorough tests': sumOf(results, 'thoroughTests'),
    'other tests': sumOf(results, 'unstartedTests'),
    'inapplicable tests': sumOf(results, 'inapplicableTests'),
    'full-size campaigns': sumOf(results, 'smallerCampaigns'),
    'files in the other thread mode': ran.filter(swapsThreadMode).length,
  }).filter(([, count]) => count > 0)
  console.log(`LEFT OUT: ${counts.map(([name, count]) => `${name}: ${count}`).join(', ') || 'nothing'}`)
}

/**
 * @param {FileResult[]} results
 * @param {string[]} allFiles
 */
export function printSummary(results, allFiles) {
  printCost(results)
  const command = `SEED=${process.env.SEED ?? 1} npm test --${process.env.THOROUGH === '1' ? ' --thorough' : ''}`
  for (const { file, output } of results.filter(({ failures }) => failures > 0)) {
    // From mocha's summary on, or the end of the output if a crash left no summary.
    const start = output.search(/^ *\d+ passing/m)
    console.log(`FAILED: ${command} ${file}\n${output.slice(start < 0 ? -4000 : start)}`)
  }
  for (const title of results.flatMap(({ notRun }) => notRun)) console.log(`NOT RUN: ${title}`)
  printRepetitions(results)
  printOmissions(results, allFiles)
}
