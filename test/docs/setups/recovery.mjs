// Two stopped survivors of a cluster of four. Each write has reached at least one of them.
import { openNode } from 'quorate'
import { MemoryNetwork } from 'quorate/transport/memory'

const network = new MemoryNetwork()
const bootstrap = { nodes: ['a', 'b', 'c', 'd'].map((id) => ({ id, address: id })), replicas: 4 }
const nodes = await Promise.all(
  bootstrap.nodes.map(({ id }) =>
    openNode({ id, location: `./data/${id}`, transport: network.transport(id), bootstrap }),
  ),
)
await Promise.all(nodes.map((node) => node.ready()))
await nodes[0].kv.put('greeting', 'hello')
await nodes[0].kv.put('farewell', 'goodbye')
await Promise.all(nodes.map((node) => node.close()))
