/** Clocks and keys for the tests of downtime. Time passes by opening a store with a later clock. */
import { expect } from 'chai'
import { type Runtime, systemRuntime } from '../../../src/base/runtime.js'
import type { KV } from '../../../src/index.js'

export const minuteMs = 60_000
export const hourMs = 60 * minuteMs
export const dayMs = 24 * hourMs

/** The system's runtime, with a wall clock that is ahead by `aheadMs`, which a test may change. */
export function clock(aheadMs: number): Runtime & { aheadMs: number } {
  const runtime = { ...systemRuntime, aheadMs, wallClockMs: () => Date.now() + runtime.aheadMs }
  return runtime
}

/** Enough keys to have some in every group. */
export const tokens = Array.from({ length: 8 }, (_, at) => `token/${at}`)
export const sessions = Array.from({ length: 8 }, (_, at) => `session/${at}`)

/** Writes tokens for 15 minutes, sessions for 100 days, and one permanent key. */
export async function fill(kv: KV): Promise<void> {
  await Promise.all([
    ...tokens.map((key) => kv.put(key, 'secret', { ttlMs: 15 * minuteMs })),
    ...sessions.map((key) => kv.put(key, 'ada', { ttlMs: 100 * dayMs })),
    kv.put('user', 'ada'),
  ])
}

/** The margin is the time that a test may take on a slow machine. */
export async function expectTtl(kv: KV, key: string, ttlMs: number): Promise<void> {
  expect(await kv.ttlMs(key), `the TTL of ${key}`).to.be.within(ttlMs - minuteMs, ttlMs + minuteMs)
}

/** Checks that exactly `downtimeMs` has been counted against the keys of `fill`. The tokens are read first. */
export async function expectCounted(kv: KV, downtimeMs: number): Promise<void> {
  const found = (await Promise.all(tokens.map((key) => kv.get(key)))).filter((entry) => entry !== undefined)
  expect(found.length, 'the tokens that are valid').to.equal(downtimeMs > 15 * minuteMs ? 0 : tokens.length)
  for (const key of sessions) await expectTtl(kv, key, 100 * dayMs - downtimeMs)
  expect(await kv.ttlMs('user')).to.equal(Number.POSITIVE_INFINITY)
}
