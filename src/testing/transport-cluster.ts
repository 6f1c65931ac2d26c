/** The last test of the transport suite: real nodes, with their data in a temporary directory, run over the adapter. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Node } from '../node/node.js'
import type { NodeOptions } from '../node/options.js'
import type { Address, Transport } from '../transport/transport.js'

interface Endpoints {
  listener(address?: Address): Transport
  dialOnly?(): Transport
}

const maxValueBytes = 300_000

export async function runCluster(endpoints: Endpoints, timeoutMs: number): Promise<void> {
  const { openNode } = await import('../node/open-node.js')
  const seeds = await freeAddresses(endpoints)
  const bootstrap = { nodes: seeds.map((address, at) => ({ id: `n${at}`, address })), groups: 1, shards: 1 }
  const directory = await mkdtemp(join(tmpdir(), 'quorate-suite-'))
  const nodes: Node[] = []
  const open = async (options: NodeOptions) => {
    nodes.push(await openNode({ ...options, requestTimeoutMs: timeoutMs, attemptTimeoutMs: 250 }))
    return nodes.at(-1)!
  }
  const openMember = ({ id, address }: { id: string; address: Address }) => {
    const transport = endpoints.listener(address)
    return open({ id, location: join(directory, id), transport, bootstrap, thread: false, diskReserve: false })
  }
  try {
    for (const member of bootstrap.nodes) await openMember(member)
    await Promise.all(nodes.map((node) => node.ready({ timeoutMs })))
    const transport = endpoints.dialOnly?.() ?? endpoints.listener()
    const { kv } = await open({ role: 'client', seeds, transport })
    await Promise.all(Array.from({ length: 100 }, () => kv.increment('count', 1)))
    await nodes[0]!.close()
    const value = randomBytes(Math.min(2 * transport.maxFrameBytes, maxValueBytes))
    await kv.put('large', value)
    const restarted = await openMember(bootstrap.nodes[0]!)
    await restarted.ready({ timeoutMs })
    assert.ok(value.equals((await restarted.kv.get('large'))!.value), 'A value was modified in transit')
    assert.equal((await restarted.kv.increment('count', 1)).value, 101n)
  } finally {
    await Promise.allSettled(nodes.map((node) => node.close()))
    await rm(directory, { recursive: true, force: true })
  }
}

/** An endpoint knows its address only once it is open, but the initial members are listed before that. */
async function freeAddresses(endpoints: Endpoints): Promise<Address[]> {
  const transports = Array.from({ length: 3 }, () => endpoints.listener())
  try {
    for (const transport of transports) await transport.open(() => {})
    return transports.map(({ address }) => address)
  } finally {
    await Promise.all(transports.map((transport) => transport.close()))
  }
}
