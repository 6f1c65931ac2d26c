/**
 * Assigns test files to suites, and decides the order in which they start. Each entry is the beginning of a path below
 * `test/`.
 *
 * Invariant: a file that no list names belongs to the quick suite, so a new test cannot be forgotten.
 */

/** @typedef {{ file: string, grep?: string }} Selection A file to run, or those of its tests that match `grep`. */

/** Files that only the thorough suite includes. `npm run release:check` runs them, and CI does not. */
const thorough = [
  'docs/environments',
  'examples/bad-year',
  'labs/2-real-memory',
  'spark/standalone',
  'spark/setup-errors',
  'spark/storage',
]

/**
 * The slow suite, which `npm test` leaves out, longest first: campaigns, tests that start many processes, and tests
 * that need a browser (`status/page`), promtool (`status/prometheus`), Spark (`spark/`), SeaweedFS or a package
 * registry (`package/pack`).
 */
const slow = [
  'processes/torture',
  'processes/hung-disk',
  'processes/full-disks',
  'processes/rollout',
  'docs/run-examples',
  'processes/out-of-space',
  'compatibility/',
  'command/output',
  'hosts/',
  'docs/reference',
  'docs/tsdoc-examples',
  'reference/',
  'package/',
  'spark/recipes',
  'spark/failures',
  'backup/archive/cluster',
  'objects/seaweedfs',
  'watch/backlog',
  'watch/faults',
  'integration/cluster/upgrade-from-last-release',
  'integration/cluster/bootstrap',
  'integration/cluster/early-calls',
  'integration/cluster/first-version',
  'integration/cluster/rejoin',
  'node/space/stores',
  'integration/cluster/default-groups',
  'integration/cluster/address-changes',
  'mapreduce/faults',
  'mapreduce/objects/s3-jobs',
  'integration/store/corrupt-state',
  'integration/store/damaged-bytes',
  'testing/kv-suite',
  'processes/data-directories',
  'processes/old-copies',
  'mapreduce/record/takeover',
  'labs/2-real-',
  'command/jobs',
  'command/command',
  'command/serve',
  'processes/rotation',
  'cluster/balance/slow-moves',
  'integration/store/kv-suite',
  'integration/cluster/recovery',
  'backup/restore-from',
  'backup/survivors',
  'backup/revision-floor',
  'command/recover',
  'integration/transactions/calls',
  'transport/tcp/cluster-security',
  'examples/shop',
  'mapreduce/output/ownership',
  'integration/cluster/timers',
  'cluster/bootstrap/bootstrap.test',
  'plugins/plugins',
  'node/event-loop',
  'integration/views/deployments',
  'integration/views/index-timing',
  'integration/views/indexes',
  'integration/views/operators',
  'engine/storage/leveldb/checkpoint.test',
  'command/lock',
  'cluster/balance/zones',
  'node/silence/',
  'integration/snapshots/lifetime',
  'queue/cluster',
  'integration/store/snapshot',
  'backup/restore.test',
  'labs/3-raft-snapshots',
  'labs/3-raft-persistence',
  'cluster/check/requested-checks',
  'command/transfer',
  'mapreduce/engine',
  'mapreduce/store/cluster',
  'engine/storage/directory/upgrade',
  'base/options/foreign-options',
  'base/options/odd-values',
  'engine/corruption/digest-service',
  'command/large-records',
  'status/health',
  'status/broken-links',
  'integration/cluster/relay',
  'command/check',
  'integration/transactions/interrupted',
  'shard/client/overload',
  'command/backup',
  'command/ownership',
  'transport/tcp/slow-link',
  'engine/storage/directory/directory.test',
  'mapreduce/coordinator/output-copies',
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
  'integration/cluster/digests',
  'integration/cluster/administration',
  'integration/cluster/addresses',
  'cluster/balance/leader-colocation',
  'node/local/kill',
  'engine/machine/sessions',
  'mapreduce/output/outputs',
  'integration/store/watch',
  'mapreduce/plan/plans',
  'engine/machine/page-reader',
  'kv/codec/transaction',
  'mapreduce/task/chain',
  'mapreduce/api/join-nulls',
  'cluster/balance/shard-mover',
  'processes/bad-input',
  'processes/identity',
  'node/garbage',
  'integration/store/leveldb-locking',
  'transport/rpc/storm',
  'unheld-promises',
  'lint.test',
  'examples/service',
  'node/cluster',
  'integration/store/transactions',
  'integration/store/consistency',
  'command/filter-parts',
  'command/aggregate',
  'spark/command',
  'examples/websocket',
  'cluster/majority-check',
  'node/background-failures',
  'bench/cost',
  'transport/suite',
  'transport/tcp/outage',
  'integration/cluster/check',
  'backup/salvage',
  'engine/storage/directory/set-aside',
  'engine/storage/leveldb/corruption/verify-files',
  'status/page',
  'status/prometheus',
  'status/metrics',
  'sim/nodes/simulation',
  'sim/nodes/mutations',
  'labs/4-replicated-kv',
  'labs/4-appends',
  'labs/5-shards',
  'labs/2-kv-and-lock',
  'testing/history',
  'lock/invariants',
  'sim/core/simulation',
  'raft/storm',
  'cluster/check/background-checks',
]

/** The longest files of the quick suite. They start first, so that no lane is left working alone at the end. */
const long = ['integration/cluster/', 'processes/', 'labs/5-hazards', 'sim/core/']

/** Files that use simulated time and no sockets. They are limited by the processor, and have no real deadlines. */
const simulated = [
  'sim/',
  'raft/',
  'cluster/check/',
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
]

/** Quick files that CI repeats on each version of Node.js. They use threads, sockets, native addons or processes. */
const runtime = [
  'base/options/realms',
  'base/signals',
  'command/small-job',
  'engine/storage/directory/data-directory',
  'engine/storage/log/log-store',
  'engine/storage/log/log-thread',
  'engine/storage/state/state-store',
  'integration/store/backup',
  'labs/1-mapreduce.test',
  'lock/cluster',
  'lock/lock.test',
  'mapreduce/formats/compression',
  'mapreduce/task/process-pool',
  'objects/s3-protocol',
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
  'docs/reference',
  'docs/pages',
  'docs/errors',
  'docs/hazards',
  'package/loading',
  'base/options/surplus-arguments',
]

/** Expensive files, of which `npm run check` runs only the tests that have `[check]` in their titles. */
const partialChecks = ['reference/']

/** @param {string[]} list @param {string} file */
const positionIn = (list, file) => list.findIndex((start) => file.startsWith(`test/${start}`))

/** @param {string[]} list @param {string} file */
export const isListed = (list, file) => positionIn(list, file) >= 0

/** @param {string} file */
export function suiteOf(file) {
  if (isListed(thorough, file)) return 'thorough'
  return isListed(slow, file) ? 'slow' : 'quick'
}

/** @param {string} file */
export const isSimulated = (file) => isListed(simulated, file)

/** @param {string} file */
export const dependsOnRuntime = (file) => isListed(runtime, file)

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

/** @param {Selection[]} selections */
export function longestFirst(selections) {
  const order = [...thorough, ...slow, ...long, '']
  return selections.toSorted(
    ({ file: a }, { file: b }) => positionIn(order, a) - positionIn(order, b) || a.localeCompare(b),
  )
}

/**
 * The entries that match no file, for example after a file was renamed.
 * @param {string[]} files
 */
export function unusedEntries(files) {
  return [...thorough, ...slow, ...long, ...simulated, ...runtime, ...checks, ...partialChecks].filter(
    (start) => !files.some((file) => file.startsWith(`test/${start}`)),
  )
}
