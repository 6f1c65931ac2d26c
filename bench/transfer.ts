/**
 * How long writes wait while leadership is handed over as planned: three nodes with one group, four callers that write
 * all the time; the longest pause between two answers around each transfer.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { freeAddresses, type Workplace } from '../scripts/workplace.js'
import { openNode } from '../src/node/node.js'
import { tcp } from '../src/transport/tcp.js'
import { forkLoad, memberNames } from './systems.js'

const callers = 4
const group = 1
/** Between two transfers: a new leader has caught up by then. */
const pauseMs = 200

/** Resolves to the pauses in milliseconds, the shortest first. */
export async function measureTransfers(workplace: Workplace, transfers: number): Promise<number[]> {
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const start = (id: string) =>
    forkLoad(workplace, id, { system: 'quorate-node', id, location: `${workplace.folder}/${id}`, nodes, groups: 1 })
  const members = await Promise.all(memberNames.map(start))
  const client = await openNode({ role: 'client', transport: tcp(), seeds: addresses })
  let isOver = false
  let answeredMs = performance.now()
  let longestMs = 0
  const write = async (key: string) => {
    while (!isOver) {
      await client.kv.put(key, 'value')
      const nowMs = performance.now()
      longestMs = Math.max(longestMs, nowMs - answeredMs)
      answeredMs = nowMs
    }
  }
  const writers = Array.from({ length: callers }, (_, caller) => write(`caller ${caller}`))
  const pausesMs: number[] = []
  // The first one is compiled while it runs.
  for (let transfer = 0; transfer <= transfers; transfer++) {
    await sleep(pauseMs)
    longestMs = 0
    await client.cluster.transfer(group, memberNames[transfer % memberNames.length]!)
    await sleep(pauseMs)
    if (transfer > 0) pausesMs.push(longestMs)
  }
  isOver = true
  await Promise.all(writers)
  await client.close()
  await Promise.all(members.map((member) => member.stop()))
  return pausesMs.sort((one, other) => one - other)
}
