/**
 * `npm run bench -- --compare`: runs the main workloads on the current code and on earlier commits, and fails the rows
 * that have become slower.
 *
 * Invariant: the systems take turns within each round, and a different one begins each round. Otherwise the same one
 * would always share the machine with the background work of its predecessor.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Workspace } from '../scripts/workspace.js'
import { buildCommit } from './builds.js'
import type { CellResult, OperationName } from './load.js'
import type { BenchOptions } from './options.js'
import { measureQueueCell } from './queue/run.js'
import { alignColumns, median } from './report.js'
import { type LoadSource, quorateSystem } from './systems.js'
import { workloads } from './ycsb/client.js'

export interface Comparison {
  readonly commits: readonly string[]
  /** Each row has the operations per second of each round, for the current code and then for each commit. */
  readonly rows: readonly { readonly name: string; readonly rates: readonly (readonly number[])[] }[]
}

const cooldownMs = 500
/** Two runs of the same code differ by about this much on a shared machine. */
const noise = 0.1

export async function compareCommits(
  workspace: Workspace,
  options: BenchOptions,
  progress: (line: string) => void,
): Promise<Comparison> {
  const { commits, groups, records } = options
  const systems = [await quorateSystem(workspace, groups)]
  for (const name of commits)
    systems.push(await quorateSystem(workspace, groups, { name, build: await buildCommit(name, progress) }))
  const clients: LoadSource[] = []
  for (const system of systems) clients.push((await system.start())[0]!)
  const rows: Comparison['rows'][number][] = []
  const addRow = async (name: string, measure: (client: LoadSource) => Promise<number>, rounds = options.rounds) => {
    const rates = clients.map((): number[] => [])
    for (let turn = 0; turn < rounds * clients.length; turn++) {
      const at = (turn + Math.floor(turn / clients.length)) % clients.length
      rates[at]!.push(Math.round(await measure(clients[at]!)))
      await sleep(cooldownMs)
    }
    progress(`${name}: ${rates.map((each) => each.join(' ')).join(' | ')}`)
    rows.push({ name, rates })
  }
  const rateOf = (command: string, argument: unknown) => async (client: LoadSource) =>
    (await client.process.call<CellResult>(command, argument)).opsPerSecond
  const times = { callers: 64, warmUpMs: options.warmUpSeconds * 1000, durationMs: options.seconds * 1000 }
  const operations: OperationName[] = ['put', 'get', 'lock']

  for (const { process } of clients) {
    await process.call('preload')
    await process.call('bank-open', 100_000)
    const durationMs = (options.settleSeconds * 1000) / operations.length
    for (const operation of operations) await process.call('measure', { ...times, operation, durationMs })
  }
  for (const operation of operations)
    for (const callers of [64, 1])
      await addRow(`${operation}, ${callers} at once`, rateOf('measure', { ...times, operation, callers }))
  await addRow('transfers', rateOf('bank-measure', times))
  await addRow(
    'jobs',
    async ({ system, process }) => (await measureQueueCell({ system, processes: [process] }, 8)).both,
  )
  await addRow('YCSB load', rateOf('ycsb-load', { records, callers: 256 }), 1)
  for (const workload of Object.keys(workloads))
    await addRow(`YCSB ${workload}`, rateOf('ycsb-measure', { workload, times }))
  for (const system of systems) await system.stop()
  return { commits, rows }
}

/** A row is slower than a commit if it has lost every round, and its median by more than the noise. */
export function slowerRows({ rows }: Comparison): string[] {
  const isSlower = (own: readonly number[], other: readonly number[]) =>
    own.every((rate, round) => rate < other[round]!) && median(own) < (1 - noise) * median(other)
  return rows
    .filter(({ rates: [own, ...others] }) => others.some((other) => isSlower(own!, other)))
    .map(({ name }) => name)
}

export function formatComparison(comparison: Comparison): string {
  const { commits, rows } = comparison
  const slower = slowerRows(comparison)
  const lines = rows.map(({ name, rates }) => {
    const [own, ...others] = rates.map(median)
    const columns = others.flatMap((other) => [other.toFixed(0), (own! / other).toFixed(2)])
    return [name, slower.includes(name) ? 'SLOWER' : '', own!.toFixed(0), ...columns]
  })
  const header = ['ops/s', '', 'current', ...commits.flatMap((commit) => [commit, 'ratio'])]
  return [...alignColumns([header, ...lines]), `${rows.length - slower.length} passed, ${slower.length} failed`].join(
    '\n',
  )
}
