/** Measures snapshots on three quorate nodes, in turn with reads at a revision on three etcd members. */
import type { Workspace } from '../../scripts/workspace.js'
import type { BenchOptions } from '../options.js'
import { alignColumns, median } from '../report.js'
import { etcdSystem, quorateSystem, type System } from '../systems.js'
import type { ReportRound } from './client.js'

export interface ReportRow {
  readonly system: string
  readonly rounds: ReportRound[]
}

export async function measureReports(
  workspace: Workspace,
  etcdProgram: string | null,
  options: BenchOptions,
  progress: (line: string) => void,
): Promise<ReportRow[]> {
  const systems: System[] = [await quorateSystem(workspace, options.groups)]
  if (etcdProgram !== null) systems.push(await etcdSystem(workspace, etcdProgram))
  const sources = await Promise.all(systems.map(async (system) => (await system.start())[0]!))
  const times = {
    callers: options.callers[0],
    warmUpMs: options.warmUpSeconds * 1000,
    durationMs: options.seconds * 1000,
  }
  const rows = sources.map(({ system }): ReportRow => ({ system, rounds: [] }))
  for (const { process } of sources) await process.call('reports-load')
  for (let round = 0; round <= options.rounds; round++)
    for (const [at, { system, process }] of sources.entries()) {
      progress(`${system}: ${round === 0 ? 'warming up' : `round ${round}`}`)
      const result = await process.call<ReportRound>('reports-measure', { ...times, round })
      if (round > 0) rows[at]!.rounds.push(result)
    }
  for (const system of systems) await system.stop()
  return rows
}

export function formatReports(rows: readonly ReportRow[]): string {
  const lines = rows.flatMap(({ system, rounds }) =>
    Object.keys(rounds[0]!).map((name) => {
      const pairs = rounds.map((round) => round[name]!)
      const ratios = pairs.map(([measured, baseline]) => measured / baseline)
      const medians = [0, 1].map((at) => `${Number(median(pairs.map((pair) => pair[at]!)).toPrecision(3))}`)
      return [
        system,
        name,
        ...medians,
        ...[median(ratios), Math.min(...ratios), Math.max(...ratios)].map((ratio) => ratio.toFixed(2)),
      ]
    }),
  )
  return alignColumns([['system', 'figure', 'measured', 'baseline', 'ratio', 'least', 'most'], ...lines]).join('\n')
}
