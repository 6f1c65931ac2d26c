/** Opens the member whose keys an example of docs/operations/disk-space.md clears. */
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const transport = tcp({ listen: '127.0.0.1:7001' })
const node = await openNode({ location: './member', transport, bootstrap: true, thread: false })
await node.ready()
await node.kv.put('cache/1', 'stale')

export const close = () => node.close()
