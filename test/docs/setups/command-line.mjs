/** Starts the one-node cluster of the page, with a contended lock and a queue for the commands to list. */
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode } from 'quorate'
import { Queue, UnrecoverableError } from 'quorate/queue'
import { tcp } from 'quorate/transport/tcp'

const transport = tcp({ listen: '127.0.0.1:7001' })
const locks = { session: { ttlMs: 600_000 } }
const store = await openNode({ id: 'a', location: './a', transport, bootstrap: true, thread: false, workers: 1, locks })
await store.ready()

async function until(condition) {
  while (!(await condition())) await sleep(10)
}

await store.locks.acquire('report', { label: 'daily' })
// Closing the node ends the wait.
store.locks.acquire('report', { label: 'weekly' }).catch(() => {})
await until(async () => (await store.locks.list())[0].waiters.length === 1)

const mails = new Queue(store.kv, 'mails')
await mails.add('ada', { id: 'welcome-ada' })
await mails.add('grace', { delayMs: 3_600_000 })
const worker = mails.work(() => {
  throw new UnrecoverableError('There is no such mailbox')
})
await until(async () => (await mails.counts()).failed === 1)
await worker.close()

export const close = () => store.close()
