/** Tests `queue.add` within a transaction: the job exists exactly if the transaction commits. */
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { simulate } from './support/simulation.js'

describe('a job that is added in a transaction', () => {
  it('exists once if the function runs twice, and not at all if it throws', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const { kv } = store
      const queue = new Queue<number>(kv, 'work')
      const failing = kv.transaction(async (transaction) => {
        await queue.add(0, { transaction })
        throw new Error('no')
      })
      expect(await failureOf(failing)).to.include({ message: 'no' })
      let runs = 0
      const id = await kv.transaction(async (transaction) => {
        await transaction.increment('orders')
        if (++runs === 1) await kv.put('orders', '5')
        return queue.add(runs, { transaction })
      })
      expect(await queue.count()).to.equal(1)
      const job = await new Promise((resolve) => {
        const worker = queue.work((found) => void worker.close().then(() => resolve(found)))
      })
      expect(job).to.deep.equal({ id, data: 2, attempt: 1 })
    }))

  it('wakes an idle worker at once, keeps its delay, and is added even if the call is not awaited', () =>
    simulate(async ({ kv, runtime, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      const startedMs: number[] = []
      await using _worker = queue.work(() => void startedMs.push(runtime.nowMs()))
      await runtime.sleep(1000)
      const addedMs = runtime.nowMs()
      await kv.transaction((transaction) => {
        void queue.add('now', { transaction })
        void queue.add('later', { transaction, delayMs: 2000 })
      })
      await until(() => startedMs.length === 2)
      expect(startedMs[0]! - addedMs).to.be.below(200)
      expect(startedMs[1]! - addedMs).to.be.within(2000, 2200)
    }))

  it('is added once under its id, although that takes a read which the function does not await', () =>
    simulate(async ({ kv, runtime }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      for (const data of ['first', 'second'])
        await kv.transaction((transaction) => void queue.add(data, { transaction, id: 'once' }))
      expect([await queue.count(), (await queue.get('once'))?.data]).to.deep.equal([1, 'first'])
    }))

  it('fails the transaction if it is refused, even if the error is caught', () =>
    simulate(async ({ kv, runtime, connect }) => {
      const queue = new Queue<string>(kv, 'work', { runtime, maxJobs: 1 })
      const addWith = (options: object) =>
        kv.transaction(async (transaction) => {
          transaction.put('order', 'paid')
          await queue.add('job', { ...options, transaction }).catch(() => {})
        })
      for (const options of [{ signal: new AbortController().signal }, { timeoutMs: 1000 }, { delayMs: -1 }])
        expect(await failureOf(addWith(options))).to.include({ code: 'INVALID_ARGUMENT' })
      await queue.add('first')
      expect(await failureOf(addWith({}))).to.include({ code: 'OVERLOADED' })
      expect([await kv.get('order'), await queue.count()]).to.deep.equal([undefined, 1])
      const elsewhere = connect(runtime).transaction((transaction) => queue.add('job', { transaction }))
      expect(`${await failureOf(elsewhere)}`).to.include('another store')
      expect(`${await failureOf(queue.add('job', { transaction: kv as never }))}`).to.include('`tx`')
    }))
})
