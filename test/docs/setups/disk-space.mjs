/** Opens the member whose keys an example of docs/operations/disk-space.md clears. */
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const transport = tcp({ listen: '127.0.0.1:7001' })
const store = await openNode({ location: './member', transport, bootstrap: true, thread: false })
await store.ready()
await store.kv.put('cache/1', 'stale')

export const close = () => store.close()
