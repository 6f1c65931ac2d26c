/** Tests the work queue: atomic enqueueing, concurrent workers, retries, dead workers, dead-lettering and limits. */
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { type Node, OutcomeUnknownError, openLocal, openNode } from '../../src/index.js'
import { type FailedJob, type Job, Queue } from '../../src/queue/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { forkChild, killChild, nextMessage } from '../support/child.js'
import { failureOf, until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { all, simulate } from './support/simulation.js'

/** Long enough for a slow machine to renew the lease, and short enough to wait for it to expire. */
const leaseMs = 3000

describe('a queue', () => {
  it('adds a job atomically with other writes, and runs each job once across several workers', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const { kv } = store
      const queue = new Queue<number>(kv, 'work')
      const near = '{order 7}/state'
      const put = { put: near, value: 'paid' }
      const before = await queue.operations(0, { near })
      expect((await kv.txn({ if: [{ key: near, absent: false }], then: [put, ...before] })).succeeded).to.equal(false)
      expect(await queue.count()).to.equal(0)
      await kv.batch([put, ...before])
      await Promise.all(Array.from({ length: 30 }, (_, at) => queue.add(at + 1)))
      const done: number[] = []
      let [most, now] = [0, 0]
      const run = async ({ data }: Job<number>) => {
        most = Math.max(most, ++now)
        // Several jobs must run concurrently.
        await until(() => most >= 3)
        now--
        done.push(data)
      }
      const workers = [queue.work(run, { concurrency: 3 }), queue.work(run), queue.work(run)]
      await until(async () => (await queue.count()) === 0)
      await Promise.all(workers.map((worker) => worker.close()))
      expect(done.sort((one, other) => one - other)).to.deep.equal(Array.from({ length: 31 }, (_, at) => at))
      expect(most).to.be.at.most(5)
      expect(await kv.count({ prefix: 'queues/' })).to.equal(0)
    }))

  it('retries with backoff, dead-letters a job for inspection, and can requeue it', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { maxAttempts: 3, retryAfterMs: 20, runtime })
      const startedMs: number[] = []
      let isFixed = false
      await using _worker = queue.work(({ attempt }) => {
        startedMs.push(runtime.nowMs())
        if (!isFixed) throw new RangeError(`attempt ${attempt}`)
      })
      const addedMs = runtime.nowMs()
      const id = await queue.add('job', { delayMs: 30 })
      let failed: FailedJob<string>[] = []
      await until(async () => {
        failed = await all(queue.failed())
        return failed.length === 1
      })
      const [{ failedMs, ...job }] = failed as [FailedJob<string>]
      expect(job).to.deep.equal({ id, data: 'job', attempt: 3, error: 'attempt 3' })
      expect(failedMs).to.be.closeTo(runtime.wallClockMs(), 60_000)
      expect(startedMs[0]! - addedMs).to.be.greaterThan(28)
      expect(startedMs[1]! - startedMs[0]!).to.be.greaterThan(19)
      expect(startedMs[2]! - startedMs[1]!).to.be.greaterThan(39)
      isFixed = true
      expect([await queue.retry(id), await queue.retry(id)]).to.deep.equal([true, false])
      await until(() => startedMs.length === 4)
      await until(async () => (await queue.count()) === 0)
      expect(await queue.forget(id)).to.equal(false)
    }))

  it('reassigns the job of a killed worker, and fences writes under its old claim', () =>
    withTempDirectory(async (location) => {
      const transport = tcp({ listen: '127.0.0.1:0' })
      const node: Node = await openNode({ id: 'a', location, transport, bootstrap: true })
      const queue = new Queue(node.kv, 'work', { leaseMs })
      const program = fileURLToPath(new URL('./support/worker-process.js', import.meta.url))
      const child = forkChild(program, [transport.address, `${leaseMs}`])
      try {
        const id = await queue.add('job', { near: '{x}' })
        expect(await nextMessage(child)).to.equal(id)
        const claim = (await node.kv.get(`queues/work/taken/${id}`))!
        const attempts: number[] = []
        const worker = queue.work(async ({ attempt }, { guard }) => {
          await node.kv.put('{x}/result', 'mine', { fence: guard })
          attempts.push(attempt)
        })
        await killChild(child)
        await until(async () => (await queue.count()) === 0)
        expect(attempts).to.deep.equal([2])
        const late = node.kv.put('{x}/result', 'late', { fence: { key: claim.key, revision: claim.revision } })
        expect(await failureOf(late)).to.include({ code: 'FENCED' })
        await worker.close()
      } finally {
        await killChild(child)
        await node.close()
      }
    }))

  it('enforces its size limit, and refuses invalid options', () =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      const queue = new Queue(store.kv, 'work', { maxJobs: 2 })
      await queue.add(1)
      await queue.add(2)
      expect(await failureOf(queue.add(3))).to.include({ code: 'OVERLOADED' })
      expect(await failureOf(queue.add('x'.repeat(1_000_000)))).to.include({ code: 'INVALID_ARGUMENT' })
      const make = async (name: unknown, options?: object) => new Queue(store.kv, name as string, options)
      for (const wrong of [
        make('a/b'),
        make('a{}'),
        make(''),
        make(7),
        make('a', { maxAttempts: 0 }),
        make('a', { leaseMS: 5 }),
      ])
        expect(await failureOf(wrong)).to.include({ code: 'INVALID_ARGUMENT' })
      for (const options of [{ near: 'no tag' }, { delayMs: -1 }])
        expect(await failureOf(queue.add(1, options))).to.include({ code: 'INVALID_ARGUMENT' })
    }))

  it('accepts more jobs in total than its limit if they complete in between', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { maxJobs: 2, runtime })
      const done: unknown[] = []
      await using _worker = queue.work(({ data }) => done.push(data))
      for (let job = 0; job < 5; job++) {
        await queue.add(job)
        await until(async () => (await queue.count()) === 0)
      }
      expect(done).to.deep.equal([0, 1, 2, 3, 4])
    }))

  it('runs a job although the response to its claim was lost', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await queue.add('job')
      const txn = kv.txn.bind(kv)
      kv.txn = async (request, options) => {
        kv.txn = txn
        await txn(request, options)
        throw new OutcomeUnknownError('the answer was lost')
      }
      const attempts: number[] = []
      await using _worker = queue.work(({ attempt }) => attempts.push(attempt))
      await until(async () => (await queue.count()) === 0)
      expect(attempts).to.deep.equal([1])
    }))

  it('reports permanent errors, and continues with other jobs', () =>
    simulate(async ({ runtime, connect, until }) => {
      const kv = connect(runtime, { maxValueBytes: 200 })
      const queue = new Queue(kv, 'work', { maxAttempts: 2, runtime })
      await kv.put('queues/work/ready/000000000000001/{x}', 'no job')
      await queue.add('job')
      const codes = new Set<unknown>()
      const onError = (error: unknown) => codes.add((error as { code: string }).code)
      await using _worker = queue.work(() => Promise.reject(new Error('more than a value holds '.repeat(10))), {
        onError,
      })
      await until(async () => (await all(queue.failed())).length === 1)
      expect([...codes]).to.deep.equal(['UNREADABLE_VALUE', 'VALUE_TOO_LARGE'])
    }))

  it('hands a job to another worker when its worker is closed with a timeout', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await queue.add('job')
      const signals: AbortSignal[] = []
      const stuck = queue.work((_job, { signal }) => new Promise(() => signals.push(signal)))
      await until(() => signals.length === 1)
      await stuck.close({ timeoutMs: 0 })
      await using _worker = queue.work((_job, { signal }) => signals.push(signal))
      await until(async () => (await queue.count()) === 0)
      expect(signals.map(({ aborted }) => aborted)).to.deep.equal([true, false])
    }))

  it('has workers that keep the process alive for a delayed job, and stop when the store closes', () =>
    withTempDirectory(async (location) => {
      const program = `import { openLocal } from 'quorate'
        import { Queue } from 'quorate/queue'
        const store = await openLocal({ location: ${JSON.stringify(location)} })
        const queue = new Queue(store.kv, 'work')
        await queue.add('done', { delayMs: 300 })
        queue.work(({ data }) => { console.log(data); store.close() })`
      const said = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program])
      expect(said).to.deep.equal({ stdout: 'done\n', stderr: '' })
    }))
})
