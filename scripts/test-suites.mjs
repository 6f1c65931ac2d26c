/**
 * Assigns test files to suites, and decides the order in which they start. Both follow from the costs that
 * `npm test -- --record` has written to test-costs.json. An entry of a list is the beginning of a path below `test/`.
 *
 * Invariant: a file that has no recorded cost and is in no list belongs to the quick suite, so a new test cannot be
 * forgotten.
 */
import { readFileSync, writeFileSync } from 'node:fs'

/** @typedef {{ file: string, grep?: string }} Selection A file to run, or those of its tests that match `grep`. */
/** @typedef {{ cpuSeconds: number, elapsedSeconds: number }} Cost */

const costsUrl = new URL('test-costs.json', import.meta.url)
/** @type {Record<string, [cpuSeconds: number, elapsedSeconds: number]>} */
const costs = JSON.parse(readFileSync(costsUrl, 'utf8'))

/** A file that takes more CPU time than this belongs to the slow suite. */
const maxQuickCpuSeconds = 3

/** Files that only the thorough suite includes. `npm run release:check` runs them, and CI does not. */
const thorough = [
  'docs/environments',
  'examples/bad-year',
  'labs/2-real-memory',
  'spark/standalone',
  'spark/setup-errors',
  'spark/storage',
]

/** Files that need a program that a contributor may lack, or a package registry. They belong to the slow suite. */
const needsTools = [
  'compatibility/manual',
  'docs/run-examples',
  'docs/tsdoc-examples',
  'hosts/',
  'mapreduce/api/join-nulls',
  'mapreduce/objects/s3-jobs',
  'objects/seaweedfs',
  'package/',
  'reference/',
  'spark/',
  'status/page',
  'status/prometheus',
]

/** Files that use simulated time and no sockets. They are limited by the processor, and have no real deadlines. */
const simulated = [
  'sim/',
  'raft/',
  'cluster/check/',
  'cluster/balance/leader-colocation',
  'cluster/balance/slow-moves',
  'watch/backlog',
  'watch/faults',
  'bench/cost',
  'testing/history',
  'labs/2-kv',
  'labs/2-whole',
  'labs/3-',
  'labs/4-',
  'labs/5-',
  'lock/invariants',
  'shard/client/overload',
  'node/silence/opening',
  'node/silence/waiters',
  'totals/functions',
  'totals/maintainer',
  'totals/model',
  'totals/reads',
  'totals/removal',
]

/** Files that use threads, sockets, native addons or processes. They belong to the quick suite whatever they cost. */
const runtime = [
  'base/options/realms',
  'base/signals',
  'command/small-job',
  'engine/directory/data-directory',
  'engine/storage/log/log-store',
  'engine/storage/log/log-thread',
  'engine/storage/state/state-store',
  'integration/store/backup',
  'labs/1-mapreduce.test',
  'lock/cluster',
  'lock/lock.test',
  'mapreduce/formats/compression',
  'mapreduce/objects/s3-services',
  'mapreduce/task/process-pool',
  'objects/s3-',
  'node/node.test',
  'node/thread/',
  'processes/kill',
  'transport/tcp/certificate-files',
  'transport/tcp/connection-errors',
  'transport/tcp/security',
  'transport/tcp/tcp.test',
]

/** The files of `npm run check`. They fail when a change is incomplete, and each also belongs to a suite. */
const checks = [
  'lint.test',
  'layers',
  'repository',
  'unheld-promises',
  'compatibility/api',
  'docs/reference',
  'docs/pages',
  'docs/errors',
  'docs/exports',
  'docs/hazards',
  'package/loading',
  'base/options/surplus-arguments',
]

/** Expensive files, of which `npm run check` runs only the tests that have `[check]` in their titles. */
const partialChecks = ['reference/']

/** @param {string[]} list @param {string} file */
export const isListed = (list, file) => list.some((start) => file.startsWith(`test/${start}`))

/** @param {string} file @returns {Cost} */
function costOf(file) {
  const [cpuSeconds, elapsedSeconds] = costs[file] ?? [0, 0]
  return { cpuSeconds, elapsedSeconds }
}

/**
 * Stores the costs of the files that have run, and forgets the files that no longer exist.
 * @param {(Cost & { file: string })[]} results
 * @param {string[]} files
 */
export function recordCosts(results, files) {
  const lines = files.toSorted().map((file) => {
    const { cpuSeconds, elapsedSeconds } = results.find((result) => result.file === file) ?? costOf(file)
    return `  "${file}": [${Number(cpuSeconds.toFixed(1))}, ${Math.round(elapsedSeconds)}]`
  })
  writeFileSync(costsUrl, `{\n${lines.join(',\n')}\n}\n`)
}

/** @param {string} file */
export function suiteOf(file) {
  if (isListed(thorough, file)) return 'thorough'
  if (isListed(runtime, file)) return 'quick'
  return isListed(needsTools, file) || costOf(file).cpuSeconds > maxQuickCpuSeconds ? 'slow' : 'quick'
}

/** @param {string} file */
export const isSimulated = (file) => isListed(simulated, file)

/**
 * @param {string[]} files
 * @returns {Selection[]}
 */
export function selectChecks(files) {
  return files.flatMap((file) => {
    if (isListed(partialChecks, file)) return [{ file, grep: '\\[check\\]' }]
    return isListed(checks, file) ? [{ file }] : []
  })
}

/**
 * Orders the files so that no lane is left working alone at the end.
 * @param {Selection[]} selections
 */
export function longestFirst(selections) {
  return selections.toSorted(
    ({ file: a }, { file: b }) => costOf(b).elapsedSeconds - costOf(a).elapsedSeconds || a.localeCompare(b),
  )
}

/**
 * The entries that match no file, for example after a file was renamed.
 * @param {string[]} files
 */
export function unusedEntries(files) {
  return [...thorough, ...needsTools, ...simulated, ...runtime, ...checks, ...partialChecks].filter(
    (start) => !files.some((file) => file.startsWith(`test/${start}`)),
  )
}
