/**
 * `npm run bench -- --busy`: compares nodes on worker threads with nodes in the calling thread. It measures how an
 * application's work affects its node, how the node affects the application, and what the thread costs.
 *
 * 1. Both clusters stay running and alternate cell by cell, so only one is under load at a time.
 * 2. A cell that depends on the leader starts when one node leads all data groups. Later terms are therefore caused by
 *    the applications' work, and not by the co-location of leaders after the start.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type ChildHandle, freeAddresses, type Workspace } from '../../scripts/workspace.js'
import { type CellOptions, type CellResult, type CellTimes, keyCount, type OperationName } from '../load.js'
import type { MemoryStatus } from '../memory.js'
import type { BenchOptions, BusyPart } from '../options.js'
import { memberNames, type QuorateSystem, quorateSystem, until } from '../systems.js'
import { workloads } from '../ycsb/client.js'
import type { LoopDelay, Work } from './application.js'
import type { IdleProcessArgument } from './idle-process.js'

/** The cells of one scenario in one mode, one for each round. */
export interface BusyRow<Cell> {
  readonly name: string
  readonly thread: boolean
  readonly cells: Cell[]
}

/** `shareOfIdle` compares the rate with that of idle applications just before and after, because the machine drifts. */
export type WorkCell = CellResult & { readonly newTerms: number; readonly shareOfIdle: number }
/** The delays are those of the worst of the three applications. */
export type DelayCell = LoopDelay & { readonly opsPerSecond: number }

export interface BusyReport {
  work?: BusyRow<WorkCell>[]
  delay?: BusyRow<DelayCell>[]
  embedded?: BusyRow<CellResult>[]
  /** It has one cell for each node. */
  memory?: BusyRow<MemoryStatus>[]
}

interface Cluster {
  readonly thread: boolean
  readonly system: QuorateSystem
  readonly client: ChildHandle
}

interface Scenario {
  readonly name: string
  readonly work?: Work
  readonly isLeaderOnly?: boolean
}

const scenarios: readonly Scenario[] = [
  { name: 'are idle' },
  { name: 'all block for 20 ms, with pauses of 5 ms', work: { kind: 'block', blockMs: 20, pauseMs: 5 } },
  {
    name: "only the leader's blocks for 100 ms, with pauses of 1 ms",
    work: { kind: 'block', blockMs: 100, pauseMs: 1 },
    isLeaderOnly: true,
  },
  { name: 'all block for 2.5 s every 5 s', work: { kind: 'block', blockMs: 2500, pauseMs: 2500 } },
  { name: "all keep four calls of 100 ms in Node's thread pool", work: { kind: 'pool', calls: 4, callMs: 100 } },
]

const modes = [true, false]
/** So few callers leave the processor idle, and their rate shows how long each put waits. */
export const workCallers = 4
export const callers = 64
/** A put through a busy node can take most of a second, and a cell in which none completes is an error. */
const minWorkCellMs = 2000
const idleCellMs = 750
/** A stall should show in the latencies, and not abort the run. */
const requestTimeoutMs = 120_000
/** The pause after each cell, in which pending writes reach the disk. */
const cooldownMs = 500

export async function measureBusy(
  workspace: Workspace,
  parts: readonly BusyPart[],
  options: BenchOptions,
  progress: (line: string) => void,
): Promise<BusyReport> {
  const report: BusyReport = {}
  if (parts.includes('memory')) {
    report.memory = []
    for (const thread of modes) report.memory.push(await measureIdleMemory(workspace, thread, options))
  }
  if (parts.every((part) => part === 'memory')) return report
  const comparison = new Comparison(options, progress)
  await comparison.start(workspace)
  if (parts.includes('work')) report.work = await comparison.measureWork()
  if (parts.includes('embedded')) report.embedded = await comparison.measureEmbedded()
  // This part comes last, because it adds much data.
  if (parts.includes('delay')) report.delay = await comparison.measureDelay()
  await comparison.stop()
  return report
}

/** Starts an empty cluster, and samples its nodes after they have been idle for the duration of a cell. */
async function measureIdleMemory(
  workspace: Workspace,
  thread: boolean,
  { groups, seconds }: BenchOptions,
): Promise<BusyRow<MemoryStatus>> {
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const members = await Promise.all(
    nodes.map(({ id, address: listen }) => {
      const location = join(workspace.directory, `idle-${thread}-${id}`)
      const argument: IdleProcessArgument = { id, location, listen, bootstrap: { nodes, groups }, thread }
      return workspace.fork(id, new URL('./idle-process.js', import.meta.url), { argument })
    }),
  )
  await callAll(members, 'put')
  await sleep(seconds * 1000)
  const cells = await callAll<MemoryStatus>(members, 'memory')
  await Promise.all(members.map((member) => member.stop()))
  return { name: 'idle', thread, cells }
}

function callAll<Result>(processes: readonly ChildHandle[], command: string, argument?: unknown): Promise<Result[]> {
  return Promise.all(processes.map((process) => process.call<Result>(command, argument)))
}

/** One cluster in each mode, and the measurements on them. */
class Comparison {
  readonly #options: BenchOptions
  readonly #progress: (line: string) => void
  readonly #clusters: Cluster[] = []
  readonly #keys: number
  readonly #times: CellTimes

  constructor(options: BenchOptions, progress: (line: string) => void) {
    this.#options = options
    this.#progress = progress
    this.#keys = Math.min(keyCount, options.records)
    this.#times = { callers, warmUpMs: options.warmUpSeconds * 1000, durationMs: options.seconds * 1000 }
  }

  async start(workspace: Workspace): Promise<void> {
    const { groups, settleSeconds } = this.#options
    for (const thread of modes) {
      this.#progress(`thread ${thread}: writing ${this.#keys} keys, then warming up for ${settleSeconds} s`)
      const system = await quorateSystem(workspace, groups, { name: `thread-${thread}`, thread, requestTimeoutMs })
      const client = (await system.start())[0]!.process
      if ((await system.statuses()).some((status) => status.thread !== thread))
        throw new Error(`A node was opened with thread: ${thread}, but reports ${!thread}`)
      await client.call('preload', this.#keys)
      await this.#settle(client)
      this.#clusters.push({ thread, system, client })
    }
  }

  async stop(): Promise<void> {
    for (const { system } of this.#clusters) await system.stop()
  }

  /** Measures puts from the client process while the applications work. */
  async measureWork(): Promise<BusyRow<WorkCell>[]> {
    const rows: BusyRow<WorkCell>[] = []
    for (const { name, work, isLeaderOnly } of scenarios) {
      // A cell covers whole periods of the work.
      const periodMs = work?.kind === 'block' ? work.blockMs + work.pauseMs : 1
      const durationMs = Math.ceil(Math.max(minWorkCellMs, this.#times.durationMs) / periodMs) * periodMs
      const measure = async (cluster: Cluster): Promise<WorkCell> => {
        const { system, client } = cluster
        const terms = async () => Math.max(...(await system.statuses()).map((status) => status.terms))
        const { leader } = await this.#colocateLeaders(cluster)
        const busy = work === undefined ? [] : isLeaderOnly ? [leader] : system.members()
        const idle = () => this.#cell(client, 'put', { callers: workCallers, warmUpMs: 0, durationMs: idleCellMs })
        const before = await idle()
        const termsBefore = await terms()
        await callAll(busy, 'work-start', work)
        const cell = await this.#cell(client, 'put', { callers: workCallers, warmUpMs: 0, durationMs })
        await callAll(busy, 'work-stop')
        const newTerms = (await terms()) - termsBefore
        const idleRate = (before.opsPerSecond + (await idle()).opsPerSecond) / 2
        return { ...cell, newTerms, shareOfIdle: cell.opsPerSecond / idleRate }
      }
      rows.push(...(await this.#alternate(name, measure)))
    }
    return rows
  }

  /** Measures callers inside the process of a node. */
  async measureEmbedded(): Promise<BusyRow<CellResult>[]> {
    const rows: BusyRow<CellResult>[] = []
    for (const role of ['leader', 'follower'] as const) {
      for (const cluster of this.#clusters) await this.#settle((await this.#colocateLeaders(cluster))[role])
      for (const operation of ['put', 'get'] as const) {
        const measure = async (cluster: Cluster) =>
          this.#cell((await this.#colocateLeaders(cluster))[role], operation, this.#times)
        rows.push(...(await this.#alternate(`${operation} on the ${role}`, measure)))
      }
    }
    return rows
  }

  /** Measures the event loop delay of idle applications while the client process runs each workload. */
  async measureDelay(): Promise<BusyRow<DelayCell>[]> {
    const rows: BusyRow<DelayCell>[] = []
    const clients = this.#clusters.map(({ client }) => client)
    const times = this.#times
    type Load = (client: ChildHandle) => Promise<{ readonly opsPerSecond: number }>
    const add = async (name: string, load: Load, rounds?: number) => {
      const measure = async ({ system, client }: Cluster): Promise<DelayCell> => {
        await callAll(system.members(), 'delay-start')
        const { opsPerSecond } = await load(client)
        const delays = await callAll<LoopDelay>(system.members(), 'delay-stop')
        const worst = (field: keyof LoopDelay) => Math.max(...delays.map((delay) => delay[field]))
        return { opsPerSecond, p99Ms: worst('p99Ms'), maxMs: worst('maxMs') }
      }
      rows.push(...(await this.#alternate(name, measure, rounds)))
    }
    await add('none', () => sleep(times.durationMs, { opsPerSecond: 0 }))
    for (const operation of ['put', 'get', 'scan', 'lock'] as const)
      await add(`${operation}s`, (client) => this.#cell(client, operation, times))
    const { records } = this.#options
    await add('YCSB load, with 256 callers', (client) => client.call('ycsb-load', { records, callers: 256 }), 1)
    for (const [workload, { description }] of Object.entries(workloads))
      await add(`YCSB ${workload}: ${description}`, (client) => client.call('ycsb-measure', { workload, times }))
    for (const accounts of [this.#keys, 10]) {
      await callAll(clients, 'bank-open', accounts)
      await add(`transfers among ${accounts} accounts`, (client) => client.call('bank-measure', times))
      await callAll(clients, 'bank-verify')
    }
    return rows
  }

  #cell(process: ChildHandle, operation: OperationName, times: CellTimes): Promise<CellResult> {
    return process.call('measure', { ...times, operation, keys: this.#keys } satisfies CellOptions)
  }

  /** Warms up the JIT compilers with load from a process. */
  async #settle(process: ChildHandle): Promise<void> {
    const times = { callers, warmUpMs: 0, durationMs: this.#options.settleSeconds * 500 }
    for (const operation of ['put', 'get'] as const) await this.#cell(process, operation, times)
  }

  /** Writes until one node leads all data groups, which happens only under load. Returns it and another node. */
  #colocateLeaders({ system, client }: Cluster): Promise<Record<'leader' | 'follower', ChildHandle>> {
    return until('one node to lead all groups', async () => {
      await this.#cell(client, 'put', { callers: workCallers, warmUpMs: 0, durationMs: 250 })
      const position = (await system.statuses()).findIndex(({ groups, groupsLed }) => groupsLed === groups)
      const members = system.members()
      return position < 0 ? undefined : { leader: members[position]!, follower: members.at(position - 1)! }
    })
  }

  /** Runs a scenario's rounds on both clusters in turn. */
  async #alternate<Cell extends { readonly opsPerSecond: number }>(
    name: string,
    measure: (cluster: Cluster) => Promise<Cell>,
    rounds = this.#options.rounds,
  ): Promise<BusyRow<Cell>[]> {
    const rows = this.#clusters.map(({ thread }): BusyRow<Cell> => ({ name, thread, cells: [] }))
    for (let round = 0; round < rounds; round++) {
      for (const [at, cluster] of this.#clusters.entries()) {
        const cell = await measure(cluster)
        this.#progress(`thread ${cluster.thread}, ${name}: ${Math.round(cell.opsPerSecond)} ops/s`)
        rows[at]!.cells.push(cell)
        await sleep(cooldownMs)
      }
    }
    return rows
  }
}
