/**
 * An application with totals, which processes.test.ts runs with the built package. Its arguments are a kind of store,
 * that store's directory or seed, and optionally the call with which it ends after one write.
 */
import { openLocal, openNode } from 'quorate'
import { openMemory } from 'quorate/testing'
import { tcp } from 'quorate/transport/tcp'

const [kind, place, ending] = process.argv.slice(2) as [keyof typeof open, string, ('close' | 'shutdown')?]
const open = {
  memory: () => openMemory(),
  local: () => openLocal({ location: place }),
  member: () => openNode({ location: place, bootstrap: true, transport: tcp({ listen: '127.0.0.1:0' }) }),
  client: () => openNode({ role: 'client', seeds: [place], transport: tcp() }),
}

const store = await open[kind]()
const orders = store.kv.view<{ customer: string; cents: number }>('orders/')
const spending = await store.totals(
  orders,
  'spending',
  (order) => [order.customer, { orders: 1, cents: order.cents }],
  { timeoutMs: 60_000 },
)
if (ending === undefined) process.send!('declared')
else {
  await orders.put('1', { customer: 'ada', cents: 1 })
  console.log(JSON.stringify(await spending.get('ada')))
  if (ending === 'shutdown' && 'shutdown' in store) console.log((await store.shutdown()).finished)
  else await store.close()
}
