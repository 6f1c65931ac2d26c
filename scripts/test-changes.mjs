/**
 * Selects the slow files for `npm test -- --changed`. The selection is a shortcut for developers: CI runs all files.
 *
 * Invariant: a changed path that no rule lists selects the whole slow suite.
 */
import { spawnSync } from 'node:child_process'
import { isListed } from './test-suites.mjs'

const manuals = ['docs/run-examples', 'compatibility/manual']

/** The tests of every change to the product. As in test-suites.mjs, an entry is the beginning of a path in `test/`. */
const product = [
  'sim/',
  'processes/torture',
  'integration/cluster/upgrade-from-',
  'stored-data/',
  'compatibility/api',
  'package/',
  'base/options/',
  'reference/',
  'docs/reference',
  'docs/tsdoc-examples',
  'unheld-promises',
]
const jobs = ['mapreduce/', 'labs/1-', 'command/jobs', 'command/output', 'command/ownership']

/** @param {string[]} list */
const only = (list) => (/** @type {string} */ file) => isListed(list, file)
/** @param {string[]} list */
const allExcept = (list) => (/** @type {string} */ file) => !isListed(list, file)

/**
 * The first rule that matches a changed path decides which files it selects.
 * @type {[RegExp, (file: string, path: string) => boolean][]}
 */
const rules = [
  [
    /^src\/(?:raft|protocol|kv|view|engine|shard|cluster|snapshot|backup|transport|node(?!\/environment))\//,
    allExcept([...jobs, 'spark/', 'status/page', 'status/prometheus', ...manuals]),
  ],
  [/^src\/mapreduce\/(?:coordinator|record|worker)\//, only([...product, ...jobs])],
  [/^src\/(?:mapreduce|command\/jobs)\//, only([...product, ...jobs, 'command/', 'spark/'])],
  [/^src\/spark\//, only([...product, 'spark/'])],
  [/^src\/status\//, only([...product, 'status/', 'command/serve', 'examples/'])],
  [/^src\/command\//, only([...product, 'command/'])],
  [/^src\/level\//, only([...product, 'level/'])],
  // The reference is generated, so it changes whenever a public declaration does.
  [/^docs\/reference\//, only(['docs/', 'reference/', ...manuals])],
  [/^(?:docs\/.*|README|CHANGELOG)\.md$/, only([])],
  [/^test\/.*\.test\.ts$/, (file, path) => file === path],
  [/^test\/compatibility\//, only(['compatibility/'])],
]

/**
 * @param {string[]} slowFiles
 * @param {string[]} paths
 * @returns {import('./test-suites.mjs').Selection[]}
 */
export function selectByChanges(slowFiles, paths) {
  const pages = paths.filter((path) => path.endsWith('.md'))
  return slowFiles.flatMap((file) => {
    if (paths.some((path) => rules.find(([pattern]) => pattern.test(path))?.[1](file, path) ?? true)) return [{ file }]
    // The title of a page's test is its path.
    return isListed(manuals, file) && pages.length > 0 ? [{ file, grep: ` (?:${pages.join('|')})$` }] : []
  })
}

/**
 * The paths that changed since the checkout branched off `base`, committed or not. A renamed file has two paths.
 * @param {string} base
 * @param {string} cwd
 */
export function changedPaths(base, cwd) {
  const git = (/** @type {string[]} */ ...args) => {
    const { status, stdout, stderr, error } = spawnSync('git', args, { cwd, encoding: 'utf8' })
    if (status === 0) return stdout.split('\0').filter((path) => path !== '')
    const cause = error?.message ?? stderr.trim()
    throw new Error(`git could not compare with "${base}" (${cause}). Name a commit with --changed=COMMIT.`)
  }
  return [
    ...git('diff', '--name-only', '--no-renames', '-z', '--merge-base', '--end-of-options', base, '--'),
    ...git('ls-files', '--others', '--exclude-standard', '-z'),
  ]
}
