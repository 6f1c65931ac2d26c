/** Measures indexed calls from a client of three nodes with default options, in turn with the plain calls. */
import type { Workspace } from '../../scripts/workspace.js'
import type { CellResult } from '../load.js'
import type { BenchOptions } from '../options.js'
import { median } from '../report.js'
import { quorateSystem } from '../systems.js'
import { callNames, taskNames } from './client.js'
import { measureTenants } from './tenants.js'

export async function measureIndexes(workspace: Workspace, options: BenchOptions, progress: (line: string) => void) {
  const system = await quorateSystem(workspace, options.groups)
  const client = (await system.start())[0]!.process
  await client.call('index-load', {})
  const rates = new Map<string, number[]>()
  const ratesOf = (name: string, callers = 1) => rates.getOrInsertComputed(`${name} ${callers}`, (): number[] => [])
  for (let round = 1; round <= options.rounds; round++) {
    progress(`round ${round}`)
    for (const callers of [64, 1])
      for (const name of callNames) {
        const cell = { name, callers, warmUpMs: 1000 * options.warmUpSeconds, durationMs: 1000 * options.seconds }
        ratesOf(name, callers).push((await client.call<CellResult>('index-calls', cell)).opsPerSecond)
      }
    for (const name of taskNames) ratesOf(name).push(await client.call<number>('index-task', { name }))
  }
  await system.stop()
  return [
    ['call', 'per second, 1 caller', '64 callers'],
    ...callNames.map((name) => [name, ...[1, 64].map((callers) => median(ratesOf(name, callers)).toFixed(0))]),
    ...taskNames.map((name) => [`${name} (keys)`, median(ratesOf(name)).toFixed(0), '']),
    ...(await measureTenants(options.rounds)),
  ]
}
