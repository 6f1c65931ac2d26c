/**
 * Assigns test files to suites, and decides the order in which they start. Each entry is the beginning of a path below
 * `test/`.
 *
 * Invariant: a file that no list names belongs to the quick suite, so a new test cannot be forgotten.
 */

/** The slow suite, which `npm test` leaves out: long campaigns, and tests that need a browser or a package registry. */
const slow = [
  'processes/torture',
  'sim/nodes/mutations',
  'mapreduce/record/takeover',
  'package/',
  'labs/4-appends',
  'processes/data-directories',
  'mapreduce/faults',
  'status/page',
]

/** The longest files of the quick suite. They start first, so that no lane is left working alone at the end. */
const long = []

/** Files that use simulated time and no sockets. They are limited by the processor, and have no real deadlines. */
const simulated = [
  'sim/',
  'raft/',
  'testing/',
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
export const isSlow = (file) => positionIn(slow, file) >= 0

/** @param {string} file */
export const isSimulated = (file) => positionIn(simulated, file) >= 0

/** @param {string[]} files */
export function longestFirst(files) {
  const order = [...slow, ...long, '']
  return files.toSorted((a, b) => positionIn(order, a) - positionIn(order, b) || a.localeCompare(b))
}
