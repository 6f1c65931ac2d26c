/** All queue code of the service. Each tenant is a job group, so its events arrive in order. */
import type { Store } from 'quorate'
import { type Job, type JobScope, Queue, RetryLater, UnrecoverableError } from 'quorate/queue'
import { type Endpoints, post } from './endpoints.js'
import { type Event, openRecords } from './records.js'

/** Starts the workers, and resolves to the function that accepts an event. */
export async function startDeliveries(kv: Store, endpoints: Endpoints) {
  const { storeEvent, recordDelivery, writeReport } = openRecords(kv, [...endpoints.keys()])
  async function deliver({ data: event, attempt }: Job<Event>, { signal, complete }: JobScope) {
    const { ok, status, retryAfterMs } = await post(endpoints, event, signal)
    if (status === 429) throw new RetryLater({ delayMs: retryAfterMs })
    if (status >= 400 && status < 500) throw new UnrecoverableError(`The endpoint refused the event with ${status}`)
    if (!ok) throw new Error(`The endpoint answered with ${status}`)
    await complete((tx) => recordDelivery(tx, event, attempt))
  }
  const deliveries = new Queue<Event>(kv, 'deliveries', { jobTimeoutMs: 30_000, leaseMs: 3000 })
  await deliveries.configure({ perGroup: { concurrency: 1, rate: { max: 10, perMs: 1000 } } })
  deliveries.work(deliver, { concurrency: 64 })

  const reports = new Queue<null>(kv, 'reports')
  await reports.schedule('daily', { cron: '0 6 * * *', timezone: 'Europe/Berlin', data: null })
  reports.work(({ occurrence }, { complete }) => complete((tx) => writeReport(tx, occurrence!.atMs)))

  return (event: Event) =>
    kv.transaction(async (tx) => {
      if (await storeEvent(tx, event)) await deliveries.add(event, { group: event.tenant, transaction: tx })
    })
}
