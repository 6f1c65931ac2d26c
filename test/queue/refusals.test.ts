/** Tests that a queue refuses a time, a value or a handler with which it would do something else than the caller means. */
import { expect } from 'chai'
import { type DueOptions, Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import { failureOf } from '../base/options/fixture.js'

const calls: Record<string, (queue: Queue, data: unknown, options: DueOptions) => Promise<unknown>> = {
  add: (queue, data, options) => queue.add(data, options),
  tryAdd: (queue, data, options) => queue.tryAdd(data, { ...options, id: 'a' }),
  operations: (queue, data, options) => queue.operations(data, options),
  reschedule: (queue, _data, options) => queue.reschedule('a', options),
  retry: (queue, _data, options) => queue.retry('a', options),
}

describe('a queue', () => {
  for (const [name, call] of Object.entries(calls))
    it(`refuses a \`runAt\` in Unix seconds in ${name}, unlike other times in the past`, async () => {
      await using store = await openMemory()
      const queue = new Queue(store.kv, 'queue')
      for (const runAt of [1_900_000_000, new Date(1_900_000_000)])
        expect((await failureOf(() => call(queue, 1, { runAt })))?.message).to.include('multiply Unix seconds')
      expect(await queue.count()).to.equal(0)
      for (const runAt of [0, 1, new Date('1999-01-01'), store.now() - 1000]) await call(queue, 1, { runAt })
    })

  for (const name of ['add', 'tryAdd', 'operations'])
    it(`refuses data that JSON would lose in ${name}`, async () => {
      await using store = await openMemory()
      const error = await failureOf(() => calls[name]!(new Queue(store.kv, 'queue'), { to: new Set(['ada']) }, {}))
      expect(error).to.include({ code: 'INVALID_VALUE' })
      expect(error!.message).to.include('data.to is an object of type Set')
    })

  it('reports a result that JSON would lose, instead of returning another', async () => {
    await using store = await openMemory()
    const queue = new Queue(store.kv, 'queue')
    await using _worker = queue.work(() => ({ total: Number.NaN }))
    const error = await failureOf(async () => queue.result(await queue.add(1, { id: 'a' })))
    expect(error).to.include({ code: 'BAD_RESULT' })
    expect(error!.message).to.include('result.total is NaN')
  })

  it('refuses a generator as its handler, and fails a job whose handler returns one', async () => {
    await using store = await openMemory()
    const queue = new Queue(store.kv, 'queue', { maxAttempts: 1 })
    async function* handle() {
      yield 1
    }
    expect(() => queue.work(handle)).to.throw('generator')
    await using _worker = queue.work(() => handle())
    const error = await failureOf(async () => queue.result(await queue.add(1, { id: 'a' })))
    expect(error).to.include({ code: 'QUEUE_JOB_FAILED' })
    expect(error!.message).to.include('returned a generator')
  })
})
