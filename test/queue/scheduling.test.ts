/** Tests `runAt`, and moving, replacing and cancelling a job by its id, alone and in transactions. */
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import { type ChangeJobOptions, Queue, type Store } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { all, simulate } from './support/simulation.js'

type Change = <Result>(kv: Store, call: (scope: ChangeJobOptions) => Promise<Result>) => Promise<Result>

const ways: Record<string, Change> = {
  'by itself': (_kv, call) => call({}),
  'in a transaction': (kv, call) => kv.transaction((transaction) => call({ transaction })),
}

describe('`runAt`', () => {
  it('starts a job at that time, and a past time overtakes no job', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      const startMs = runtime.wallClockMs()
      await queue.add('now')
      await queue.add('past', { runAt: 0 })
      await queue.add('date', { runAt: new Date(startMs + 7000), priority: 1 })
      await queue.add('number', { runAt: startMs + 9000, priority: 2 })
      const starts: string[] = []
      await using _worker = queue.work(({ data }) => starts.push(`${data} ${Math.floor(runtime.nowMs() / 1000)}`))
      await until(() => starts.length === 4)
      expect(starts).to.deep.equal(['now 0', 'past 0', 'date 7', 'number 9'])
    }))
})

for (const [way, change] of Object.entries(ways))
  describe(`a job that is changed ${way}`, () => {
    it('can be moved in both directions, with its attempts, unless it is running', () =>
      simulate(async ({ runtime, kv, until }) => {
        const queue = new Queue<string>(kv, 'work', { runtime, retryAfterMs: 300_000 })
        const move = (id: string, delayMs: number) => change(kv, (scope) => queue.reschedule(id, { ...scope, delayMs }))
        const ids = [await queue.add('plain'), await queue.add('tracked', { id: 'a', priority: 1, maxAttempts: 2 })]
        const starts: string[] = []
        await using _worker = queue.work(async ({ id, data, attempt }) => {
          if (attempt === 1) throw new Error('no')
          starts.push(`${data} ${attempt} ${Math.round(runtime.nowMs() / 10_000)} ${await move(id, 1000)}`)
        })
        await until(async () => (await queue.counts()).delayed === 2)
        for (const id of ids) expect([await move(id, 500_000), await move(id, 20_000)]).to.deep.equal([true, true])
        await until(async () => (await queue.count()) === 0)
        expect(starts).to.deep.equal(['plain 2 2 false', 'tracked 2 2 false'])
        for (const id of ids) expect(await move(id, 0)).to.equal(false)
        expect(await failureOf(move('a', undefined as never))).to.include({ code: 'INVALID_ARGUMENT' })
      }))

    it('is replaced in every state, and a running one is stopped', () =>
      simulate(async ({ runtime, kv, until }) => {
        const queue = new Queue<string>(kv, 'work', { runtime, maxAttempts: 1 })
        const ids = ['completed', 'failed', 'running', 'delayed']
        for (const id of ids) await queue.add(id, { id, delayMs: id === 'delayed' ? 300_000 : 0 })
        ids.push('absent', await queue.add('plain', { delayMs: 300_000 }))
        const stops: string[] = []
        await using _worker = queue.work(async ({ data }, { signal }) => {
          if (data === 'failed') throw new Error('no')
          if (data !== 'running') return data
          await new Promise((resolve) => signal.addEventListener('abort', resolve))
          return stops.push(signal.reason.code)
        })
        await until(async () => (await queue.get('running'))!.state === 'running')
        for (const id of ids) await change(kv, (scope) => queue.add('new', { ...scope, id, replace: true }))
        for (const id of ids) expect(await queue.result(id, { timeoutMs: 1000 }), id).to.equal('new')
        expect(stops).to.deep.equal(['QUEUE_JOB_CANCELLED'])
        expect((await all(queue.list())).map(({ state }) => state)).to.deep.equal(ids.map(() => 'completed'))
      }))

    it('starts on time after concurrent replacements with the same time, even in a full queue', () =>
      simulate(async ({ runtime, kv }) => {
        const queue = new Queue<string>(kv, 'work', { runtime, maxJobs: 1 })
        const options = { id: 'a', replace: true, runAt: runtime.wallClockMs() + 5500 }
        await using _worker = queue.work(({ data, attempt }) => [data, attempt, Math.floor(runtime.nowMs() / 100)])
        await queue.add('old', options)
        await Promise.all([1, 2, 3].map(() => change(kv, (scope) => queue.add('new', { ...scope, ...options }))))
        expect(await queue.result('a')).to.deep.equal(['new', 1, 55])
      }))

    it('exists once after concurrent moves and replacements, and not at all after `cancel`', () =>
      simulate(async ({ runtime, kv }) => {
        const queue = new Queue(kv, 'work', { runtime })
        const id = await queue.add(0)
        const changes = [1000, 2000, 3000].flatMap((delayMs) => [
          change(kv, (scope) => queue.reschedule(id, { ...scope, delayMs })),
          change(kv, (scope) => queue.add(1, { ...scope, id, delayMs: 10 * delayMs, replace: true })),
        ])
        expect(await Promise.all(changes)).not.to.include(false)
        expect(await queue.count()).to.equal(1)
        const cancels = [1, 2].map(() => change(kv, (scope) => queue.cancel(id, scope)))
        expect(await Promise.all(cancels)).to.have.members([true, false])
        expect(await kv.count({ prefix: 'queues/' })).to.equal(0)
      }))
  })

describe('the changes of jobs in one transaction', () => {
  it('take effect only with its commit, and in their order even if they are not awaited', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const queue = new Queue<string>(store.kv, 'work')
      const plain = await queue.add('plain')
      await queue.add('old', { id: 'a' })
      const run = (end: (calls: Promise<unknown>[]) => unknown) =>
        store.kv.transaction((transaction) =>
          end([
            queue.cancel(plain, { transaction }),
            queue.cancel('a', { transaction }),
            queue.add('new', { id: 'a', transaction }),
            queue.reschedule('a', { runAt: 9e12, transaction }),
          ]),
        )
      const before = await all(queue.list())
      expect(await failureOf(run((calls) => Promise.all(calls).then(() => Promise.reject('no'))))).to.equal('no')
      expect(await all(queue.list())).to.deep.equal(before)
      await run(() => {})
      expect((await all(queue.list())).map(({ data, dueMs }) => [data, dueMs])).to.deep.equal([['new', 9e12]])
    }))
})
