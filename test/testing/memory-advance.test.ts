/** Tests that `advance` costs by the events that happen, and that leaving out the heartbeats changes nothing else. */
import { expect } from 'chai'
import { Queue } from '../../src/queue/index.js'
import { type MemoryStore, openMemory } from '../../src/testing/index.js'

const dayMs = 86_400_000
const ignore = () => {}

function collect<Item>(items: AsyncIterable<Item>): Item[] {
  const seen: Item[] = []
  const loop = async () => {
    for await (const item of items) seen.push(item)
  }
  loop().catch(ignore)
  return seen
}

/** Advances the store, and returns the number of timers that were set, which includes two for each request. */
async function timersOf(store: MemoryStore, durationMs: number): Promise<number> {
  const { runtime } = store.kv.context
  const { schedule } = runtime
  let timers = 0
  runtime.schedule = (delayMs, task) => {
    timers++
    return schedule.call(runtime, delayMs, task)
  }
  await store.advance(durationMs)
  runtime.schedule = schedule
  return timers
}

const totalsOf = (store: MemoryStore) =>
  store.totals(store.kv.view<number>('orders/'), 'sum', (cents) => ['all', { cents }])

/** Each case sets something up, and returns a check that it still works. */
const idle: Record<string, (store: MemoryStore) => Promise<() => unknown>> = {
  'a held lock': async (store) => {
    const handle = await store.locks.acquire('{report}')
    return async () => {
      expect(handle.held).to.equal(true)
      await store.kv.put('{report}/state', 'done', { fence: handle.guard() })
    }
  },
  'a waiting lock': async (store) => {
    const handle = await store.locks.acquire('report')
    const waiting = store.connect().locks.acquire('report')
    return async () => {
      await handle.release()
      expect((await waiting).held).to.equal(true)
    }
  },
  'an election': async (store) => {
    const election = store.locks.election('scheduler')
    await election.campaign({ label: 'first' })
    const next = store.connect().locks.election('scheduler').campaign({ label: 'second' })
    const leaders = collect(store.connect().locks.election('scheduler').observe())
    return async () => {
      await Promise.all([election.resign(), next])
      await store.advance(0)
      expect(leaders.map((current) => current?.leader)).to.deep.equal(['first', 'second'])
    }
  },
  'leases of a second and of a day': async ({ kv }) => {
    const ttlsMs = [1000, dayMs]
    for (const ttlMs of ttlsMs) await kv.put(`${ttlMs}`, '', { lease: kv.lease({ ttlMs }) })
    return async () => {
      for (const ttlMs of ttlsMs) expect(await kv.ttlMs(`${ttlMs}`)).to.be.within(0.66 * ttlMs, ttlMs + 1)
    }
  },
  'totals in two connections': async (store) => {
    const all = [await totalsOf(store), await totalsOf(store.connect())]
    return async () => {
      await store.kv.view('orders/').put('1', 250)
      for (const totals of all) expect(await totals.get('all')).to.deep.equal({ cents: 250 })
    }
  },
  'mirrors of different ages': async ({ kv }) => {
    const flags = kv.view<boolean>('flags/')
    await flags.put('beta', true)
    const mirrors = [await flags.mirror({ maxStaleMs: 1000 }), await flags.mirror()]
    return () => {
      for (const mirror of mirrors) {
        expect(mirror.get('beta')).to.equal(true)
        expect(mirror.ageMs).to.be.within(-0.01, 334)
      }
    }
  },
  'a watch with bookmarks': async (store) => {
    const events = collect(store.kv.watch({ prefix: 'watched/', bookmarks: true }))
    return async () => {
      events.length = 0
      await store.kv.put('other', '')
      await store.advance(1000)
      await store.kv.put('watched/key', '')
      await store.advance(0)
      expect(events.map(({ type }) => type).slice(0, 2)).to.deep.equal(['bookmark', 'put'])
    }
  },
  'a worker, a delayed job and a key with a TTL': async (store) => {
    const queue = new Queue(store.kv, 'mails')
    const dueMs = store.now() + 2 * dayMs
    const starts: number[] = []
    queue.work(() => void starts.push(store.now()))
    await queue.add('reminder', { delayMs: 2 * dayMs })
    await store.kv.put('session', '', { ttlMs: 3 * dayMs + 5 })
    return async () => {
      expect(starts).to.deep.equal([dueMs])
      expect(await store.kv.ttlMs('session')).to.equal(5)
    }
  },
  'a daily schedule': async (store) => {
    const queue = new Queue(store.kv, 'reports')
    let runs = 0
    queue.work(() => void runs++)
    await queue.schedule('daily', { cron: '0 6 * * *', timezone: 'UTC', data: null })
    return () => expect(runs).to.equal(3)
  },
  'a holder that is cut off': async (store) => {
    const other = store.connect()
    const handle = await other.locks.acquire('crashed')
    other.disconnect()
    const reading = other.kv.get('key', { timeoutMs: Number.POSITIVE_INFINITY })
    return async () => {
      expect(handle.held).to.equal(false)
      expect((await store.locks.inspect('crashed')).holder).to.equal(null)
      other.reconnect()
      await Promise.all([reading, store.advance(100)])
    }
  },
}

describe('advancing a store in memory by three days', () => {
  for (const [what, prepare] of Object.entries(idle))
    it(`sets few timers beside ${what}`, async () => {
      await using store = await openMemory()
      const check = await prepare(store)
      // The shortest of these heartbeats alone would set 777,600.
      expect(await timersOf(store, 3 * dayMs)).to.be.below(1000)
      await check()
    })

  it('sets a few timers for each event, beside totals and a held lock', async () => {
    await using store = await openMemory()
    const totals = await totalsOf(store)
    const handle = await store.locks.acquire('report')
    const queue = new Queue(store.kv, 'orders')
    queue.work(({ id }) => store.kv.view('orders/').put(id, 1).then(ignore))
    await queue.schedule('hourly', { cron: '0 * * * *', timezone: 'UTC', data: null })
    expect(await timersOf(store, 3 * dayMs)).to.be.below(72 * 300)
    expect(await totals.get('all')).to.deep.equal({ cents: 72 })
    expect(handle.held).to.equal(true)
  })
})

describe('heartbeats that have slept', () => {
  type Incident = (holder: MemoryStore, other: MemoryStore) => Promise<unknown> | undefined
  const incidents: Record<string, Incident> = {
    'a disconnect': (holder) => void holder.disconnect(),
    'a short outage': async (holder) => {
      holder.disconnect()
      await holder.advance(3000)
      holder.reconnect()
    },
    'a closed connection': (holder) => holder.close(),
    'a lock that another process deletes': (_holder, other) => other.kv.clear({ prefix: '' }),
    'a disconnect in a delayed job': (holder, other) => {
      const queue = new Queue(other.kv, 'crashes')
      queue.work(() => holder.disconnect())
      return queue.add(null, { delayMs: 31_234 })
    },
  }

  /** Returns what the application sees, with the times. A write in each second keeps every heartbeat awake. */
  async function historyOf(incident: Incident, idleMs: number, isAwake: boolean): Promise<string[]> {
    await using other = await openMemory()
    const holder = other.connect()
    const startMs = other.now()
    const history: string[] = []
    const note = (what: string) => history.push(`${Math.round(other.now() - startMs)}: ${what}`)
    const handle = await holder.locks.acquire('report')
    handle.signal.addEventListener('abort', () => note(`the lock is lost: ${handle.signal.reason.why}`))
    holder.locks.on('suspended', () => note('suspended'))
    other.locks.acquire('report').then(() => note('the lock has passed on'), ignore)
    const lease = holder.kv.lease({ ttlMs: 9000 })
    lease.signal.addEventListener('abort', () => note('the lease is lost'))
    await holder.kv.put('presence', '', { lease })
    const watch = other.kv.watch({ key: 'presence' })
    await watch.ready
    watch[Symbol.asyncIterator]()
      .next()
      .then(() => note('the key is gone'), ignore)
    const mirror = await holder.kv.view('flags/').mirror({ maxStaleMs: 6000 })
    const advance = async (durationMs: number) => {
      for (let leftMs = durationMs; leftMs > 0; leftMs -= 1000) {
        if (isAwake) await other.kv.increment('noise')
        await other.advance(Math.min(leftMs, 1000))
      }
      note(`the TTL is ${await other.kv.ttlMs('presence')}, and the mirror's age ${Math.round(mirror.ageMs)}`)
    }
    await advance(idleMs)
    await incident(holder, other)
    await advance(60_000)
    return [...history]
  }

  for (const [what, incident] of Object.entries(incidents))
    it(`notice ${what} at the same time as those that never sleep`, async () => {
      // All periods divide the first duration.
      for (const idleMs of [60_000, 64_321]) {
        const expected = await historyOf(incident, idleMs, true)
        expect(expected.join().includes('the lock is lost')).to.equal(what !== 'a short outage')
        expect(await historyOf(incident, idleMs, false)).to.deep.equal(expected)
      }
    })
})
