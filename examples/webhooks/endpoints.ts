/**
 * The tenants' endpoints, and the HTTP request that delivers an event.
 *
 * Invariant: a request goes only to a configured URL. Neither an event nor a redirect can name another.
 */
import type { Event } from './records.js'

/** The URL of each tenant. */
export type Endpoints = ReadonlyMap<string, URL>

/** The form of a tenant's name and of an event's id. Both become parts of keys. */
export const isName = (text: unknown): text is string => typeof text === 'string' && /^[\w.-]{1,100}$/.test(text)

/** Parses a list such as `acme=https://acme.example/hook globex=https://globex.example/in`. */
export function parseEndpoints(list: string): Endpoints {
  const endpoints = new Map<string, URL>()
  for (const entry of list.trim().split(/\s+/)) {
    const [, tenant, text = ''] = /^([^=]+)=(https?:\/\/.+)$/.exec(entry) ?? []
    const url = URL.parse(text)
    if (!isName(tenant) || url === null || endpoints.has(tenant))
      throw new Error(`Expected ENDPOINTS to have one TENANT=URL for each tenant, got ${JSON.stringify(entry)}`)
    endpoints.set(tenant, url)
  }
  return endpoints
}

export async function post(endpoints: Endpoints, { tenant, id, payload }: Event, signal: AbortSignal) {
  const url = endpoints.get(tenant)
  if (url === undefined) throw new Error(`The tenant ${tenant} has no endpoint`)
  const response = await fetch(url, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'webhook-id': id },
    body: JSON.stringify(payload),
    redirect: 'manual',
    signal,
  })
  await response.body?.cancel()
  const { ok, status, headers } = response
  return { ok, status, retryAfterMs: retryAfterMs(headers.get('retry-after'), Date.now()) }
}

const defaultDelayMs = 2000
const maxDelayMs = 86_400_000

/** The header is a number of seconds or a date. Without a valid one, the default delay applies. */
export function retryAfterMs(header: string | null, nowMs: number): number {
  const text = header ?? ''
  // Date.parse would also take a text such as "1.5" for a date.
  const dateMs = text.endsWith(' GMT') ? Date.parse(text) : Number.NaN
  const delayMs = /^\d+$/.test(text) ? Number(text) * 1000 : dateMs - nowMs
  return Number.isNaN(delayMs) ? defaultDelayMs : Math.min(Math.max(delayMs, 0), maxDelayMs)
}
