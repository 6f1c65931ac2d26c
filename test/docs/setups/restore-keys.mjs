// An archived cluster in which the notes and orders of the tenant acme were spoiled after $BEFORE.
import { writeFileSync } from 'node:fs'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const options = { location: './shop', bootstrap: true, thread: false, archive: { to: './archive' } }
const store = await openNode({ ...options, transport: tcp({ listen: '127.0.0.1:7001' }) })
const notes = store.kv.view('{acme}/notes/')
const orders = store.kv
  .view('orders/')
  .withKeyParts()
  .withIndex('city', (order) => order.city)
const put = (id, city) => Promise.all([notes.put(id, city), orders.put(['acme', id], { city })])
for (const id of ['1', '2']) await put(id, 'Oslo')
const { nextPoint } = await import(`${process.env.TEST_SUPPORT}../backup/archive/support.js`)
process.env.BEFORE = new Date(await nextPoint(store)).toISOString()
writeFileSync('.setup.sh', `BEFORE=${process.env.BEFORE}`)
await Promise.all([notes.delete('1'), orders.delete(['acme', '1'])])
for (const id of ['2', '3']) await put(id, 'Rome')
globalThis.store = store

export const close = () => store.close()
