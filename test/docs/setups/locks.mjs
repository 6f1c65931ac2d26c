/** Opens the member that the examples of docs/coordination/locks.md use as `node`, and that `quorate lock` connects to. */
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const transport = tcp({ listen: '127.0.0.1:7001' })
const node = await openNode({ location: './member', transport, bootstrap: true, thread: false })
await node.ready()
globalThis.node = node

export const close = () => node.close()
