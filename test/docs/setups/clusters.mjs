// A cluster of two nodes, so that the example that removes its own node on SIGTERM has a node to leave its data to.
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const nodes = [
  { id: 'leaving', address: '127.0.0.1:7008' },
  { id: 'staying', address: '127.0.0.1:7009' },
]
const [leaving, staying] = await Promise.all(
  nodes.map(({ id, address }) =>
    openNode({ id, location: `./${id}`, transport: tcp({ listen: address }), bootstrap: { nodes }, thread: false }),
  ),
)
globalThis.store = leaving

export const close = () => staying.close()
