/** A node of the latency benchmark (latency.ts). Its application makes one call at a time. */

import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { childArgument, serve } from '../scripts/child.js'
import { measureCount, valueBytes } from './load.js'

export interface LatencyArgument {
  readonly id: string
  readonly location: string
  readonly listen: string
  /** The members, at their addresses on the proxy. */
  readonly nodes: readonly { readonly id: string; readonly address: string }[]
}

export type LatencyOperation = keyof typeof operations

const { id, location, listen, nodes } = childArgument<LatencyArgument>()
const advertise = nodes.find((node) => node.id === id)!.address
const node = await openNode({ id, location, transport: tcp({ listen, advertise }), bootstrap: { nodes, groups: 2 } })
const { kv, cluster } = node
const value = crypto.getRandomValues(new Uint8Array(valueBytes))
/** `first` and `second` are in group 1, and `other` is in group 2. */
const keys = { first: '', second: '', other: '' }

const transact = (both: string[]) =>
  kv.transaction(async (tx) => {
    await tx.getMany(both)
    for (const key of both) tx.put(key, value)
  })

const operations = {
  put: () => kv.put(keys.first, value),
  get: () => kv.get(keys.first),
  'lease get': () => kv.get(keys.first, { consistency: 'lease' }),
  'stale get': () => kv.get(keys.first, { consistency: 'stale' }),
  'transaction in one group': () => transact([keys.first, keys.second]),
  'transaction over two groups': () => transact([keys.first, keys.other]),
  'lock and release': async () => (await node.locks.acquire('free')).release(),
}

/** Chooses and writes the keys, and warms up the JIT compiler. */
async function prepare(): Promise<void> {
  for (let number = 0; Object.values(keys).includes(''); number++) {
    const key = `key ${number}`
    await kv.put(key, value)
    const { group } = await cluster.explain(key)
    keys[group === 2 ? 'other' : keys.first === '' ? 'first' : 'second'] = key
  }
  for (const operation of Object.values(operations)) await measureCount(operation, 200, 1)
}

serve(
  {
    prepare,
    lead: () => Promise.all([1, 2].map((group) => cluster.transfer(group, id))),
    groupsLed: () => node.status().groups.filter(({ group, role }) => group > 0 && role === 'leader').length,
    measure: async ({ operation, calls }: { operation: LatencyOperation; calls: number }) => {
      // The first lease read after a pause has no lease yet.
      await operations[operation]()
      return measureCount(operations[operation], calls, 1)
    },
  },
  () => node.close(),
)
