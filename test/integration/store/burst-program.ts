/** Starts more calls of one kind than a store admits, and prints whether any was refused and what the heap holds. */
import { maxCalls } from '../../../src/base/store-work.js'
import { OverloadedError, openLocal } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'

const [location, kind] = process.argv.slice(2) as [string, string]
const store = await openLocal({ location })
const { kv } = store
const view = kv.view<number>('indexed/').withIndex('value', (value) => value)
const queue = new Queue<number>(kv, 'burst')
const jobId = await queue.add(0, { keepResultMs: 60_000 })
const calls: Record<string, (at: number) => Promise<unknown>> = {
  locks: (at) => store.lock(`${at}`).run(() => {}),
  transactions: (at) => kv.transaction(async (tx) => tx.put(`${at}`, `${await tx.get(`${at}`)}`)),
  'indexed puts': (at) => view.put(`${at}`, at),
  'new jobs': (at) => queue.add(at, { id: `${at}` }),
  results: () => queue.result(jobId),
  updates: (at) => kv.update(`${at}`, () => ''),
}

let isRefused = false
for (let at = 0; at <= maxCalls; at++) {
  calls[kind]!(at).catch((error) => {
    if (!(error instanceof OverloadedError)) throw error
    isRefused = true
  })
}
// The refusals have arrived by then, and no call has ended.
await new Promise(setImmediate)
globalThis.gc!()
process.stdout.write(JSON.stringify({ isRefused, heapBytes: process.memoryUsage().heapUsed }), () => process.exit(0))
