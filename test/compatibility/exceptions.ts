/**
 * The changes that the examples of the last release's manual need on the current build.
 * docs/internals/compatibility.md explains when to add one.
 *
 * Invariant: the tests fail for an entry that is not needed, or whose upgrade step is not in the changelog.
 */
import type { ExampleException } from './support/released-manual.js'

const runner = { file: 'src/mapreduce/runner.ts', upgradeStep: '`runner.run` becomes `store.mapReduce`' }
const protocolVersion = {
  replace: 'protocol version 5\n',
  with: 'protocol version 6\n',
  upgradeStep: '`protocol version 6`',
}

export const exampleExceptions: readonly ExampleException[] = [
  { file: 'docs/operations/upgrading.md', ...protocolVersion },
  { file: 'docs/troubleshooting.md', ...protocolVersion },
  {
    file: 'docs/operations/command-line.md',
    replace: 'locks = { ttlMs: 600_000 }',
    with: 'locks = { session: { ttlMs: 600_000 } }',
    upgradeStep: 'Pass `session: { ttlMs }`',
  },
  {
    file: 'src/lock/types.ts',
    replace: "withLock('{report}', { timeoutMs: 5000 }, (handle) => handle.put('{report}/state', 'written'))",
    with: "lock('{report}').run(({ handle }) => handle.put('{report}/state', 'written'), { timeoutMs: 5000 })",
    upgradeStep: '`locks.withLock` is gone',
  },
  { ...runner, replace: 'runner.run(', with: 'store.mapReduce(' },
  { ...runner, replace: 'runner.running()', with: 'store.status().jobs' },
  { ...runner, replace: 'await runner.', with: 'await store.' },
  {
    file: 'src/testing/history-checker.ts',
    replace:
      'const result = checkHistory(history.operations)\n * if (!result.ok) console.error(result.key, result.message)',
    with: 'assertLinearizable(history.operations)',
    upgradeStep: 'Call `assertLinearizable`',
  },
  {
    file: 'src/testing/kv-suite/kv-suite.ts',
    replace: '@example',
    with: '',
    upgradeStep: '`kvSuite` and its types are gone. Remove the call',
  },
]
