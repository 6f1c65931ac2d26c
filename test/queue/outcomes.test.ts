/** Tests how a handler ends its job: in its own transaction, by a deferral, or by a failure with jitter. */
import { expect } from 'chai'
import { OutcomeUnknownError } from '../../src/base/errors.js'
import { Queue, RetryLater } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { all, simulate } from './support/simulation.js'

for (const place of [{}, { group: 'acme' }])
  describe(`\`complete\`, for a job ${'group' in place ? 'with' : 'without'} a group`, () => {
    it('writes and continues a chain exactly once, although workers die and outcomes are unknown', () =>
      simulate(async ({ runtime, kv, connect, until }) => {
        const queue = new Queue<number>(kv, 'work', { runtime })
        await queue.add(0, place)
        let [kills, doubts] = [0, 0]
        const startWorker = () => {
          const process = runtime.process(`worker ${kills}`)
          const own = connect(process)
          const transaction = own.transaction.bind(own)
          own.transaction = async (run, options) => {
            const result = await transaction(run, options)
            if (runtime.random() < 0.8) return result
            if (runtime.random() < 0.5) throw new OutcomeUnknownError(`doubt ${++doubts}`)
            process.pause()
            kills++
            startWorker()
            return new Promise(() => {})
          }
          const steps = new Queue<number>(own, 'work', { runtime: process })
          steps.work(({ data }, { complete }) =>
            complete(async (transaction) => {
              await transaction.increment(`steps/${data}`)
              if (data < 99) await steps.add(data + 1, { ...place, transaction })
            }),
          )
        }
        startWorker()
        await until(async () => (await kv.get('steps/99')) !== undefined)
        await runtime.sleep(30_000)
        const counts = (await all(kv.scan({ prefix: 'steps/' }))).map(({ value }) => Buffer.from(value).toString())
        expect([counts, await kv.count({ prefix: 'queues/' })]).to.deep.equal([Array(100).fill('1'), 0])
        expect(Math.min(kills, doubts)).to.be.above(0)
      }))

    it('decides the attempt even if the handler does not await it, or catches its error', () =>
      simulate(async ({ runtime, kv }) => {
        const queue = new Queue<string, string>(kv, 'work', { runtime, maxAttempts: 1, keepResultMs: 60_000 })
        const errors: unknown[] = []
        await using _worker = queue.work(
          async ({ data }, { complete }) => {
            const commit = (fails: boolean) =>
              complete(async (tx) => {
                tx.put(`done/${data}`, '')
                await runtime.sleep(100)
                return fails ? Promise.reject(new Error('rolled back')) : 'committed'
              })
            if (data === 'unawaited') void commit(false)
            if (data === 'caught' || data === 'repeated') await commit(true).catch(() => {})
            if (data === 'repeated' || data === 'twice') await commit(false)
            if (data === 'twice') await commit(false)
            return 'returned'
          },
          { onError: (error) => errors.push(error) },
        )
        const outcomes = []
        for (const data of ['unawaited', 'caught', 'repeated', 'twice']) {
          const outcome = await queue.result(await queue.add(data, place)).catch(({ code }) => code)
          outcomes.push([outcome, (await kv.get(`done/${data}`)) !== undefined])
        }
        expect(outcomes).to.deep.equal([
          ['committed', true],
          ['QUEUE_JOB_FAILED', false],
          ['committed', true],
          ['committed', true],
        ])
        expect(errors.join()).to.match(/is completed, but its handler threw afterwards: .* only once/)
      }))

    it('is refused after a cancellation, and takes its own commit for none', () =>
      simulate(async ({ runtime, connect, kv, until }) => {
        const slow = connect(runtime)
        const transaction = slow.transaction.bind(slow)
        // The claim is renewed between the commit and its response.
        slow.transaction = (run, options) => transaction(run, options).finally(() => runtime.sleep(5000))
        const queue = new Queue<string>(slow, 'work', { runtime })
        const seen: unknown[] = []
        await using _worker = queue.work(async ({ id, data }, { complete, signal }) => {
          if (data === 'cancelled') await queue.cancel(id)
          const error = await complete((tx) => tx.put(`done/${data}`, '')).catch(({ code }) => code)
          seen.push([error, signal.aborted])
        })
        for (const data of ['cancelled', 'completed']) await queue.add(data, place)
        await until(() => seen.length === 2)
        expect(seen).to.deep.equal([
          ['FENCED', true],
          [undefined, false],
        ])
        expect((await all(kv.scan({ prefix: 'done/' }))).map(({ key }) => Buffer.from(key).toString())).to.deep.equal([
          'done/completed',
        ])
      }))

    it('leaves alone a job that takes the id of the completed one', () =>
      simulate(async ({ runtime, kv }) => {
        const queue = new Queue<number, number>(kv, 'work', { runtime })
        const id = await queue.add(1, { id: 'same', ...place })
        await using _worker = queue.work(({ data }, { complete }) =>
          complete(async (transaction) => {
            if (data < 3) await queue.cancel(id, { transaction })
            if (data < 3) await queue.add(data + 1, { id, ...place, transaction })
            return data
          }),
        )
        expect(await queue.result(id, { timeoutMs: 2000 })).to.equal(3)
      }))
  })

describe('RetryLater', () => {
  it('runs a job again at its time, without a failure', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime, maxAttempts: 1, keepResultMs: 1000 })
      const starts: number[] = []
      await using _worker = queue.work(({ attempt }) => {
        starts.push(Math.round(runtime.nowMs() / 1000))
        if (attempt < 7) throw new RetryLater(attempt % 2 ? { delayMs: 5000 } : { runAt: runtime.wallClockMs() + 2000 })
        return attempt
      })
      expect([await queue.result(await queue.add(0)), starts]).to.deep.equal([7, [0, 5, 7, 12, 14, 19, 21]])
    }))

  it('does not complete the job if it is returned instead of thrown', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime, keepResultMs: 1000 })
      const later = () => new RetryLater({ delayMs: 10 })
      await using _worker = queue.work(
        ({ attempt }, { complete }) => [later, () => complete(later)][attempt - 1]?.() ?? attempt,
      )
      expect(await queue.result(await queue.add(0))).to.equal(3)
    }))

  it('fails the attempt if its time is invalid', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<number>(kv, 'work', { runtime, maxAttempts: 1, keepResultMs: 1000 })
      const invalid = [
        {},
        { delayMs: Number.NaN },
        { delayMs: -1 },
        { runAt: new Date('soon') },
        { delayMs: 1, runAt: 1 },
      ]
      await using _worker = queue.work(({ data }) => Promise.reject(new RetryLater(invalid[data]!)))
      for (const at of invalid.keys())
        expect(`${await failureOf(queue.result(await queue.add(at)))}`).to.match(/has failed: .*`(delayMs|runAt)`/)
    }))
})

describe('jobs that fail together', () => {
  it('are retried at different times, within the second half of their delay', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime, retryAfterMs: 100_000 })
      await Promise.all(Array.from({ length: 200 }, () => queue.add(0)))
      await using _worker = queue.work(() => Promise.reject(new Error('down')), { concurrency: 200 })
      await until(async () => (await queue.counts()).delayed === 200)
      const delaysMs = (await all(queue.list())).map(({ dueMs }) => dueMs! - runtime.wallClockMs())
      expect(Math.min(...delaysMs)).to.be.within(49_000, 55_000)
      expect(Math.max(...delaysMs)).to.be.within(95_000, 100_000)
    }))
})
