/** Measures three quorate nodes with default options under contention for one key, and under overload. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Workspace } from '../../scripts/workspace.js'
import type { CellResult } from '../load.js'
import type { BenchOptions } from '../options.js'
import { median } from '../report.js'
import { quorateSystem } from '../systems.js'
import type { CallName, OpenLoopResult, RunCounts } from './client.js'

type Cell = CellResult & RunCounts
type Progress = (line: string) => void

const rate = (rates: readonly number[]) => `${Math.round(median(rates))}`

export async function measureContention(workspace: Workspace, options: BenchOptions, progress: Progress) {
  const system = await quorateSystem(workspace, options.groups)
  const client = (await system.start())[0]!.process
  const rows = [['call', 'processes', 'calls/s of each', 'p99 ms', 'longest ms', 'runs per call']]
  const hotNames = ['hot transaction', 'hot update', 'hot increment', 'hot sum'] as const
  for (const name of ['transfer', 'count, then insert', ...hotNames] satisfies CallName[]) {
    for (const processes of name.startsWith('hot') ? [[client], system.members()] : [[client]]) {
      progress(`${name} in ${processes.length} processes`)
      const rounds: Cell[][] = []
      for (let round = 0; round < options.rounds; round++) {
        const warmUpMs = 1000 * (round === 0 ? options.settleSeconds : options.warmUpSeconds)
        const cell = { name, callers: 64, warmUpMs, durationMs: options.seconds * 1000 }
        rounds.push(await Promise.all(processes.map((each) => each.call<Cell>('closed-loop', cell))))
      }
      const rates = processes.map((_, at) => rate(rounds.map((cells) => cells[at]!.opsPerSecond)))
      const cells = rounds.flat()
      const times = [median(cells.map(({ p99Ms }) => p99Ms)), Math.max(...cells.map(({ maxMs }) => maxMs))]
      const total = (count: keyof RunCounts) => cells.reduce((sum, cell) => sum + cell[count], 0)
      const runs = total('calls') === 0 ? '' : (total('runs') / total('calls')).toFixed(2)
      rows.push([name, `${processes.length}`, rates.join(', '), ...times.map((ms) => ms.toFixed(0)), runs])
    }
  }
  await system.stop()
  return rows
}

export async function measureOverload(workspace: Workspace, options: BenchOptions, progress: Progress) {
  const rows = [['call', 'peak/s', 'started/s', 'succeeded/s', 'of the peak']]
  for (const name of ['put', 'transfer', 'count, then insert', 'lock'] satisfies CallName[]) {
    const system = await quorateSystem(workspace, options.groups, { name: `quorate-${rows.length}` })
    const client = (await system.start())[0]!.process
    const closedLoop = async (callers: number, durationMs: number) =>
      (await client.call<CellResult>('closed-loop', { name, callers, warmUpMs: 2000, durationMs })).opsPerSecond
    await closedLoop(64, options.settleSeconds * 1000)
    const endThrottling = throttle(await system.processIds())
    try {
      const durationMs = 8000
      let peak = await closedLoop(64, durationMs)
      for (const callers of [256, 1024, 4096]) {
        const expectedLatencyMs = (1000 * callers) / peak
        // So many callers would only wait longer, and the last of them may time out.
        if (expectedLatencyMs >= durationMs) break
        peak = Math.max(peak, await closedLoop(callers, durationMs))
      }
      const loop = { name, callsPerSecond: 10 * peak, timeoutMs: 10_000, warmUpMs: 20_000, durationMs: 20_000 }
      const { started, succeeded } = await client.call<OpenLoopResult>('open-loop', loop)
      rows.push([name, rate([peak]), rate([started]), rate([succeeded]), (succeeded / peak).toFixed(2)])
      progress(rows.at(-1)!.join('  '))
    } finally {
      await endThrottling()
    }
    await system.stop()
  }
  return rows
}

/**
 * Lets processes run for about a twentieth of the time, like a small CPU quota. One client could not otherwise start
 * ten times as many calls as they serve. Returns a function that ends it.
 */
function throttle(processIds: readonly number[]): () => Promise<void> {
  let isThrottled = true
  const run = async () => {
    while (isThrottled) {
      const startMs = performance.now()
      await sleep(2)
      for (const id of processIds) process.kill(id, 'SIGSTOP')
      await sleep(Math.min(19 * (performance.now() - startMs), 200))
      for (const id of processIds) process.kill(id, 'SIGCONT')
    }
  }
  const running = run()
  return () => {
    isThrottled = false
    return running
  }
}
