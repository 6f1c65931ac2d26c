/**
 * Measures scaling out by putting the same load on a three-node cluster and on a larger one, with default options.
 * It reports throughput, latency and CPU time per put. Both clusters stay running, and their cells alternate.
 */
import { type ChildHandle, freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { CellOptions, CellResult } from './load.js'
import type { LoadProcessStatus } from './load-process.js'
import { markdownTable, median } from './report.js'
import { forkLoad, untilElected } from './systems.js'

export interface NodesCell extends CellResult {
  readonly nodes: number
  readonly callers: number
  /** Summed over all nodes, excluding the client. */
  readonly cpuMicrosecondsPerPut: number
}

export interface NodesBenchOptions {
  readonly nodes: number
  readonly callers: readonly number[]
  readonly rounds: number
  readonly seconds: number
  readonly progress: (line: string) => void
}

interface Cluster {
  readonly members: readonly ChildHandle[]
  readonly client: ChildHandle
}

async function startCluster(workspace: Workspace, size: number): Promise<Cluster> {
  const addresses = await freeAddresses(size)
  const nodes = addresses.map((address, at) => ({ id: `${size}-${at + 1}`, address }))
  const start = ({ id }: { readonly id: string }) =>
    forkLoad(workspace, id, {
      system: 'quorate-node',
      id,
      location: `${workspace.directory}/${id}`,
      nodes,
    })
  const members = await Promise.all(nodes.map(start))
  await untilElected(members)
  const client = await forkLoad(workspace, `${size}-client`, { system: 'quorate-client', seeds: addresses })
  await client.call('preload')
  return { members, client }
}

export async function measureNodes(workspace: Workspace, options: NodesBenchOptions): Promise<NodesCell[]> {
  const { nodes, callers, rounds, seconds, progress } = options
  const clusters = [await startCluster(workspace, 3), await startCluster(workspace, nodes)]
  const cpuMs = async ({ members }: Cluster) =>
    (await Promise.all(members.map((member) => member.call<LoadProcessStatus>('status')))).reduce(
      (sum, status) => sum + status.cpuMs,
      0,
    )
  const measure = async (cluster: Cluster, count: number): Promise<NodesCell> => {
    const before = await cpuMs(cluster)
    const cell: CellOptions = { operation: 'put', callers: count, warmUpMs: 0, durationMs: seconds * 1000 }
    const result = await cluster.client.call<CellResult>('measure', cell)
    const cpuMicrosecondsPerPut = ((await cpuMs(cluster)) - before) * (1000 / result.operations)
    return { ...result, nodes: cluster.members.length, callers: count, cpuMicrosecondsPerPut }
  }
  // Warm up the JIT compiler.
  for (const cluster of clusters) await measure(cluster, 64)
  const cells: NodesCell[] = []
  for (let round = 0; round < rounds; round++)
    for (const count of callers)
      for (const cluster of clusters) {
        const cell = await measure(cluster, count)
        cells.push(cell)
        progress(
          `${cell.nodes} nodes, ${count} callers: ${Math.round(cell.opsPerSecond)} puts/s, ${cell.cpuMicrosecondsPerPut.toFixed(0)} µs of CPU time each`,
        )
      }
  for (const { client, members } of clusters) {
    await client.stop()
    await Promise.all(members.map((member) => member.stop()))
  }
  return cells
}

/** Formats the medians over all rounds as the Markdown table in bench/sizing.md. */
export function describeNodes(cells: readonly NodesCell[]): string {
  const nameOf = ({ nodes, callers }: NodesCell) => `${callers} ${nodes}`
  const rows = [...new Set(cells.map(nameOf))].map((name) => {
    const matching = cells.filter((cell) => nameOf(cell) === name)
    const figures = (['callers', 'nodes', 'opsPerSecond', 'cpuMicrosecondsPerPut'] as const).map((figure) =>
      median(matching.map((cell) => cell[figure])),
    )
    return figures.map((figure) => Math.round(figure).toLocaleString('en'))
  })
  return markdownTable([['callers', 'nodes', 'puts/s', 'CPU µs per put'], ...rows]).join('\n')
}
