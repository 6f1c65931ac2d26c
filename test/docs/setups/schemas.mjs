// A cluster with indexes to list and to drop.
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const transport = tcp({ listen: '127.0.0.1:7001' })
const store = await openNode({ id: 'a', location: './a', transport, bootstrap: true, thread: false })
await store.ready()
for (const prefix of ['users/', 'tenants/acme/users/']) {
  const users = store.kv.view(prefix).withUniqueIndex('email', (user) => user.email)
  await users.buildIndexes()
}
globalThis.store = store

export const close = () => store.close()
