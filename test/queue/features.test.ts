/** Tests job ids, priorities, cancelling, timeouts, results, counts and lists, in simulated time. */
import { expect } from 'chai'
import { listQueues, Queue, UnrecoverableError } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { all, overriding, simulate } from './support/simulation.js'

const never = () => new Promise<never>(() => {})

describe('a job id', () => {
  it('deduplicates while the job is queued, failed or kept, and is free afterwards', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime, maxAttempts: 1 })
      const add = (id: string, data: string) => queue.add(data, { id, keepResultMs: 5000 })
      const addAgain = () => Promise.all(['good', '{good}', 'bad'].map((id) => add(id, `${id} again`)))
      await Promise.all([add('good', 'good'), add('{good}', 'tagged'), add('bad', 'bad')])
      expect(await addAgain()).to.deep.equal(['good', '{good}', 'bad'])
      const runs: string[] = []
      await using _worker = queue.work(({ id, data }) => {
        runs.push(`${id}: ${data}`)
        if (id === 'bad') throw new Error('no')
      })
      const drain = () => until(async () => (await queue.count()) === 0)
      await drain()
      await addAgain()
      await drain()
      expect(runs.splice(0)).to.have.members(['good: good', '{good}: tagged', 'bad: bad'])
      await runtime.sleep(6000)
      expect((await all(queue.failed())).map(({ id }) => id)).to.deep.equal(['bad'])
      expect(await queue.forget('bad')).to.equal(true)
      await addAgain()
      await drain()
      expect(runs).to.have.members(['good: good again', '{good}: {good} again', 'bad: bad again'])
    }))

  it('deduplicates within and across transactions', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      const addTwice = (first: number) =>
        kv.transaction((transaction) =>
          Promise.all([0, 1].map((at) => queue.add(first + at, { id: 'a', priority: at, transaction }))),
        )
      await Promise.all([addTwice(10), addTwice(10)])
      await addTwice(20)
      expect((await all(queue.list())).map(({ data }) => data)).to.deep.equal([10])
    }))

  it('tells `tryAdd` of a duplicate, and is free if only its status record is left', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const alone = () => queue.tryAdd(1, { id: 'a' })
      const within = () => kv.transaction((transaction) => queue.tryAdd(1, { id: 'a', transaction }))
      for (const tryAdd of [alone, alone, within]) {
        expect(await Promise.all([tryAdd(), tryAdd(), tryAdd()])).to.have.members([true, false, false])
        expect([await queue.add(2, { id: 'a' }), (await queue.get('a'))!.data, await queue.count()]).to.deep.equal([
          'a',
          1,
          1,
        ])
        await kv.clear({ prefix: 'queues/work/jobs/' })
      }
      for (const options of [undefined, {}, { id: 'a', replace: true }])
        expect(await failureOf(queue.tryAdd(1, options as never))).to.include({ code: 'INVALID_ARGUMENT' })
    }))

  it('is checked, as are the other options of a job', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime })
      for (const options of [
        ...['', 'x'.repeat(501), 'a}b', 'a{}', '#{a}'].map((id) => ({ id })),
        { id: 'a', near: '{b}' },
        ...[0.5, Number.NaN, 2 ** 21 + 1].map((priority) => ({ priority })),
        { jobTimeoutMs: 0 },
        { keepResultMs: -1 },
        ...['maxAttempts', 'retryAfterMs', 'maxRetryAfterMs'].map((name) => ({ [name]: 0 })),
        ...[new Date(Number.NaN), -1, 1e15, '2040-01-01' as never].map((runAt) => ({ runAt })),
        { runAt: 1, delayMs: 1 },
        { replace: true },
      ])
        expect(await failureOf(queue.add(1, options)), JSON.stringify(options)).to.include({ code: 'INVALID_ARGUMENT' })
      expect(await failureOf(all(queue.list({ state: 'active' as never })))).to.include({ code: 'INVALID_ARGUMENT' })
      expect(await queue.add(1, { id: '{b}/a', near: '{b}/key' })).to.equal('{b}/a')
    }))
})

describe('priorities', () => {
  it('order the due jobs, also behind many delayed ones and in a backlog', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      await Promise.all(Array.from({ length: 60 }, () => queue.add('delayed', { priority: -5, delayMs: 500_000 })))
      for (const priority of [10, 2, -1, 0]) await queue.add(`${priority}`, { priority })
      await Promise.all(Array.from({ length: 120 }, () => queue.add('plain')))
      const runs: string[] = []
      await using _worker = queue.work(async ({ data }) => {
        if (runs.push(data) === 10) await queue.add('urgent', { priority: -2 })
        await runtime.sleep(300)
      })
      await until(() => runs.length === 125)
      const plain = (length: number) => Array.from({ length }, () => 'plain')
      expect(runs).to.deep.equal(['-1', '0', ...plain(8), 'urgent', ...plain(112), '2', '10'])
    }))

  it('order delayed jobs once they are due, and jobs with and without retry options by age', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      const addMany = (data: string, options: object) =>
        Promise.all(Array.from({ length: 120 }, () => queue.add(data, options)))
      await addMany('older', { priority: 1, maxAttempts: 2 })
      await addMany('newer', { priority: 1 })
      await addMany('last', { priority: 2, delayMs: 10 })
      await queue.add('second', { priority: -1, delayMs: 20 })
      await queue.add('first', { priority: -2, delayMs: 30, maxAttempts: 2 })
      await runtime.sleep(100)
      const runs: string[] = []
      await using _worker = queue.work(({ data }) => runs.push(data))
      await until(() => runs.length === 362)
      expect(runs.filter((data, at) => data !== runs[at - 1])).to.deep.equal([
        'first',
        'second',
        'older',
        'newer',
        'last',
      ])
    }))

  it('hold when a worker uses up its candidates faster than it can search', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      await Promise.all([1, ...Array(1300).fill(0)].map((priority) => queue.add(priority, { priority })))
      const runs: number[] = []
      await using _worker = queue.work(({ data }) => runs.push(data), { concurrency: 200 })
      await until(() => runs.length === 1301)
      expect(runs.indexOf(1)).to.be.above(1100)
    }))
})

describe('cancelling', () => {
  it('removes a waiting, delayed or rescheduled job, with or without an id', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime, retryAfterMs: 20_000 })
      const ids = [await queue.add('fails'), await queue.add('fails', { id: 'a' })]
      const runs: string[] = []
      await using _worker = queue.work(({ data }) => Promise.reject(runs.push(data)))
      await until(async () => (await queue.counts()).delayed === 2)
      ids.push(await queue.add('late', { delayMs: 1000 }), await queue.add('late', { delayMs: 1000, priority: 1 }))
      for (const id of ids) expect([await queue.cancel(id), await queue.cancel(id)], id).to.deep.equal([true, false])
      await runtime.sleep(60_000)
      expect([runs, await kv.count({ prefix: 'queues/' })]).to.deep.equal([['fails', 'fails'], 0])
    }))

  it('stops a running job at once, fences its writes, and does not retry it', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const id = await queue.add('job', { id: '{a}' })
      const seen: unknown[] = []
      await using _worker = queue.work(
        async (_job, { signal, guard }) => {
          await new Promise((resolve) => signal.addEventListener('abort', resolve))
          seen.push(
            signal.reason.code,
            ((await failureOf(kv.put('{a}/b', '', { fence: guard }))) as { code: string }).code,
          )
          throw signal.reason
        },
        { onError: (error) => seen.push(error) },
      )
      await until(async () => (await queue.get(id))?.state === 'running')
      const result = failureOf(queue.result(id))
      await runtime.sleep(100)
      expect(await queue.cancel(id)).to.equal(true)
      await runtime.sleep(200)
      expect(seen).to.deep.equal(['QUEUE_JOB_CANCELLED', 'FENCED'])
      expect(await result).to.include({ code: 'QUEUE_JOB_CANCELLED' })
      await runtime.sleep(30_000)
      expect([seen.length, await kv.count({ prefix: 'queues/' })]).to.deep.equal([2, 0])
    }))
})

describe('a failed attempt', () => {
  it('follows the timeout of the job or the queue, and frees the slot of a handler that hangs', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime, maxAttempts: 1, jobTimeoutMs: 50_000 })
      const ids = [await queue.add('own', { jobTimeoutMs: 2000 }), await queue.add('default')]
      const aborts: unknown[] = []
      await using _worker = queue.work((_job, { signal }) => {
        const startMs = runtime.nowMs()
        signal.addEventListener('abort', () => aborts.push([signal.reason.code, Math.round(runtime.nowMs() - startMs)]))
        return never()
      })
      await until(async () => (await queue.counts()).failed === 2)
      expect(aborts).to.deep.equal([2000, 50_000].map((ms) => ['QUEUE_JOB_TIMEOUT', ms]))
      expect((await queue.get(ids[0]!))!.error).to.include('longer than 2000 ms')
    }))

  it('is the last one after an UnrecoverableError, and `retry` keeps the options of the job', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const id = await queue.add('job', { id: 'a', priority: 3 })
      const worker = queue.work(() => Promise.reject(new UnrecoverableError('no such mailbox')))
      const failure = await failureOf(queue.result(id))
      expect(failure).to.include({ code: 'QUEUE_JOB_FAILED' })
      expect(`${failure}`).to.include('no such mailbox')
      expect(await queue.get(id)).to.include({ state: 'failed', attempts: 1 })
      await worker.close()
      await queue.retry(id)
      expect(await queue.get(id)).to.include({ state: 'waiting', attempts: 0, priority: 3 })
    }))

  it("follows the job's retry options, then its producer's, and the worker's for the rest", () =>
    simulate(async ({ runtime, kv, until }) => {
      // Without jitter, the delays are exact.
      const steady = overriding(runtime, { random: () => 0 })
      const plain = new Queue<number>(kv, 'work', { runtime })
      const producer = new Queue<number>(kv, 'work', { runtime, maxAttempts: 2, retryAfterMs: 5000 })
      const jobs = [
        [plain, {}],
        [plain, { maxAttempts: 1 }],
        [plain, { retryAfterMs: 9000 }],
        [plain, { maxAttempts: 4, maxRetryAfterMs: 3000, priority: 1 }],
        [producer, {}],
        [producer, { maxAttempts: 3 }],
        [producer, { group: 'acme' }],
      ] as const
      for (const [job, [queue, options]] of jobs.entries()) await queue.add(job, options)
      const starts = jobs.map((): number[] => [])
      const queue = new Queue<number>(kv, 'work', { runtime: steady, maxAttempts: 3, maxRetryAfterMs: 2000 })
      await using _worker = queue.work(({ data }) =>
        Promise.reject(starts[data]!.push(Math.round(runtime.nowMs() / 1000))),
      )
      await until(async () => (await queue.counts()).failed === jobs.length)
      expect(starts).to.deep.equal([[0, 1, 3], [0], [0, 9, 18], [0, 1, 3, 6], [0, 5], [0, 5, 10], [0, 5]])
    }))

  it('has a reason in every list, with its causes', () =>
    simulate(async ({ runtime, kv, until }) => {
      const refused = new AggregateError([new Error('refused ::1'), new Error('refused 127.0.0.1')])
      const circular = new Error('outer', { cause: new Error('inner') })
      Object.assign(circular.cause as Error, { cause: circular })
      const cases: [unknown, string][] = [
        [refused, 'refused ::1; refused 127.0.0.1'],
        [new TypeError('fetch failed', { cause: refused }), 'fetch failed (refused ::1; refused 127.0.0.1)'],
        [new Error('saving: full', { cause: new Error('full') }), 'saving: full'],
        [Object.assign(new Error(), { code: 'EPIPE' }), 'Error EPIPE'],
        [circular, 'outer (inner (outer (inner (outer))))'],
        ['', "''"],
      ]
      const queue = new Queue<number>(kv, 'work', { runtime, maxAttempts: 1 })
      for (const at of cases.keys()) await queue.add(at, { id: `${at}` })
      const errorDetails = 'AggregateError\n    at connect (net.js)\n  [errors]: [ Error: refused ]'
      await kv.put('queues/work/failed/#{old}', JSON.stringify({ data: 0, attempts: 1, error: '', errorDetails }))
      await using _worker = queue.work(({ data }) => Promise.reject(cases[data]![0]))
      await until(async () => (await queue.count()) === 0)
      const reasons = [...cases.map(([, reason]) => reason), 'AggregateError [errors]: [ Error: refused ]']
      for (const jobs of [await all(queue.failed()), await all(queue.list({ state: 'failed' }))])
        expect(jobs.map(({ error }) => error)).to.deep.equal(reasons)
    }))

  it('keeps the data of the job, whatever the handler has done to it', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<Record<string, unknown>>(kv, 'work', { runtime, maxAttempts: 1 })
      const id = await queue.add({ to: 'ada' })
      await using _worker = queue.work(({ data }) => {
        data['self'] = data
        throw new Error('refused')
      })
      await until(async () => (await queue.counts()).failed === 1)
      expect(await queue.get(id)).to.deep.include({ data: { to: 'ada' }, error: 'refused' })
    }))

  it('records any thrown value so that the cause is visible', () =>
    simulate(async ({ runtime, kv, until }) => {
      const revoked = Proxy.revocable({}, {})
      revoked.revoke()
      const circular: Record<string, unknown> = { status: 422 }
      circular['self'] = circular
      const throwing = Object.defineProperty(new Error(), 'message', { get: () => JSON.parse('{') })
      const cases: [unknown, RegExp][] = [
        [Object.assign(new Error('refused'), { message: { to: 'is missing' } }), /^{ to: 'is missing' }/],
        [Object.assign(new Error('refused'), { message: null, status: 500 }), /^Error without a message.*status: 500/s],
        [new Error('fetch failed', { cause: new Error('ECONNREFUSED') }), /^fetch failed .*ECONNREFUSED/s],
        [Object.assign(Object.create(null), { error: 'declined' }), /error: 'declined'/],
        [circular, /status: 422/],
        [undefined, /^undefined/],
        [7n, /^7/],
        [Symbol('odd'), /odd/],
        ['\ud800'.repeat(2000), /^\ud800{1000} /],
        [revoked.proxy, /Revoked Proxy|unprintable/],
        [throwing, /Error|unprintable/],
      ]
      const queue = new Queue<number>(kv, 'work', { runtime, maxAttempts: 1 })
      for (const at of cases.keys()) await queue.add(at)
      await using _worker = queue.work(({ data }) => Promise.reject(cases[data]![0]))
      await until(async () => (await queue.counts()).failed === cases.length)
      for await (const { data, error, errorDetails } of queue.list({ state: 'failed' }))
        expect(`${error} ${errorDetails}`).to.match(cases[data!]![1])
    }))
})

describe('a result', () => {
  it('can be awaited before and after the job completes, across retries, until it expires', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<number, { square: number }>(kv, 'work', { runtime, keepResultMs: 10_000 })
      const id = await queue.add(7)
      const early = queue.result(id)
      expect(await failureOf(queue.result(id, { timeoutMs: 100 }))).to.include({ code: 'TIMEOUT' })
      await using _worker = queue.work(({ data, attempt }) =>
        attempt < 3 ? Promise.reject('no') : { square: data ** 2 },
      )
      expect([await early, await queue.result(id)]).to.deep.equal([{ square: 49 }, { square: 49 }])
      expect(await queue.get(id)).to.deep.equal({ id, state: 'completed', attempts: 3, result: { square: 49 } })
      expect(await queue.cancel(id)).to.equal(false)
      await runtime.sleep(11_000)
      expect(await failureOf(queue.result(id))).to.include({ code: 'QUEUE_JOB_NOT_FOUND' })
      expect(await kv.count({ prefix: 'queues/' })).to.equal(0)
    }))

  it('is refused if it is not kept, and does not repeat the job if it cannot be stored', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      for (const options of [{}, { priority: 1 }])
        expect(`${await failureOf(queue.result(await queue.add(0, options)))}`).to.include('`keepResultMs`')
      const results = [1n, 1n, 'x'.repeat(1_000_001)]
      await using _worker = queue.work(({ data }) => results[data])
      for (const data of [1, 2]) {
        const id = await queue.add(data, { keepResultMs: 1000 })
        expect(await failureOf(queue.result(id))).to.include({ code: 'BAD_RESULT' })
        expect(await queue.get(id)).to.include({ state: 'completed', attempts: 1 })
      }
    }))
})

describe('counts and lists', () => {
  it('agree on the state of every job', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime, maxAttempts: 1 })
      await queue.add('completed', { id: 'a' })
      await queue.add('failed')
      await queue.add('running')
      const handlers = { completed: () => 'completed', failed: () => Promise.reject('no'), running: never }
      const worker = queue.work(({ data }) => handlers[data as keyof typeof handlers]())
      await until(async () => (await all(queue.list({ state: 'running' })))[0]?.data === 'running')
      await runtime.sleep(10_000)
      const addedMs = runtime.wallClockMs()
      for (const priority of [1, 0]) {
        await queue.add('waiting', { priority })
        await queue.add('delayed', { priority, delayMs: 100_000 })
        await runtime.sleep(2000)
      }
      const { oldestWaitingMs, oldestRunningMs, ...counts } = await queue.counts()
      expect(counts).to.deep.equal({ waiting: 2, delayed: 2, running: 1, failed: 1 })
      expect(oldestWaitingMs).to.be.closeTo(runtime.wallClockMs() - addedMs, 100)
      const [running] = await all(queue.list({ state: 'running' }))
      expect(oldestRunningMs).to.be.closeTo(runtime.wallClockMs() - running!.startedMs!, 100)
      const jobs = await all(queue.list())
      expect(jobs).to.have.length(7)
      for (const job of jobs) {
        expect(job.data ?? job.result).to.equal(job.state)
        expect(await queue.get(job.id)).to.deep.equal(job)
        expect(await all(queue.list({ state: job.state }))).to.deep.equal(
          jobs.filter(({ state }) => state === job.state),
        )
      }
      expect([await queue.count(), (await all(queue.list({ limit: 3 }))).length]).to.deep.equal([5, 3])

      for (const key of ['queues/own', 'queues/own/key']) await kv.put(key, 'of the application')
      for (const name of ['work 2', 'work0']) await new Queue(kv, name, { runtime }).add(1)
      expect((await listQueues(kv)).map(({ name }) => name)).to.deep.equal(['work 2', 'work', 'work0'])
      await worker.close({ timeoutMs: 0 })
    }))
})
