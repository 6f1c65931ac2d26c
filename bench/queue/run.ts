/** Measures empty jobs on three quorate nodes, and on BullMQ with one Redis that syncs each write, in turn. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { ChildHandle, Workspace } from '../../scripts/workspace.js'
import type { BenchOptions } from '../options.js'
import { alignColumns, median } from '../report.js'
import { quorateSystem, redisSystem, type System, until } from '../systems.js'
import type { JobKind } from './client.js'

/** Jobs a second: added without a worker, completed from that backlog, and added and completed at the same time. */
export type QueueCell = Record<'add' | 'work' | 'both', number>

export interface QueueRow {
  readonly system: string
  readonly callers: number
  readonly cells: QueueCell[]
}

const jobsPerCaller = 600
const maxJobs = 30_000
const cooldownMs = 500
let lastQueue = 0

interface Setup {
  readonly system: string
  readonly processes: readonly ChildHandle[]
  /** The name of the queue. Default: a new one for each measurement. */
  readonly queue?: string
  readonly kind?: JobKind
}

/** Returns the measurements of a cell. Each process has `callers` producers and one worker with that concurrency. */
export function queuePhases(
  { processes, queue, kind }: Setup,
  callers: number,
  totalJobs = Math.min(jobsPerCaller * callers, maxJobs),
): Record<keyof QueueCell, () => Promise<number>> {
  const share = Math.ceil(totalJobs / processes.length)
  const jobs = share * processes.length
  const callAll = (command: string, argument?: unknown) =>
    Promise.all(processes.map((each) => each.call<number>(command, argument)))
  const sumOf = async (command: string) => (await callAll(command)).reduce((sum, count) => sum + count)
  const add = () => callAll('queue-add', { jobs: share, callers, kind })
  const work = async () => {
    await callAll('queue-work', callers)
    await until('all jobs', async () => (await sumOf('queue-started')) >= jobs || undefined, 300_000)
    const started = await sumOf('queue-close')
    if (started !== jobs) throw new Error(`${jobs} jobs were added, but ${started} were started`)
  }
  const rateOf = async (run: () => Promise<unknown>) => {
    await sleep(cooldownMs)
    const startMs = performance.now()
    await run()
    return Math.round((jobs * 1000) / (performance.now() - startMs))
  }
  const open = () => callAll('queue-open', queue ?? `bench-${++lastQueue}`)
  return {
    add: () => open().then(() => rateOf(add)),
    work: () => rateOf(work),
    both: () => open().then(() => rateOf(() => Promise.all([add(), work()]))),
  }
}

export async function measureQueueCell(setup: Setup, callers: number): Promise<QueueCell> {
  const { add, work, both } = queuePhases(setup, callers)
  return { add: await add(), work: await work(), both: await both() }
}

export async function measureQueue(
  workspace: Workspace,
  redisProgram: string | null,
  options: BenchOptions,
  progress: (line: string) => void,
): Promise<QueueRow[]> {
  const quorate = await quorateSystem(workspace, options.groups)
  const systems: System[] = [quorate]
  const setups: Setup[] = [
    { system: 'quorate, client process', processes: [(await quorate.start())[0]!.process] },
    { system: 'quorate, in all three nodes', processes: quorate.members() },
  ]
  for (const kind of ['with an id', 'in 100 groups', 'a group each'] as const)
    setups.push({ system: `quorate, ${kind}`, processes: setups[0]!.processes, kind })
  if (options.delayedJobs !== undefined) {
    progress('adding the delayed jobs')
    const { processes } = setups[0]!
    await processes[0]!.call('queue-open', 'delayed')
    await processes[0]!.call('queue-add', { jobs: options.delayedJobs, callers: 512, kind: 'delayed' })
    setups.push({ system: 'quorate, beside delayed jobs', processes, queue: 'delayed' })
  }
  if (redisProgram !== null) {
    systems.push(await redisSystem(workspace, redisProgram))
    setups.push({ system: 'BullMQ', processes: [(await systems[1]!.start())[0]!.process] })
  }
  progress('warming up')
  for (const setup of setups) await measureQueueCell(setup, 16)
  const rows: QueueRow[] = []
  for (const callers of options.callers) {
    const own = setups.map(({ system }): QueueRow => ({ system, callers, cells: [] }))
    for (let round = 0; round < options.rounds; round++)
      for (const [at, setup] of setups.entries()) {
        const cell = await measureQueueCell(setup, callers)
        progress(`${setup.system}, ${callers} callers: ${JSON.stringify(cell)}`)
        own[at]!.cells.push(cell)
      }
    rows.push(...own)
  }
  for (const system of systems) await system.stop()
  return rows
}

export function formatQueue(rows: readonly QueueRow[]): string {
  const lines = rows.map(({ system, callers, cells }) => [
    system,
    `${callers}`,
    ...(['add', 'work', 'both'] as const).map((phase) => {
      const rates = cells.map((cell) => cell[phase])
      return `${median(rates)} (${Math.min(...rates)} … ${Math.max(...rates)})`
    }),
  ])
  return alignColumns([['system', 'callers', 'added/s', 'completed/s', 'both at once'], ...lines]).join('\n')
}
