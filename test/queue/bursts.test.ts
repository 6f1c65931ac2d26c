/** Tests many concurrent calls for one job: their cost in store operations, their order, and their deadlines. */
import { expect } from 'chai'
import { Queue, UnrecoverableError } from '../../src/queue/index.js'
import { type MemoryStore, openMemory } from '../../src/testing/index.js'
import { burst, countOperations } from '../support/store-operations.js'

const calls = 300

describe('a burst on one job', () => {
  let store: MemoryStore
  const queue = () => new Queue<number>(store.kv, 'queue')
  const replace = (data: number, options = {}) => queue().add(data, { ...options, id: 'job', replace: true })
  beforeEach(async () => {
    store = await openMemory({ requestTimeoutMs: 30_000 })
    await queue().add(0, { id: 'dead' })
    const worker = queue().work(() => Promise.reject(new UnrecoverableError('dead')))
    await store.advance(100)
    await worker.close()
    await replace(0)
  })
  afterEach(() => store.close())

  const kinds: Record<string, (jobs: Queue<number>, index: number) => Promise<unknown>> = {
    tryAdd: (jobs, index) => jobs.tryAdd(index, { id: 'new' }),
    replace: (_, index) => replace(index),
    reschedule: (jobs, index) => jobs.reschedule('job', { delayMs: 1000 * index }),
    cancel: (jobs) => jobs.cancel('job'),
    retry: (jobs) => jobs.retry('dead'),
    'cancel and add': (jobs, index) => (index % 2 ? jobs.add(index, { id: 'job' }) : jobs.cancel('job')),
    'cancel and reschedule': (jobs, index) =>
      index < calls / 2 ? jobs.reschedule('job', { delayMs: index }) : jobs.cancel('job'),
  }
  for (const [kind, call] of Object.entries(kinds))
    it(`takes few operations per call for ${kind}`, async () => {
      const [jobs, operations] = [queue(), countOperations(store.kv)]
      await burst(calls, (index) => call(jobs, index))
      expect(operations() / calls).to.be.below(12)
    })

  it('applies replacements and a cancellation in the order of their calls', async () => {
    await burst(calls, replace)
    expect(await queue().get('job')).to.include({ data: calls - 1 })
    await Promise.all([burst(10, replace), queue().cancel('job')])
    expect(await queue().get('job')).to.equal(undefined)
    await replace(1)
    await Promise.all([queue().cancel('job'), replace(2)])
    expect(await queue().get('job')).to.include({ data: 2 })
    await Promise.all([burst(2, replace), queue().cancel('job'), queue().add(3, { id: 'job' })])
    expect(await queue().get('job')).to.include({ data: 3 })
  })

  it("ends waiting calls by their signal, their timeout or the store's, and serves later ones", async () => {
    store.disconnect()
    const first = replace(1, { timeoutMs: 100_000 })
    const [startMs, controller] = [store.now(), new AbortController()]
    const endings = [{ signal: controller.signal }, { timeoutMs: 500 }, {}].map((options) =>
      replace(2, options).catch((error) => [error.code, Math.round(store.now() - startMs)]),
    )
    controller.abort({ code: 'aborted' })
    await store.advance(40_000)
    store.reconnect()
    await store.advance(10_000)
    await first
    expect(await Promise.all(endings)).to.deep.equal([
      ['aborted', 0],
      ['TIMEOUT', 500],
      ['TIMEOUT', 30_000],
    ])
    expect(await queue().get('job')).to.include({ data: 1 })
    expect(await queue().cancel('job')).to.equal(true)
  })
})
