/**
 * Measures how latency scales with the workload. Each scenario runs at 1, 10 and 100 times its typical size, each time
 * with new processes and a new directory.
 */
import { mkdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { performance } from 'node:perf_hooks'
import { Worker } from 'node:worker_threads'
import { freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { Figures, GrowthArgument, ScenarioName } from './growth-process.js'
import type { CellOptions, CellResult } from './load.js'
import type { LoadProcessStatus } from './load-process.js'
import type { GrowthName } from './options.js'
import { forkLoad, memberNames, untilElected } from './systems.js'

const factors = [1, 10, 100] as const

interface Scenario {
  readonly what: string
  readonly typicalSize: number
  measure(workspace: Workspace, directory: string, size: number): Promise<Figures>
}

export interface GrowthRow {
  readonly what: string
  readonly sizes: readonly number[]
  readonly figure: string
  /** One value per size. */
  readonly values: readonly number[]
}

const scenarios: Record<GrowthName, Scenario> = {
  keys: { what: 'keys in a store', typicalSize: 5000, measure: inProcess('keys') },
  cold: { what: 'values of 1 KB that are not in the page cache', typicalSize: 5000, measure: inProcess('cold') },
  queue: { what: 'keys used as a queue, 90 % of them deleted', typicalSize: 5000, measure: inProcess('queue') },
  expiring: { what: 'keys that expire at the same time', typicalSize: 1000, measure: inProcess('expiring') },
  files: { what: 'small input files of a job', typicalSize: 500, measure: inProcess('files') },
  watches: { what: 'watches of a client, 64 groups', typicalSize: 100, measure: inProcess('watches', { groups: 64 }) },
  clients: { what: 'clients of a cluster', typicalSize: 4, measure: inProcess('clients', {}) },
  puts: { what: 'concurrent puts of one client', typicalSize: 500, measure: inProcess('puts', {}) },
  groups: { what: 'groups of a cluster', typicalSize: 5, measure: measureGroups },
  values: { what: 'bytes in each value, 64 callers, busy processors', typicalSize: 1000, measure: measureValues },
}

interface Cluster {
  readonly addresses: readonly string[]
  /** The sum of the terms of all groups, on the node where it is highest. Every election increases it. */
  terms(): Promise<number>
  stop(): Promise<void>
}

/** Starts three node processes, and resolves when every group has a leader. */
async function startCluster(
  workspace: Workspace,
  directory: string,
  groups?: number,
  addresses?: readonly string[],
): Promise<Cluster> {
  const used = addresses ?? (await freeAddresses(memberNames.length))
  const nodes = memberNames.map((id, at) => ({ id, address: used[at]! }))
  const members = await Promise.all(
    memberNames.map((id) =>
      forkLoad(workspace, id, { system: 'quorate-node', id, location: join(directory, id), nodes, groups }),
    ),
  )
  const statuses = () => Promise.all(members.map((member) => member.call<LoadProcessStatus>('status')))
  await untilElected(members)
  return {
    addresses: used,
    terms: async () => Math.max(...(await statuses()).map(({ terms }) => terms)),
    stop: async () => void (await Promise.all(members.map((member) => member.stop()))),
  }
}

/** Runs a scenario of growth-process.ts. With `bootstrap`, it first starts a cluster. */
function inProcess(scenario: ScenarioName, bootstrap?: { groups?: number }): Scenario['measure'] {
  return async (workspace, directory, size) => {
    const cluster = bootstrap && (await startCluster(workspace, directory, bootstrap.groups))
    const argument: GrowthArgument = { scenario, size, directory, seeds: cluster?.addresses ?? [] }
    const child = await workspace.fork(scenario, new URL('./growth-process.js', import.meta.url), { argument })
    const figures = await child.call<Figures>('measure')
    await child.stop()
    await cluster?.stop()
    return figures
  }
}

async function measureGroups(workspace: Workspace, directory: string, groups: number): Promise<Figures> {
  const fromMs = performance.now()
  const bootstrapped = await startCluster(workspace, directory, groups)
  const bootstrapMs = performance.now() - fromMs
  await bootstrapped.stop()
  const restartMs = performance.now()
  const restarted = await startCluster(workspace, directory, groups, bootstrapped.addresses)
  const restartedMs = performance.now() - restartMs
  await restarted.stop()
  return {
    'bootstrap until every group has a leader, ms': bootstrapMs,
    'restart until every group has a leader, ms': restartedMs,
  }
}

/** Measures puts while two busy threads compete for the CPUs. */
async function measureValues(workspace: Workspace, directory: string, valueBytes: number): Promise<Figures> {
  const cluster = await startCluster(workspace, directory)
  const client = await forkLoad(workspace, 'client', { system: 'quorate-client', seeds: cluster.addresses })
  const put = (durationMs: number) =>
    client.call<CellResult>('measure', {
      operation: 'put',
      callers: 64,
      warmUpMs: 0,
      durationMs,
      keys: 1000,
      valueBytes,
    } satisfies CellOptions)
  // When load begins, the leaders co-locate on one node. That also starts new terms, which must not be counted.
  await put(3000)
  const busy = Array.from({ length: 2 }, () => new Worker('for (;;) {}', { eval: true }))
  const before = await cluster.terms()
  const { p50Ms } = await put(6000)
  const elections = (await cluster.terms()) - before
  await Promise.all([...busy.map((worker) => worker.terminate()), client.stop()])
  await cluster.stop()
  return { 'a put, ms': p50Ms, 'elections in 6 s': elections }
}

export async function measureGrowth(
  workspace: Workspace,
  names: readonly GrowthName[],
  progress: (line: string) => void,
): Promise<GrowthRow[]> {
  const rows: GrowthRow[] = []
  for (const name of names) {
    const { what, typicalSize, measure } = scenarios[name]
    const sizes = factors.map((factor) => factor * typicalSize)
    const found: Figures[] = []
    for (const size of sizes) {
      const directory = join(workspace.directory, 'growth')
      await mkdir(directory)
      const figures = await measure(workspace, directory, size)
      await rm(directory, { recursive: true })
      progress(`${size} ${what}: ${JSON.stringify(figures)}`)
      found.push(figures)
    }
    for (const figure of Object.keys(found[0]!))
      rows.push({ what, sizes, figure, values: found.map((figures) => figures[figure]!) })
  }
  return rows
}

/** Formats the rows as the Markdown table in bench/growth.md. */
export function formatGrowth(rows: readonly GrowthRow[]): string {
  const lines = rows.map(({ what, sizes, figure, values }) => {
    const counts = sizes.map((size) => size.toLocaleString('en')).join(', ')
    return `| ${counts} ${what} | ${figure} | ${values.map(formatNumber).join(' | ')} |`
  })
  return ['| size | measurement | ×1 | ×10 | ×100 |', '|---|---|---|---|---|', ...lines].join('\n')
}

function formatNumber(value: number): string {
  return value >= 100 ? Math.round(value).toLocaleString('en') : String(Number(value.toPrecision(2)))
}
