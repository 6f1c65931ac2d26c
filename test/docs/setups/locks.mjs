/** Opens the member that docs/coordination/locks.md uses as `store`, and that `quorate lock` connects to. */
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const transport = tcp({ listen: '127.0.0.1:7001' })
const store = await openNode({ location: './member', transport, bootstrap: true, thread: false })
await store.ready()
globalThis.store = store

export const close = () => store.close()
