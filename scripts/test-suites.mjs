/**
 * Assigns test files to suites, and decides the order in which they start. Each entry is the beginning of a path below
 * `test/`.
 *
 * Invariant: a file that no list names belongs to the quick suite, so a new test cannot be forgotten.
 */

/** Files that only the thorough run includes. They are expensive, and CI has no time for them. */
const thorough = [
  'docs/environments',
  'labs/4-appends',
  'labs/2-real-memory',
  'labs/5-shards-older',
  'sim/nodes/mutations',
  'spark/standalone',
  'spark/setup-errors',
]

/**
 * The slow suite, which `npm test` leaves out, longest first: campaigns, tests that start many processes, and tests
 * that need a browser (`status/page`), promtool (`status/prometheus`), Spark (`spark/`) or a package registry
 * (`package/pack`).
 */
const slow = [
  'processes/torture',
  'docs/run-examples',
  'docs/reference',
  'docs/tsdoc-examples',
  'reference/',
  'package/',
  'spark/recipes',
  'spark/failures',
  'integration/cluster/upgrade-from-release',
  'regressions',
  'mapreduce/faults',
  'integration/store/corrupt-state',
  'testing/kv-suite',
  'processes/data-directories',
  'mapreduce/record/takeover',
  'labs/2-real-',
  'command/jobs',
  'command/command',
  'command/serve',
  'command/transfer',
  'mapreduce/engine',
  'engine/storage/directory/upgrade',
  'base/options/foreign-options',
  'base/options/odd-values',
  'engine/digest/digest-service',
  'command/large-records',
  'command/backup',
  'command/output',
  'command/ownership',
  'integration/cluster/address-changes',
  'transport/tcp/slow-link',
  'engine/storage/directory/directory.test',
  'mapreduce/coordinator/output-copies',
  'integration/cluster/bootstrap',
  'mapreduce/record/resume',
  'mapreduce/record/job-history',
  'mapreduce/task/parent-process',
  'mapreduce/task/crashes',
  'mapreduce/plan/placement',
  'labs/1-mapreduce-processes',
  'integration/cluster/moves',
  'node/local/suite',
  'level/suite',
  'transport/tcp/bad-input',
  'integration/cluster/upgrade',
  'integration/cluster/membership',
  'integration/cluster/leaving',
  'cluster/balance/leader-colocation',
  'node/local/kill',
  'engine/machine/sessions',
  'mapreduce/output/outputs',
  'integration/store/watch',
  'mapreduce/plan/plans',
  'engine/machine/page-reader',
  'engine/kv/codec/transaction',
  'mapreduce/task/chain',
  'cluster/balance/shard-mover',
  'processes/bad-input',
  'node/garbage',
  'integration/store/leveldb-locking',
  'transport/rpc/storm',
  'unheld-promises',
  'examples/service',
  'integration/cluster/check',
  'backup/salvage',
  'engine/storage/directory/set-aside',
  'engine/storage/leveldb/verify-files',
  'integration/cluster/rejoin',
  'status/page',
  'status/prometheus',
  'status/metrics',
  'sim/nodes/simulation',
  'labs/4-replicated-kv',
  'labs/5-shards',
  'labs/2-kv-and-lock',
  'testing/history',
  'lock/invariants',
  'sim/core/simulation',
]

/** The longest files of the quick suite. They start first, so that no lane is left working alone at the end. */
const long = [
  'integration/store/kv-suite',
  'node/cluster',
  'integration/cluster/',
  'command/lock',
  'processes/',
  'labs/5-hazards',
  'sim/core/',
]

/** Files that use simulated time and no sockets. They are limited by the processor, and have no real deadlines. */
const simulated = [
  'sim/',
  'raft/',
  'cluster/check/',
  'bench/cost',
  'testing/history',
  'labs/2-kv',
  'labs/2-whole',
  'labs/3-',
  'labs/4-',
  'labs/5-',
  'lock/invariants',
]

/** @param {string[]} list @param {string} file */
const positionIn = (list, file) => list.findIndex((start) => file.startsWith(`test/${start}`))

/** @param {string} file */
export const isOnlyThorough = (file) => positionIn(thorough, file) >= 0

/** @param {string} file */
export const isSlow = (file) => positionIn(slow, file) >= 0

/** @param {string} file */
export const isSimulated = (file) => positionIn(simulated, file) >= 0

/** @param {string[]} files */
export function longestFirst(files) {
  const order = [...thorough, ...slow, ...long, '']
  return files.toSorted((a, b) => positionIn(order, a) - positionIn(order, b) || a.localeCompare(b))
}

/**
 * The entries that match no file, for example after a file was renamed.
 * @param {string[]} files
 */
export function unusedEntries(files) {
  return [...thorough, ...slow, ...long, ...simulated].filter(
    (start) => !files.some((file) => file.startsWith(`test/${start}`)),
  )
}
