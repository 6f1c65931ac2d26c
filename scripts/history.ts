/**
 * Checks histories for linearizability. `npm run history -- FILE…` reads the JSON lines that `History.toLines` writes.
 * `npm run history -- --measure` times the check of a generated history of 200,000 operations on 1,000 keys.
 *
 * The exit code is 1 if a history is not linearizable or cannot be decided within the budget.
 */
import { readFile } from 'node:fs/promises'
import { parseArgs } from 'node:util'
import { randomHistory } from '../sim/random-history.js'
import { History } from '../src/testing/history.js'
import { checkHistory } from '../src/testing/history-checker.js'

const usage = `usage: npm run history -- [FILE…] [--budget N] [--measure [--operations N] [--keys N]]
  --budget N      maximum number of configurations to explore, over all keys of a file (default 5,000,000)
  --measure       check a generated history instead of a file
  --operations N  operations in the generated history (default 200,000)
  --keys N        keys in the generated history (default 1,000)`

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    budget: { type: 'string', default: '5000000' },
    measure: { type: 'boolean', default: false },
    operations: { type: 'string', default: '200000' },
    keys: { type: 'string', default: '1000' },
    help: { type: 'boolean', default: false },
  },
})

if (values.help || (!values.measure && positionals.length === 0)) {
  process.stdout.write(`${usage}\n`)
  process.exitCode = values.help ? 0 : 2
} else {
  const histories: [name: string, operations: ReturnType<typeof History.fromLines>][] = []
  if (values.measure)
    histories.push([
      'generated history',
      randomHistory({ operations: Number(values.operations), keys: Number(values.keys) }),
    ])
  for (const file of positionals) histories.push([file, History.fromLines(await readFile(file, 'utf8'))])
  for (const [name, operations] of histories) {
    const startMs = performance.now()
    const result = checkHistory(operations, { maxConfigurations: Number(values.budget) })
    const seconds = ((performance.now() - startMs) / 1000).toFixed(2)
    if (result.ok) {
      process.stdout.write(
        `${name}: linearizable: ${result.operations} operations on ${result.keys} keys, ${result.configurations} configurations, ${seconds} s\n`,
      )
    } else {
      process.exitCode = 1
      process.stdout.write(
        `${name}: ${result.reason} at key ${JSON.stringify(result.key)}, ${seconds} s\n${result.message}\n`,
      )
    }
  }
}
