/**
 * A worker process for groups-cluster.test.ts. A job's data is its number in its group, and completing it appends that
 * number to the group's log, which is usually in another shard. The parent can make the next attempt hang.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode } from '../../../src/index.js'
import { Queue, RetryLater } from '../../../src/queue/index.js'
import { tcp } from '../../../src/transport/tcp.js'

export type HangPoint = 'before completing' | 'while completing' | 'after completing'
export type WorkerMessage = { readonly hangs: string } | { readonly violation: string }

const send = (message: WorkerMessage) => process.send!(message)
let hangPoint: HangPoint | undefined
process.on('message', (point: HangPoint) => (hangPoint = point))
process.on('disconnect', () => process.exit())

const { kv } = await openNode({ role: 'client', transport: tcp(), seeds: process.argv.slice(2) })
const logs = kv.view<number[]>('logs/')
// A slow host may cost a job any number of attempts, and must not dead-letter it.
const patience = { maxAttempts: 1000, maxCrashes: 1000, retryAfterMs: 20, maxRetryAfterMs: 200 }

new Queue<number>(kv, 'work', { ...patience, leaseMs: 3000 }).work(
  async ({ id, group, data, attempt }, { complete }) => {
    const pass = async (point: HangPoint) => {
      if (hangPoint !== point) return
      hangPoint = undefined
      send({ hangs: id })
      await Promise.withResolvers().promise
    }
    const done = (await logs.get(group!))?.value.length ?? 0
    if (done < data) send({ violation: `Job ${data} of ${group} started when only ${done} had completed` })
    // A worker that ignored the order would start the next job meanwhile.
    await sleep(5)
    if (attempt === 1 && data % 5 === 1) throw new Error('A planned failure')
    if (attempt === 1 && data % 5 === 2) throw new RetryLater({ delayMs: 20 })
    await pass('before completing')
    await complete(async (tx) => {
      const log = tx.view(logs)
      log.put(group!, [...((await log.get(group!))?.value ?? []), data])
      if (attempt === 1 && data % 5 === 3) throw new Error('A planned failure after a write')
      await pass('while completing')
    })
    await pass('after completing')
  },
  { concurrency: 6, onError: () => {} },
)
