/** Tests `openMemory` as an application's tests use it: with plain awaits, and with time that only `advance` moves. */
import { execFileSync } from 'node:child_process'
import { expect } from 'chai'
import { createLocks } from '../../src/lock/index.js'
import { defaultLimits } from '../../src/protocol/limits.js'
import { Queue } from '../../src/queue/index.js'
import { type MemoryOptions, type ModelKV, openMemory } from '../../src/testing/index.js'
import { kvSuite } from '../support/kv-suite/kv-suite.js'

const codeOf = (promise: Promise<unknown>) =>
  promise.then(
    () => 'resolved',
    (error) => error.code,
  )

kvSuite({
  describe,
  it,
  name: 'openMemory',
  manifest: { manyClients: true, cut: true, store: true },
  create: async () => {
    const store = await openMemory()
    return {
      kv: store.kv,
      another: async () => store.connect().kv,
      ...defaultLimits,
      cutOff: () => store.disconnect(),
      reconnect: () => store.reconnect(),
      run: async (test) => {
        let isDone = false
        const done = test().finally(() => {
          isDone = true
        })
        done.catch(() => {})
        while (!isDone) await store.advance(5)
        await done
      },
    }
  },
})

describe('openMemory', () => {
  it('expires a key exactly when its clock is advanced to the deadline', async () => {
    const store = await openMemory()
    const startMs = store.now()
    await store.kv.put('session', 'ada', { ttlMs: 2 })
    for (let count = 0; count < 1000; count++) expect(await store.kv.ttlMs('session')).to.equal(2)
    await store.advance(1)
    expect(await store.kv.ttlMs('session')).to.equal(1)
    await store.advance(1)
    expect(await store.kv.get('session')).to.equal(undefined)
    expect(store.now() - startMs).to.equal(2)
  })

  it('finishes contending transactions, updates and locks without advancing the clock', async () => {
    const store = await openMemory()
    const connections = Array.from({ length: 10 }, () => store.connect())
    await Promise.all(
      connections.flatMap((connection) => {
        const counts = connection.kv.view<number>('counts/')
        return [
          counts.transaction(async (view) => view.put('a', ((await view.get('a'))?.value ?? 0) + 1)),
          counts.update('b', (entry) => (entry?.value ?? 0) + 1),
          connection.lock('c').run(async () => counts.put('c', ((await counts.get('c'))?.value ?? 0) + 1)),
        ]
      }),
    )
    const counts = await store.kv.view('counts/').getMany(['a', 'b', 'c'])
    expect(counts.map((entry) => entry?.value)).to.deep.equal([10, 10, 10])
  })

  it('keeps a lock through a long step, and passes it on when its holder is partitioned', async () => {
    const store = await openMemory({ locks: { session: { ttlMs: 3000 } } })
    const handle = await store.locks.acquire('{report}')
    let next: bigint | undefined
    const waiting = createLocks(store.connect().kv).acquire('{report}')
    void waiting.then(({ token }) => {
      next = token
    })
    await store.advance(600_000)
    expect([handle.held, next]).to.deep.equal([true, undefined])
    store.disconnect()
    await store.advance(3000)
    expect(handle.signal.reason.code).to.equal('LOCK_LOST')
    expect(next! > handle.token).to.equal(true)
    store.reconnect()
    expect(await codeOf(store.kv.put('{report}/state', 'late', { fence: handle.guard() }))).to.equal('FENCED')
    await store.close()
  })

  it('runs a backlog of queue jobs without advancing the clock, and uses the clock for delays and retries', async () => {
    const store = await openMemory()
    const queue = new Queue<number>(store.kv, 'jobs', { keepResultMs: 60_000 })
    const ids = await Promise.all(Array.from({ length: 300 }, (_, number) => queue.add(number)))
    const failuresAtMs: number[] = []
    const startMs = store.now()
    const worker = queue.work(({ data }) => {
      if (data >= 0) return data
      failuresAtMs.push(store.now() - startMs)
      throw new Error('The server is down')
    })
    expect(await Promise.all(ids.map((id) => queue.result(id)))).to.deep.equal(ids.map((_, number) => number))
    expect(await queue.result(await queue.add(7))).to.equal(7)

    await queue.add(-1, { delayMs: 60_000 })
    await store.advance(59_999)
    expect(failuresAtMs).to.deep.equal([])
    await store.advance(5001)
    expect(failuresAtMs).to.deep.equal([60_000, 61_000, 63_000])
    await worker.close()
  })

  it('sends no requests while a worker idles for a week, and starts its job on time', async () => {
    const weekMs = 7 * 86_400_000
    const store = await openMemory()
    const queue = new Queue(store.kv, 'reminders')
    const dueMs = store.now() + weekMs
    await using _worker = queue.work(() => store.now())
    const result = queue.result(await queue.add('meeting', { delayMs: weekMs, id: 'meeting' }))
    await store.advance(60_000)
    const { requestsSent } = store.kv as ModelKV
    await store.advance(3_600_000)
    expect(store.kv).to.include({ requestsSent })
    await store.advance(weekMs)
    expect(await result).to.equal(dueMs)
  })

  it('lets an idle worker find a job that was added while it was partitioned', async () => {
    const store = await openMemory()
    let runs = 0
    await using _worker = new Queue(store.kv, 'jobs').work(() => runs++)
    await store.advance(3_600_000)
    store.disconnect()
    await new Queue(store.connect().kv, 'jobs').add('job')
    await store.advance(60_000)
    store.reconnect()
    await store.advance(5000)
    expect(runs).to.equal(1)
  })

  it('lets an idle worker take over a retry whose worker was partitioned', async () => {
    const store = await openMemory()
    const attempts: number[] = []
    for (const connection of [store.connect(), store.connect()])
      new Queue(connection.kv, 'jobs').work(
        ({ attempt }) => {
          attempts.push(attempt)
          if (attempt === 1) throw new Error('The server is down')
          if (attempt === 2) connection.disconnect()
        },
        { onError: () => {} },
      )
    await new Queue(store.kv, 'jobs').add('job')
    await store.advance(30_000)
    expect(attempts).to.deep.equal([1, 2, 3])
  })

  it('lets no time pass while a long loop of calls yields', async () => {
    const store = await openMemory()
    const startMs = store.now()
    const ended = store.kv.transaction(async (tx) => {
      for (let count = 0; count < 5000; count++) await tx.get('key')
      return store.now()
    })
    await store.advance(60_000)
    expect(await ended).to.equal(startMs)
  })

  for (const when of ['before', 'after'])
    it(`works with fake timers that are installed ${when} the import`, () => {
      const urlOf = (name: string) => JSON.stringify(new URL(`../../src/${name}/index.js`, import.meta.url))
      const program = `
        import { writeSync } from 'node:fs'
        import { mock } from 'node:test'
        const fake = () => {
          mock.timers.enable()
          globalThis.queueMicrotask = process.nextTick = () => {}
        }
        ${when === 'before' ? 'fake()' : ''}
        const [{ openMemory }, { Queue }] = await Promise.all([import(${urlOf('testing')}), import(${urlOf('queue')})])
        ${when === 'after' ? 'fake()' : ''}
        const store = await openMemory()
        store.locks.on('acquired', () => writeSync(1, 'acquired, '))
        const queue = new Queue(store.kv, 'jobs')
        const worker = queue.work(({ data }) => store.lock('lock').run(() => writeSync(1, data)))
        await store.kv.transaction((transaction) => queue.add('ran', { transaction, delayMs: 60_000 }))
        for (let count = 0; count < 3000; count++) await store.kv.batch([])
        await store.advance(60_000)
        await worker.close()
        await store.close()`
      const flags = ['--no-warnings', '--input-type=module', '--eval', program]
      expect(execFileSync(process.execPath, flags, { encoding: 'utf8' })).to.equal('acquired, ran')
    })

  it('advances past an endless loop of calls, and from within a timer', async () => {
    const store = await openMemory()
    let isRunning = true
    const loop = (async () => {
      while (isRunning) await store.kv.get('key')
    })()
    const startMs = store.now()
    await Promise.all([store.advance(1), store.advance(2)])
    expect(store.now() - startMs).to.equal(3)
    isRunning = false
    await loop
  })

  it('ends calls and watches when it closes, even during a partition', async () => {
    const store = await openMemory()
    const other = store.connect()
    await other.locks.acquire('released')
    await other.close()
    expect(await store.locks.tryAcquire('released')).to.not.equal(null)

    const watch = store.kv.watch({ prefix: 'a' })
    await watch.ready
    await store.advance(0)
    store.disconnect()
    const pending = [store.kv.get('a'), store.kv.put('a', 'b'), watch[Symbol.asyncIterator]().next()].map(codeOf)
    await store.close()
    expect(await Promise.all(pending)).to.deep.equal(['CLOSED', 'OUTCOME_UNKNOWN', 'CLOSED'])
    expect(await codeOf(store.kv.put('a', 'b'))).to.equal('CLOSED')
    expect(await store.connect().kv.get('a')).to.equal(undefined)
  })

  it('ends each of two concurrent revocations of a lease at its own timeout', async () => {
    const store = await openMemory()
    const lease = store.kv.lease({ ttlMs: 60_000 })
    await store.kv.put('key', 'value', { lease })
    store.disconnect()
    const ended: number[] = []
    for (const timeoutMs of [5000, 500]) void lease.revoke({ timeoutMs }).catch(() => ended.push(timeoutMs))
    await store.advance(500)
    expect(ended).to.deep.equal([500])
  })

  it('applies its options, and refuses invalid ones', async () => {
    const store = await openMemory({ shards: 1, limits: { maxValueBytes: 3 }, requestTimeoutMs: 50 })
    await store.kv.batch(['a', 'b', 'c'].map((key) => ({ put: key, value: '' })))
    expect(await codeOf(store.kv.put('a', 'four'))).to.equal('VALUE_TOO_LARGE')
    store.disconnect()
    const read = codeOf(store.kv.get('a'))
    await store.advance(50)
    expect(await read).to.equal('TIMEOUT')

    const invalid = [
      { shards: 0 },
      { requestTimeoutMs: -1 },
      { locks: { session: { ttlMs: -1 } } },
      { location: './data' },
    ]
    for (const options of invalid)
      expect(await codeOf(openMemory(options as MemoryOptions))).to.equal('INVALID_ARGUMENT')
    for (const durationMs of [-1, Number.NaN, Number.POSITIVE_INFINITY, '5' as never])
      expect(await codeOf(store.advance(durationMs))).to.equal('INVALID_ARGUMENT')
  })
})
