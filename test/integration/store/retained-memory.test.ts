/**
 * Tests that long-lived objects keep no block of the Buffer pool alive. A busy process uses up a block between any two of
 * its requests, so each object that holds a slice would keep 64 KiB of its own.
 */
import { setImmediate as nextTick } from 'node:timers/promises'
import { expect } from 'chai'
import { type LocalStore, openLocal } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { withTempDirectory } from '../../support/directories.js'
import { usedBytes } from '../../support/garbage.js'

const count = 16
const small = 'x'.repeat(100)
const medium = 'x'.repeat(3000)

function useUpBlock(): void {
  for (let times = 0; times < 4; times++) Buffer.allocUnsafe(Buffer.poolSize / 4)
}

/** Resolves when a loop has taken its first event, and leaves the loop waiting for the next. */
function firstOf(events: AsyncIterable<unknown>, type = 'put'): Promise<void> {
  const seen = Promise.withResolvers<void>()
  const loop = async () => {
    for await (const event of events) if ((event as { type: string }).type === type) seen.resolve()
  }
  loop().catch(seen.reject)
  return seen.promise
}

/** Each case returns a function that creates one holder. */
type Holder = (store: LocalStore) => Promise<(name: string) => Promise<unknown>>

const backlog =
  (value: string): Holder =>
  async ({ kv }) => {
    const [unread, read] = [kv.watch(), kv.watch()]
    await Promise.all([unread.ready, read.ready])
    const events = read[Symbol.asyncIterator]()
    return async (name) => {
      await kv.put(name, value)
      await events.next()
    }
  }

const holders: Record<string, Holder> = {
  'an idle watch':
    async ({ kv }) =>
    (name) =>
      kv.watch({ gte: name, lte: `${name}z` }).ready,
  'a loop over a watch that waits for its second event':
    async ({ kv }) =>
    async (key) => {
      const watch = kv.watch({ key })
      await watch.ready
      await Promise.all([firstOf(watch), kv.put(key, small)])
    },
  'a small event in the backlog of a watch and in the history': backlog(small),
  'a larger event in the backlog of a watch, in the history and in the record cache': backlog(medium),
  'a held lock': async (store) => (name) => store.locks.acquire(name),
  'a waiter for a lock': async (store) => async (name) => {
    await store.locks.acquire(name)
    store.locks.acquire(name).catch(() => {})
    while ((await store.locks.inspect(name)).waiters.length === 0) await nextTick()
  },
  'a lease':
    async ({ kv }) =>
    (name) =>
      kv.put(name, small, { lease: kv.lease({ ttlMs: 60_000 }) }),
  'a view with an index':
    async ({ kv }) =>
    async (name) => {
      const view = kv.view<string>(name).withIndex('length', ({ length }) => length)
      await view.put('key', small)
      return view
    },
  'a mirror':
    async ({ kv }) =>
    async (name) => {
      await kv.view(name).put('key', small)
      return kv.view(name).mirror()
    },
  'open totals': async (store) => async (name) => {
    await store.kv.view(name).put('key', 1)
    return store.totals(store.kv.view<number>(name), 'sum', (amount) => ['all', { amount }])
  },
  'a running queue job': async ({ kv }) => {
    const queue = new Queue<string>(kv, 'jobs')
    let started = Promise.withResolvers<void>()
    queue.work(
      (_job, { signal }) => {
        started.resolve()
        return new Promise((resolve) => signal.addEventListener('abort', resolve))
      },
      { concurrency: count + 1 },
    )
    return async () => {
      started = Promise.withResolvers()
      await queue.add(small)
      await started.promise
    }
  },
}

describe('the buffers that stay in memory amid other traffic', () => {
  for (const [what, prepare] of Object.entries(holders))
    it(`are less than a quarter of a pool block for ${what}`, () =>
      withTempDirectory(async (location) => {
        await using store = await openLocal({ location })
        const create = await prepare(store)
        const kept = [await create('first/')]
        const before = await usedBytes({ withHeap: false })
        for (let index = 0; index < count; index++) {
          kept.push(await create(`holder-${index}/`))
          useUpBlock()
        }
        const added = (await usedBytes({ withHeap: false })) - before
        expect(added / (kept.length - 1)).to.be.below(16 * 1024)
      }))
})
