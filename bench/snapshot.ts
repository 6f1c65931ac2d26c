/**
 * Measures puts during a snapshot transfer, on three nodes with one group. Each round kills a follower, compacts the
 * log past it and restarts it, so that it fetches a snapshot under load. The transfer outlasts that cell. The round
 * then repeats the load without a transfer.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { type ChildHandle, freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { CellOptions, CellResult } from './load.js'
import type { LoadProcessStatus } from './load-process.js'
import { forkLoad, memberNames, until } from './systems.js'

export interface SnapshotRound {
  readonly streamed: CellResult
  readonly quiet: CellResult
  /** The duration of the transfer. */
  readonly streamMs: number
  readonly streamedBytes: number
}

export interface SnapshotBenchOptions {
  readonly megabytes: number
  readonly callers: number
  readonly rounds: number
  readonly progress: (line: string) => void
}

/** A small log, so that the writes made while the follower is down exceed what the log retains. */
const tuning = { compactLogBytes: 4 * 1024 * 1024 }

export async function measureSnapshots(
  workspace: Workspace,
  { megabytes, callers, rounds, progress }: SnapshotBenchOptions,
): Promise<SnapshotRound[]> {
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const start = (id: string) =>
    forkLoad(workspace, id, {
      system: 'quorate-node',
      id,
      location: `${workspace.directory}/${id}`,
      nodes,
      tuning,
    })
  const members = new Map<string, ChildHandle>()
  for (const id of memberNames) members.set(id, await start(id))
  const statusOf = (id: string) => members.get(id)!.call<LoadProcessStatus>('status')
  const leader = await until('an election', async () => {
    for (const id of memberNames) if ((await statusOf(id)).groupsLed === 1) return id
    return undefined
  })
  const follower = memberNames.find((id) => id !== leader)!
  const client = await forkLoad(workspace, 'client', { system: 'quorate-client', seeds: addresses })
  await client.call('preload')
  progress(`writing ${megabytes} MiB`)
  await client.call('fill', megabytes * 2 ** 20)
  const put = (durationMs: number) =>
    client.call<CellResult>('measure', { operation: 'put', callers, warmUpMs: 0, durationMs } satisfies CellOptions)
  const results: SnapshotRound[] = []
  for (let round = 0; round < rounds; round++) {
    await members.get(follower)!.kill()
    // This is more than twice what the log retains for a follower that is down.
    await client.call('fill', 24 * 2 ** 20)
    await put(1500)
    members.set(follower, await start(follower))
    await until('the start of a snapshot transfer', async () =>
      (await statusOf(follower)).receivedBytes ? true : undefined,
    )
    const startedMs = performance.now()
    let streamedBytes = 0
    let streamMs = 0
    const watching = (async () => {
      for (;;) {
        const { receivedBytes } = await statusOf(follower)
        if (receivedBytes === null) break
        streamedBytes = receivedBytes
        streamMs = performance.now() - startedMs
        await sleep(50)
      }
    })()
    // Skip the first second, which the process's startup dominates.
    await sleep(1000)
    const cellMs = Math.max(1000, megabytes * 20)
    const streamed = await put(cellMs)
    await watching
    await until('the follower to catch up', async () => {
      const [behind, ahead] = await Promise.all([statusOf(follower), statusOf(leader)])
      return behind.receivedBytes === null && behind.appliedIndex + 1000 > ahead.appliedIndex ? true : undefined
    })
    await sleep(2000)
    const quiet = await put(cellMs)
    results.push({ streamed, quiet, streamMs, streamedBytes })
    progress(
      `round ${round + 1}: p99 ${streamed.p99Ms.toFixed(2)} ms with, ${quiet.p99Ms.toFixed(2)} ms without; the stream took ${(streamMs / 1000).toFixed(1)} s, the cell ${cellMs / 1000} s`,
    )
  }
  await client.stop()
  for (const member of members.values()) await member.stop()
  return results
}
