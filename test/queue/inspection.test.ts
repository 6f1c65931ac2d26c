/** Tests the order of jobs, their ids, and what an operator sees of them and does to them, in simulated time. */
import { expect } from 'chai'
import { type AddOptions, type JobState, Queue, UnrecoverableError } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { all, overriding, simulate } from './support/simulation.js'

const range = (length: number) => Array.from({ length }, (_, at) => at)
const never = () => new Promise<never>(() => {})

describe('jobs without a delay', () => {
  it('start in the order of their calls, even within one millisecond and with any ids', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      const kinds = (at: number): AddOptions[] => [{}, { id: `${1000 - at}` }, { maxAttempts: 2 }]
      await Promise.all(range(300).map((at) => queue.add(at, kinds(at)[at % 3])))
      const started: number[] = []
      await using _worker = queue.work(({ data }) => void started.push(data))
      await until(() => started.length === 300)
      expect(started).to.deep.equal(range(300))
    }))

  it("are due although their producer's clock is ahead, however many delayed jobs precede them", () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const ahead = overriding(runtime, { wallClockMs: () => runtime.wallClockMs() + 3_600_000 })
      const producer = new Queue(kv, 'work', { runtime: ahead })
      await Promise.all(range(600).map((at) => queue.add(0, { delayMs: 500_000, priority: at % 2 })))
      await Promise.all(range(300).map(() => queue.add(0)))
      const kinds = (at: number): AddOptions[] => [{}, { id: `${at}` }, { priority: 1 }, { group: `${at}` }]
      const ids = await Promise.all(range(300).flatMap((at) => kinds(at).map((options) => producer.add(0, options))))
      expect(await queue.counts()).to.include({ waiting: 1500, delayed: 600 })
      for (const id of ids.slice(0, 4)) expect(await queue.get(id)).to.include({ state: 'waiting' })
      await using _worker = queue.work(() => {}, { concurrency: 100 })
      await until(async () => (await queue.count()) === 600)
      expect(runtime.nowMs()).to.be.below(10_000)
    }))
})

describe('a generated id', () => {
  it('is in use while its job is queued, in every state and through every call', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime, retryAfterMs: 500_000 })
      const ids = [await queue.add('fails'), await queue.add('runs'), await queue.add('waits')]
      ids.push(await queue.add('delayed', { delayMs: 500_000 }))
      const worker = queue.work(({ data }) => (data === 'runs' ? never() : Promise.reject(new Error('no'))))
      await until(async () => (await queue.get(ids[1]!))!.state === 'running')
      for (const id of ids) {
        expect(await queue.tryAdd('again', { id })).to.equal(false)
        expect(await kv.transaction((transaction) => queue.tryAdd('again', { id, transaction }))).to.equal(false)
      }
      await worker.close({ timeoutMs: 0 })
      for (const id of ids) expect([await queue.cancel(id), await queue.tryAdd('again', { id })]).to.eql([true, true])
      expect(await queue.count()).to.equal(4)
    }))
})

describe('pages of jobs', () => {
  it('have each job once, by state and by group, and agree with the counts', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<JobState>(kv, 'work', { runtime, retryAfterMs: 1e6, keepResultMs: 1e6 })
      const groups = [undefined, 'a', 'ab']
      const sizes = { completed: 5, failed: 4, delayed: 3, running: 2, waiting: 300 }
      await queue.configure({ perGroup: { concurrency: 5 } })
      const ids = new Map<string, string[]>()
      const add = async (state: JobState) => {
        for (const group of groups)
          ids.set(
            `${state} ${group}`,
            await Promise.all(range(sizes[state]).map(() => queue.add(state, group ? { group } : {}))),
          )
      }
      for (const state of ['completed', 'failed', 'delayed', 'running'] as const) await add(state)
      const errors = { failed: new UnrecoverableError('no'), delayed: new Error('again') }
      const worker = queue.work(
        ({ data }) => (data === 'running' ? never() : data in errors ? Promise.reject(errors[data as 'failed']) : 1),
        { concurrency: 6 },
      )
      await until(async () => (await queue.count()) === 15 && (await queue.counts()).delayed === 9)
      await runtime.sleep(1000)
      await add('waiting')
      expect(await queue.counts()).to.include({ waiting: 900, delayed: 9, running: 6, failed: 12 })
      const states = Object.keys(sizes) as JobState[]
      for (const state of [undefined, ...states])
        for (const group of groups) {
          const limit = state === undefined || state === 'waiting' ? 150 : 2
          const found: string[] = []
          let cursor: string | undefined
          do {
            const { jobs, next } = await queue.page({ state, ...(group && { group }), limit, cursor })
            expect(jobs.length).to.be.within(next === undefined ? 1 : limit, limit)
            found.push(...jobs.map(({ id }) => id))
            cursor = next
          } while (cursor !== undefined)
          const idsOf = (each: JobState) => (group ? [group] : groups).flatMap((name) => ids.get(`${each} ${name}`)!)
          const expected = (state ? [state] : states).flatMap(idsOf)
          if (state === 'waiting' && group) expect(found).to.deep.equal(expected)
          expect(found.sort(), `${state} ${group}`).to.deep.equal(expected.sort())
        }
      await worker.close({ timeoutMs: 0 })
    }))

  it('refuse a cursor of another list, and a limit out of range', () =>
    simulate(async ({ runtime, kv }) => {
      const [queue, other] = [new Queue(kv, 'work', { runtime }), new Queue(kv, 'other', { runtime })]
      for (const at of range(3)) await queue.add(at, { group: 'a' })
      const { next: cursor } = await queue.page({ limit: 1 })
      const refused = [
        other.page({ cursor }),
        queue.page({ cursor, group: 'a' }),
        queue.page({ cursor, state: 'waiting' }),
        queue.page({ cursor: `${cursor}!` }),
        queue.page({ cursor: 'none' }),
      ]
      for (const error of await Promise.all(refused.map(failureOf))) expect(error).to.include({ code: 'BAD_CURSOR' })
      for (const limit of [0, 1.5, 1001]) expect(`${await failureOf(queue.page({ limit }))}`).to.include('`limit`')
    }))
})

describe('a running job', () => {
  it('frees its slot `leaseMs` after an interruption, if its handler hangs', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const id = await queue.add('job', { keepResultMs: 1000 })
      await using _worker = queue.work(({ attempt }) => (attempt === 1 ? never() : runtime.nowMs()))
      await until(() => queue.retry(id, { interrupt: true }))
      const interruptedMs = runtime.nowMs()
      expect((await queue.result(id)) as number).to.be.closeTo(interruptedMs + 10_000, 100)
    }))

  it('keeps its start time and worker through renewals, and can be interrupted without using up an attempt', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime, maxAttempts: 2, retryAfterMs: 1 })
      const id = await queue.add('job', { keepResultMs: 1000 })
      expect(await queue.retry(id, { interrupt: true })).to.equal(false)
      await runtime.sleep(20_000)
      const startedMs = runtime.wallClockMs()
      const reasons: unknown[] = []
      await using _worker = queue.work(async ({ attempt }, { signal, guard }) => {
        if (attempt === 2) throw new Error('This is the first failure')
        if (attempt === 3) return 'done'
        await until(() => signal.aborted)
        const error = await failureOf(kv.transaction((tx) => tx.put('late', ''), { fence: guard }))
        return void reasons.push(signal.reason.code, (error as { code?: string }).code)
      })
      for (const waitMs of [1000, 30_000]) {
        await runtime.sleep(waitMs)
        const views = [
          await queue.get(id),
          ...(await all(queue.list({ state: 'running' }))),
          ...(await all(queue.list())),
        ]
        expect(views).to.have.lengthOf(3)
        for (const job of views) expect(job!.startedMs).to.be.closeTo(startedMs, 100)
        for (const job of views) expect(job!.worker).to.be.a('string').and.not.be.empty
        expect((await queue.counts()).oldestRunningMs).to.be.closeTo(runtime.wallClockMs() - startedMs, 100)
      }
      expect([await queue.retry(id), await queue.retry(id, { interrupt: true })]).to.deep.equal([false, true])
      expect([await queue.result(id), reasons]).to.deep.equal(['done', ['QUEUE_JOB_CANCELLED', 'FENCED']])
    }))
})
