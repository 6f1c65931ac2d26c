/** Tests the limits of a queue, and the requests that many jobs, queues and workers cost. */
import { expect } from 'chai'
import { type AddOptions, listQueues, Queue, type Store } from '../../src/queue/index.js'
import { WriteBatcher } from '../../src/queue/write-batcher.js'
import { QueueCounter } from '../../src/status/queues.js'
import { failureOf } from '../support/conditions.js'
import { all, simulate } from './support/simulation.js'

const later = { delayMs: 86_400_000 }

function addMany(queue: Queue, length: number, options: (at: number) => AddOptions = () => ({})) {
  return Promise.all(Array.from({ length }, (_, at) => queue.add(at, options(at))))
}

/** Counts the requests of a store from now on. */
function meter(kv: Store) {
  const used = { scans: 0, entries: 0, gets: 0, writes: 0, lostClaims: 0 }
  const [scan, get, txn] = [kv.scan.bind(kv), kv.get.bind(kv), kv.txn.bind(kv)]
  kv.scan = async function* (options) {
    used.scans++
    for await (const entry of scan(options)) {
      used.entries++
      yield entry
    }
  }
  kv.count = async (options) => (await all(scan(options))).length
  kv.get = (key, options) => get(key, options).finally(() => used.gets++)
  kv.txn = async (request, options) => {
    const result = await txn(request, options)
    used.writes++
    if (!result.succeeded && request.else !== undefined) used.lostClaims++
    return result
  }
  return used
}

describe('a full queue', () => {
  it('lets a queued job be replaced, but not a completed one', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime, maxJobs: 1 })
      const worker = queue.work(() => 'done')
      await queue.result(await queue.add(0, { id: 'completed' }))
      await worker.close()
      await queue.add(0, { id: 'queued' })
      await queue.add(1, { id: 'queued', replace: true })
      expect(await failureOf(queue.add(1, { id: 'completed', replace: true }))).to.include({ code: 'OVERLOADED' })
    }))
})

describe('delayed jobs', () => {
  it('have a limit of their own, unless only `maxJobs` is given', () =>
    simulate(async ({ runtime, kv }) => {
      const open = (options: object) => new Queue(kv, 'work', { runtime, ...options })
      const queue = open({ maxJobs: 2, maxDelayedJobs: 5 })
      await addMany(queue, 5, (at) => ({ ...later, priority: at }))
      expect(`${await failureOf(queue.add(0, later))}`).to.include('5 delayed jobs')
      await addMany(queue, 2)
      expect(`${await failureOf(queue.add(0))}`).to.include('2 jobs that are due')
      expect(`${await failureOf(open({ maxJobs: 7 }).add(0, later))}`).to.include('delayed ones included')
      await open({ maxJobs: 2, maxDelayedJobs: 6 }).add(0, later)
    }))

  it('do not count against the default limit', () =>
    simulate(async ({ runtime, kv }) => {
      await addMany(new Queue(kv, 'work', { runtime }), 300, () => later)
      kv.count = async () => 1_000_000
      const queue = new Queue(kv, 'work', { runtime })
      for (const options of [later, {}, later]) await queue.add(0, options).then(() => runtime.sleep(100))
      expect(await all(queue.list())).to.have.length(303)
    }))

  it('are skipped by workers, counts and lists, however many priorities they have', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await addMany(queue, 3000, (at) => ({ ...later, priority: at - 1500 }))
      const id = await queue.add('due', { id: 'due', priority: 5000 })
      const used = meter(kv)
      expect(await queue.counts()).to.include({ waiting: 1, delayed: 3000 })
      expect(await all(queue.list({ state: 'waiting' }))).to.have.length(1)
      await using _worker = queue.work(() => 'done')
      expect(await queue.result(id)).to.equal('done')
      expect(used.entries).to.be.below(1000)
    }))
})

describe('counts', () => {
  it('are exact when pages end among jobs of every kind', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime, maxAttempts: 1 })
      await addMany(queue, 600)
      let runs = 0
      const worker = queue.work(() => (++runs <= 300 ? Promise.reject('no') : new Promise(() => {})), {
        concurrency: 300,
      })
      await until(() => runs === 600)
      await runtime.sleep(1000)
      const addedMs = runtime.wallClockMs()
      for (const options of [{}, { maxAttempts: 1 }, { priority: 1 }]) {
        await addMany(queue, 400, (at) => ({ ...options, ...(at % 4 === 0 && later) }))
        await runtime.sleep(500)
      }
      const ageMs = runtime.wallClockMs() - addedMs
      const { oldestWaitingMs, oldestRunningMs: _, ...counts } = await queue.counts()
      expect(counts).to.deep.equal({ waiting: 900, delayed: 300, running: 300, failed: 300 })
      expect(oldestWaitingMs).to.be.closeTo(ageMs, 2)
      await worker.close({ timeoutMs: 0 })
    }))

  it('take a few scans for 1,000 queues', () =>
    simulate(async ({ runtime, kv }) => {
      await Promise.all(Array.from({ length: 1000 }, (_, at) => new Queue(kv, `${at}`, { runtime }).add(0)))
      const used = meter(kv)
      expect(await listQueues(kv)).to.have.length(1000)
      expect(used.scans).to.equal(4)
    }))

  it('stay in the metrics when counting takes longer than a scrape waits', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work')
      await addMany(queue, 300)
      const count = kv.count.bind(kv)
      kv.count = (options) => runtime.sleep(4000).then(() => count(options))
      const counter = new QueueCounter(kv)
      const seen = []
      for (const delayMs of [0, 15_000, 70_000, 15_000]) {
        await runtime.sleep(delayMs)
        if (seen.length === 1) await queue.add(0)
        seen.push((await counter.read()).queues[0]?.waiting)
      }
      expect(seen).to.deep.equal([undefined, 300, 300, 301])
    }))
})

describe('a backlog', () => {
  const costsOf = (jobs: number, concurrencies: number[], options?: (at: number) => AddOptions) =>
    simulate(async ({ runtime, connect, until }) => {
      // As in a cluster, the requests of one tick get their responses together.
      const kv = connect(runtime, { faults: { minimumDelayMs: 2, maximumDelayMs: 2 } })
      const queue = new Queue(kv, 'work', { runtime })
      for (let added = 0; added < jobs; added += 64) await addMany(queue, 64, (at) => options?.(added + at) ?? {})
      const used = meter(kv)
      let runs = 0
      const workers = concurrencies.map((concurrency) => queue.work(() => runs++, { concurrency }))
      await until(() => runs >= jobs)
      await Promise.all(workers.map((worker) => worker.close()))
      expect([runs, await queue.count()]).to.deep.equal([jobs, 0])
      return { writes: used.writes / jobs, gets: used.gets / jobs, lostClaims: used.lostClaims / jobs }
    })

  it('costs a single worker about one write for each job, and far less with a high concurrency', async () => {
    const [one, many] = [await costsOf(640, [1]), await costsOf(1280, [64])]
    expect(one.writes).to.be.below(1.2)
    expect(one.gets).to.be.below(0.15)
    expect(many.writes).to.be.below(0.15)
    expect(many.lostClaims).to.equal(0)
  })

  it('keeps its order with a single worker, even if a job is cancelled just before its claim', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      const jobs = Array.from({ length: 100 }, (_, at) => at)
      for (const job of jobs) await queue.add(job, { id: `${job}` })
      const runs: number[] = []
      await using _worker = queue.work(({ data }) => runs.push(data) === 1 && queue.cancel('1'))
      await until(() => runs.length === 99)
      expect(runs).to.deep.equal(jobs.filter((job) => job !== 1))
    }))

  it('is divided among competing workers', async () => {
    expect((await costsOf(1920, [8, 8, 8], () => ({ near: '{tenant}' }))).lostClaims).to.be.below(0.25)
  })
})

describe('a batch of writes', () => {
  it('gives each write the result that it would have had alone', () =>
    simulate(async ({ runtime, connect }) => {
      const batcher = new WriteBatcher(connect(runtime, { maxValueBytes: 5 }), runtime)
      const create = (key: string, value = '') =>
        batcher.write(key, { if: [{ key, absent: true }], then: [{ put: key, value }] }).then(
          ({ succeeded }) => succeeded,
          ({ code }) => code,
        )
      expect(await Promise.all([create('{a}1'), create('{a}1')])).to.have.members([true, false])
      expect(await Promise.all([create('{a}1'), create('{a}2')])).to.deep.equal([false, true])
      expect(await Promise.all([create('{a}3'), create('{a}4', 'too large')])).to.deep.equal([true, 'VALUE_TOO_LARGE'])
    }))
})
