/**
 * Measures write stalls during planned leadership transfers, on three nodes with four callers that write
 * continuously. The stall is the longest gap between two responses around a transfer.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { freeAddresses, type Workspace } from '../scripts/workspace.js'
import { forkLoad, memberNames } from './systems.js'

const callers = 4
/** By default, this group has all shards. */
const group = 1
/** The pause around each transfer, which is long enough for the new leader to catch up. */
const pauseMs = 200

/** Resolves to the stalls in milliseconds, in ascending order. */
export async function measureTransfers(workspace: Workspace, transfers: number): Promise<number[]> {
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const start = (id: string) =>
    forkLoad(workspace, id, { system: 'quorate-node', id, location: `${workspace.directory}/${id}`, nodes })
  const members = await Promise.all(memberNames.map(start))
  const client = await openNode({ role: 'client', transport: tcp(), seeds: addresses })
  let isStopped = false
  let respondedMs = performance.now()
  let longestMs = 0
  const write = async (key: string) => {
    while (!isStopped) {
      await client.kv.put(key, 'value')
      const nowMs = performance.now()
      longestMs = Math.max(longestMs, nowMs - respondedMs)
      respondedMs = nowMs
    }
  }
  const writers = Array.from({ length: callers }, (_, caller) => write(`caller ${caller}`))
  const pausesMs: number[] = []
  // The first transfer warms up the JIT compiler and is not counted.
  for (let transfer = 0; transfer <= transfers; transfer++) {
    await sleep(pauseMs)
    longestMs = 0
    await client.cluster.transfer(group, memberNames[transfer % memberNames.length]!)
    await sleep(pauseMs)
    if (transfer > 0) pausesMs.push(longestMs)
  }
  isStopped = true
  await Promise.all(writers)
  await client.close()
  await Promise.all(members.map((member) => member.stop()))
  return pausesMs.sort((one, other) => one - other)
}
