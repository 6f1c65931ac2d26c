/** The data of the service: events, the records of their deliveries, and daily reports. */
import { isDeepStrictEqual } from 'node:util'
import type { Store, Transaction } from 'quorate'

export interface Event {
  readonly tenant: string
  /** The sender chooses it, so it can repeat a request whose response was lost. */
  readonly id: string
  readonly payload: unknown
}

export interface Delivery {
  readonly id: string
  readonly attempts: number
}

/** The id belongs to an event with another payload, and nothing was changed. */
export class ConflictError extends Error {}

export function viewsOf(kv: Store, tenant: string) {
  // The tag keeps these keys in the shard of the tenant's job group.
  const prefix = `webhooks/{${tenant}}/`
  return {
    events: kv.view<unknown>(`${prefix}events/`),
    deliveries: kv.view<Delivery>(`${prefix}deliveries/`),
    totals: kv.view<number>(`${prefix}totals/`),
    reports: kv.view<{ date: string; delivered: number }>(`${prefix}reports/`),
  }
}

export function openRecords(kv: Store, tenants: readonly string[]) {
  /** Resolves to whether the event is new. */
  async function storeEvent(tx: Transaction, { tenant, id, payload }: Event): Promise<boolean> {
    const events = tx.view(viewsOf(kv, tenant).events)
    const existing = await events.get(id)
    if (existing === undefined) events.put(id, payload)
    else if (!isDeepStrictEqual(existing.value, payload)) throw new ConflictError(`The id ${id} is taken`)
    return existing === undefined
  }

  /** Appends to the tenant's deliveries. A second run would append again, so this must take effect exactly once. */
  async function recordDelivery(tx: Transaction, { tenant, id }: Event, attempts: number): Promise<void> {
    const { totals, deliveries } = viewsOf(kv, tenant)
    const { value } = await tx.view(totals).increment('delivered', 1)
    tx.view(deliveries).put(`${value}`.padStart(12, '0'), { id, attempts })
  }

  /** Stores each tenant's total of deliveries under the date. */
  async function writeReport(tx: Transaction, atMs: number): Promise<void> {
    const date = new Date(atMs).toISOString().slice(0, 10)
    for (const tenant of tenants) {
      const { totals, reports } = viewsOf(kv, tenant)
      const total = await tx.view(totals).get('delivered')
      tx.view(reports).put(date, { date, delivered: total?.value ?? 0 })
    }
  }

  return { storeEvent, recordDelivery, writeReport }
}
