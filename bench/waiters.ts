/** `npm run bench -- --waiters`: measures how fast one lock passes among its waiters, beside the puts of one caller. */
import type { ChildHandle, Workspace } from '../scripts/workspace.js'
import { type CellOptions, type CellResult, unlessStalled } from './load.js'
import type { BenchOptions } from './options.js'
import { median } from './report.js'
import { forkLoad, type System } from './systems.js'

type Outcome = Pick<CellResult, 'opsPerSecond' | 'p50Ms' | 'maxMs'>

/** Divides the callers among the processes. One that never gets the lock counts as zero. */
async function measureIn(processes: readonly ChildHandle[], cell: CellOptions): Promise<Outcome> {
  const shares = processes.map((process, at) =>
    unlessStalled(
      process.call<CellResult>('measure', { ...cell, callers: Math.floor((cell.callers + at) / processes.length) }),
    ),
  )
  const results = (await Promise.all(shares)).filter((result) => result !== undefined)
  return {
    opsPerSecond: results.reduce((sum, { opsPerSecond }) => sum + opsPerSecond, 0),
    p50Ms: median(results.map(({ p50Ms }) => p50Ms)),
    maxMs: Math.max(0, ...results.map(({ maxMs }) => maxMs)),
  }
}

export async function measureWaiters(
  workspace: Workspace,
  systems: readonly System[],
  options: BenchOptions,
  progress: (line: string) => void,
): Promise<string[][]> {
  const common = { keys: 1, warmUpMs: options.warmUpSeconds * 1000, durationMs: options.seconds * 1000 }
  const clients: ChildHandle[][] = []
  for (const system of systems) {
    const { process, argument } = (await system.start())[0]!
    const others = await Promise.all([2, 3].map((number) => forkLoad(workspace, `${system.name}-${number}`, argument!)))
    clients.push([process, ...others])
    const durationMs = options.settleSeconds * 1000
    await measureIn(clients.at(-1)!, { ...common, operation: 'lock', keys: 4, callers: 48, durationMs })
  }
  const cells = [
    { operation: 'put', callers: 1, processes: 1 } as const,
    ...options.waiters!.flatMap((callers) =>
      [1, 3].map((processes) => ({ operation: 'lock', callers, processes }) as const),
    ),
  ]
  const rows = cells.flatMap((cell) =>
    systems.map(({ name }, at) => ({ ...cell, name, at, outcomes: [] as Outcome[] })),
  )
  for (let round = 0; round < options.rounds; round++)
    for (const { name, at, operation, callers, processes, outcomes } of rows) {
      outcomes.push(await measureIn(clients[at]!.slice(0, processes), { ...common, operation, callers }))
      progress(`${name} ${operation} ${callers} in ${processes}: ${Math.round(outcomes.at(-1)!.opsPerSecond)} ops/s`)
    }
  return [
    ['system', 'op', 'callers', 'processes', 'ops/s', 'p50 ms', 'longest ms'],
    ...rows.map(({ name, operation, callers, processes, outcomes }) => [
      ...[name, operation, `${callers}`, `${processes}`],
      ...(['opsPerSecond', 'p50Ms', 'maxMs'] as const).map((field) =>
        median(outcomes.map((each) => each[field])).toFixed(1),
      ),
    ]),
  ]
}
