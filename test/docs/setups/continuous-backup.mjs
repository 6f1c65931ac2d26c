// An archived cluster in which the orders of the tenant acme were spoiled after $BEFORE, while globex got a third one.
import { writeFileSync } from 'node:fs'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const options = { location: './shop', bootstrap: true, thread: false, archive: { to: './shop-archive' } }
const node = await openNode({ ...options, transport: tcp({ listen: '127.0.0.1:7001' }) })
const [acme, globex] = ['acme', 'globex'].map((tenant) =>
  node.kv.view(`{${tenant}}/orders/`).withIndex('city', (order) => order.city),
)
for (const orders of [acme, globex]) for (const id of ['1', '2']) await orders.put(id, { city: 'Oslo' })
const { nextPoint } = await import(`${process.env.TEST_SUPPORT}../backup/archive/support.js`)
writeFileSync('.setup.sh', `BEFORE=${new Date(await nextPoint(node)).toISOString()}`)
await acme.delete('1')
await acme.put('2', { city: 'Rome' })
for (const orders of [acme, globex]) await orders.put('3', { city: 'Oslo' })
globalThis.node = node

export const close = () => node.close()
