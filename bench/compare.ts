/**
 * `npm run bench -- --compare`: runs the main workloads on the current code and on earlier commits, and fails the rows
 * that have become slower.
 *
 * Invariants:
 * 1. The systems take many short turns, because the speed of a shared machine changes within a second, and it may drop
 *    the files of an idle system from the page cache.
 * 2. A different system begins each round.
 * 3. Rates are averaged. A median would favor a system that does its background work in bursts.
 */
import type { Workspace } from '../scripts/workspace.js'
import { buildCommit } from './builds.js'
import { type CellResult, type CellTimes, unlessStalled } from './load.js'
import type { BenchOptions } from './options.js'
import { queuePhases } from './queue/run.js'
import { alignColumns } from './report.js'
import { type LoadSource, quorateSystem } from './systems.js'
import { workloads } from './ycsb/client.js'

export interface Comparison {
  readonly commits: readonly string[]
  /** Each row has the operations per second of each round, for the current code and then for each commit. */
  readonly rows: readonly { readonly name: string; readonly rates: readonly (readonly number[])[] }[]
}

/** Two runs of the same code differ by about this much on a shared machine. */
const noise = 0.1
/** A turn of jobs has a fixed size instead of a duration. This many take about half a second. */
const jobsPerTurn = 800
const jobsToWarmUp = 10_000

const mean = (rates: readonly number[]) => rates.reduce((sum, rate) => sum + rate) / rates.length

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
    }
    progress(`${name}: ${rates.map((each) => each.join(' ')).join(' | ')}`)
    rows.push({ name, rates })
  }
  const rateOf = (command: string, argument: unknown) => async (client: LoadSource) =>
    (await unlessStalled(client.process.call<CellResult>(command, argument)))?.opsPerSecond ?? 0
  /** Each workload runs other code, which Node.js compiles first. */
  const addTimedRow = async (name: string, command: string, argumentOf: (times: CellTimes) => unknown) => {
    const times = { callers: 64, warmUpMs: options.warmUpSeconds * 1000, durationMs: options.seconds * 1000 }
    await Promise.all(clients.map(rateOf(command, argumentOf({ ...times, durationMs: options.settleSeconds * 1000 }))))
    await addRow(name, rateOf(command, argumentOf(times)))
  }

  for (const { process } of clients) {
    await process.call('preload')
    await process.call('bank-open', 100_000)
  }
  for (const operation of ['put', 'get', 'lock'])
    for (const callers of [1, 64])
      await addTimedRow(`${operation}, ${callers} at once`, 'measure', (times) => ({ ...times, operation, callers }))
  await addTimedRow('transfers', 'bank-measure', (times) => times)
  for (const name of ['hot transaction', 'hot update'])
    await addTimedRow(name, 'closed-loop', (times) => ({ ...times, name }))
  const jobRate = (jobs: number) => (client: LoadSource) =>
    queuePhases({ system: client.system, processes: [client.process] }, 8, jobs).both()
  await Promise.all(clients.map(jobRate(jobsToWarmUp)))
  await addRow('jobs', jobRate(jobsPerTurn))
  const parts = Math.min(options.rounds, Math.ceil(records / 10_000))
  await addRow('YCSB load', rateOf('ycsb-load-part', { records, callers: 256, parts }), parts)
  for (const workload of Object.keys(workloads))
    await addTimedRow(`YCSB ${workload}`, 'ycsb-measure', (times) => ({ workload, times }))
  for (const system of systems) await system.stop()
  return { commits, rows }
}

/** A row is slower than a commit if it has lost most rounds, and its average by more than the noise. */
export function slowerRows({ rows }: Comparison): string[] {
  const isSlower = (own: readonly number[], other: readonly number[]) =>
    own.filter((rate, round) => rate < other[round]!).length > own.length / 2 && mean(own) < (1 - noise) * mean(other)
  return rows
    .filter(({ rates: [own, ...others] }) => others.some((other) => isSlower(own!, other)))
    .map(({ name }) => name)
}

export function formatComparison(comparison: Comparison): string {
  const { commits, rows } = comparison
  const slower = slowerRows(comparison)
  const lines = rows.map(({ name, rates }) => {
    const [own, ...others] = rates.map(mean)
    const columns = others.flatMap((other) => [other.toFixed(0), (own! / other).toFixed(2)])
    return [name, slower.includes(name) ? 'SLOWER' : '', own!.toFixed(0), ...columns]
  })
  const header = ['ops/s', '', 'current', ...commits.flatMap((commit) => [commit, 'ratio'])]
  return [...alignColumns([header, ...lines]), `${rows.length - slower.length} passed, ${slower.length} failed`].join(
    '\n',
  )
}
