/**
 * `npm run bench -- --cpu`: measures the processor time of semaphores, locks and indexes, each against the simpler call
 * that it builds on. The calls are those of the contention and index benchmarks.
 *
 * 1. A time is that of the three nodes and the client together, divided by all calls that ran meanwhile.
 * 2. A call and its baseline take turns, and so do the current code and the commits in `--peer`.
 */
import type { ChildHandle, Workspace } from '../scripts/workspace.js'
import { buildCommit } from './builds.js'
import type { CallName } from './contention/client.js'
import type { IndexCallName } from './indexes/client.js'
import { unlessStalled } from './load.js'
import type { LoadProcessStatus } from './load-process.js'
import type { BenchOptions } from './options.js'
import { median } from './report.js'
import { quorateSystem } from './systems.js'

const storeCall = (name: CallName) => ({ command: 'closed-loop', name })
const indexCall = (name: IndexCallName) => ({ command: 'index-calls', name })

const pairs = [
  { callers: 64, calls: [storeCall('semaphore'), storeCall('lock')] },
  { callers: 64, calls: [storeCall('lock'), storeCall('put and delete')] },
  { callers: 1, calls: [indexCall('index count'), indexCall('view count')] },
  { callers: 1, calls: [indexCall('index scan'), indexCall('view scan')] },
  { callers: 64, calls: [indexCall('indexed put, new city'), storeCall('put')] },
]

async function cpuMsOf(processes: readonly ChildHandle[]): Promise<number> {
  const statuses = await Promise.all(processes.map((each) => each.call<LoadProcessStatus>('status')))
  return statuses.reduce((sum, { cpuMs }) => sum + cpuMs, 0)
}

export async function measureCpu(workspace: Workspace, options: BenchOptions, progress: (line: string) => void) {
  const systems = [await quorateSystem(workspace, options.groups)]
  for (const name of options.commits)
    systems.push(await quorateSystem(workspace, options.groups, { name, build: await buildCommit(name, progress) }))
  const clusters: { name: string; client: ChildHandle; processes: ChildHandle[] }[] = []
  for (const system of systems) {
    progress(`${system.name}: writing the records and building their indexes`)
    const client = (await system.start())[0]!.process
    await client.call('index-load')
    clusters.push({ name: system.name, client, processes: [client, ...system.members()] })
  }
  const rows = [['system', 'call', 'callers', 'CPU µs', 'baseline', 'CPU µs', 'ratio']]
  for (const { callers, calls } of pairs) {
    progress(calls.map(({ name }) => name).join(' against '))
    const times = clusters.map(() => calls.map((): number[] => []))
    // Round 0 is the warm-up.
    for (let round = 0; round <= options.rounds; round++)
      for (const [at, { client, processes }] of clusters.entries())
        for (const [side, { command, name }] of calls.entries()) {
          const durationMs = 1000 * (round === 0 ? options.settleSeconds : options.seconds)
          const beforeMs = await cpuMsOf(processes)
          const cell = client.call<{ allCalls: number }>(command, { name, callers, warmUpMs: 0, durationMs })
          // If no call ends in time, each caller has made exactly one.
          const allCalls = (await unlessStalled(cell))?.allCalls ?? callers
          if (round > 0) times[at]![side]!.push((1000 * ((await cpuMsOf(processes)) - beforeMs)) / allCalls)
        }
    for (const [at, { name }] of clusters.entries()) {
      const [own, baseline] = times[at]!.map(median) as [number, number]
      const cells = [calls[0]!.name, `${callers}`, own.toFixed(0), calls[1]!.name, baseline.toFixed(0)]
      rows.push([name, ...cells, (own / baseline).toFixed(2)])
    }
  }
  for (const system of systems) await system.stop()
  return rows
}
