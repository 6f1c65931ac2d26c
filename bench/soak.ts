/**
 * Measures memory under sustained load: three nodes with many keys serve alternating cells of puts and linearizable
 * gets. The memory of each node's process is sampled after every pair of cells.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { type ChildHandle, freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { CellOptions, CellResult } from './load.js'
import type { MemoryStatus } from './memory.js'
import { forkLoad, memberNames, untilElected } from './systems.js'

export interface SoakSample {
  readonly minute: number
  readonly putsPerSecond: number
  readonly getsPerSecond: number
  /**
   * Resident memory without mapped files, in MiB, for each node. The following fields have the mapped files, the
   * JavaScript heap in use, and external memory. The last two are sums over all threads.
   */
  readonly ownMegabytes: readonly number[]
  readonly mappedMegabytes: readonly number[]
  readonly heapMegabytes: readonly number[]
  readonly externalMegabytes: readonly number[]
}

const cellMs = 15_000
const callers = 64

/** Runs for `minutes` minutes and reports each sample to `onSample`. */
export async function soak(
  workspace: Workspace,
  {
    minutes,
    keys,
    onSample,
    onKeys,
  }: { minutes: number; keys: number; onSample: (sample: SoakSample) => void; onKeys: () => void },
): Promise<SoakSample[]> {
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const members: ChildHandle[] = await Promise.all(
    memberNames.map((id) =>
      forkLoad(workspace, id, { system: 'quorate-node', id, location: `${workspace.directory}/${id}`, nodes }),
    ),
  )
  const client = await forkLoad(workspace, 'client', { system: 'quorate-client', seeds: addresses })
  await untilElected(members)
  await client.call('preload', keys)
  onKeys()
  const samples: SoakSample[] = []
  const startMs = performance.now()
  while (performance.now() - startMs < minutes * 60_000) {
    const cell = (operation: CellOptions['operation']): CellOptions => ({
      operation,
      callers,
      warmUpMs: 0,
      durationMs: cellMs,
      keys,
    })
    const puts = await client.call<CellResult>('measure', cell('put'))
    const gets = await client.call<CellResult>('measure', cell('get'))
    await sleep(100)
    const memory = await Promise.all(members.map((member) => member.call<MemoryStatus>('memory')))
    const megabytes = (of: (usage: MemoryStatus) => number) => memory.map((usage) => Math.round(of(usage) / 2 ** 20))
    const sample = {
      minute: Math.round((performance.now() - startMs) / 6000) / 10,
      putsPerSecond: Math.round(puts.opsPerSecond),
      getsPerSecond: Math.round(gets.opsPerSecond),
      ownMegabytes: megabytes(({ rss, mappedFiles }) => rss - mappedFiles),
      mappedMegabytes: megabytes(({ mappedFiles }) => mappedFiles),
      heapMegabytes: megabytes(({ heapUsed }) => heapUsed),
      externalMegabytes: megabytes(({ external }) => external),
    }
    samples.push(sample)
    onSample(sample)
  }
  await client.stop()
  await Promise.all(members.map((member) => member.stop()))
  return samples
}
