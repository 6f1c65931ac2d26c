/** Tests what queue workers log and count, with and without a logger, on each kind of store. */
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { hostname, tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { pino } from 'pino'
import { type Logger, openLocal } from '../../src/index.js'
import { Queue, RetryLater, UnrecoverableError } from '../../src/queue/index.js'
import { statusFetchHandler } from '../../src/status/index.js'
import { openMemory } from '../../src/testing/index.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { withWarnings } from '../support/warnings.js'

const fail = () => Promise.reject(new Error('no such mailbox'))
const failForGood = () => Promise.reject(new UnrecoverableError('no such mailbox'))
const addMany = (queue: Queue<number>, length: number) =>
  Promise.all(Array.from({ length }, (_, index) => queue.add(index)))
const loggerOf = (log: (line: string) => unknown): Logger => ({ info() {}, warn: log, error: log })

/** Runs a test on a store in memory. `advance` moves its clock, and resolves to the lines that are new. */
function inMemory(run: (kv: Awaited<ReturnType<typeof openMemory>>['kv'], advance: Advance) => Promise<void>) {
  return withWarnings('QUORATE_QUEUE_JOB', async (messages) => {
    await using store = await openMemory()
    let seen = 0
    await run(store.kv, async (durationMs) => {
      await store.advance(durationMs)
      await new Promise((resolve) => process.nextTick(resolve))
      const lines = messages.slice(seen)
      seen = messages.length
      return lines
    })
  })
}
type Advance = (durationMs: number) => Promise<string[]>

describe('the log of a queue without a logger', () => {
  it('has a line for each failed attempt and for the dead letter, without the data', () =>
    inMemory(async (kv, advance) => {
      const queue = new Queue(kv, 'mail', { maxAttempts: 2 })
      await queue.add('secret', { id: 'welcome' })
      await using _ = queue.work(fail)
      const lines = await advance(5000)
      expect(lines.map((line) => line.replace(/\d+ ms/, 'N ms'))).to.deep.equal([
        'quorate: Job "welcome" of queue "mail" failed in attempt 1, and will be retried in N ms: no such mailbox',
        'quorate: Job "welcome" of queue "mail" failed in attempt 2, and is now a dead letter: no such mailbox',
      ])
    }))

  it('has no line for a job that completes or is deferred', () =>
    inMemory(async (kv, advance) => {
      const queue = new Queue(kv, 'mail', { keepResultMs: 60_000 })
      const id = await queue.add(0)
      await using _ = queue.work(({ attempt }) => {
        if (attempt === 1) throw new RetryLater({ delayMs: 100 })
      })
      expect(await advance(20_000)).to.deep.equal([])
      expect(await queue.get(id)).to.include({ state: 'completed' })
    }))

  it('escapes whatever could forge a line or control a terminal', () =>
    inMemory(async (kv, advance) => {
      const hostile = 'a\nquorate: b\r\u001b[2J\u009b\u2028\u202e'
      const queue = new Queue<number>(kv, hostile)
      await queue.add(0, { id: hostile })
      await addMany(queue, 10)
      await using _ = queue.work(() => Promise.reject(new UnrecoverableError(hostile)))
      const lines = await advance(10_000)
      expect(lines).to.have.length(11)
      for (const line of lines) expect(line).to.match(/^[ -~]+$/)
    }))

  it('is limited for each queue, keeps room for dead letters, and reports the rest without a further failure', () =>
    inMemory(async (kv, advance) => {
      const [busy, quiet] = ['busy', 'quiet'].map((name) => new Queue<number>(kv, name, { retryAfterMs: 3_600_000 }))
      const handler = ({ data }: { data: number }) => (data < 0 ? failForGood() : fail())
      await addMany(busy!, 25)
      await using _busy = busy!.work(handler)
      await using _quiet = quiet!.work(handler)
      expect(await advance(1000)).to.have.length(10)
      await Promise.all([busy!.add(0), busy!.add(-1), quiet!.add(0)])
      const lines = await advance(1000)
      expect(lines.map((line) => line.match(/busy|quiet|retried|dead letter/g)!.join(' '))).to.have.members([
        'busy dead letter',
        'quiet retried',
      ])
      expect(await advance(10_000)).to.deep.equal(['quorate: 16 more failed attempts of queue "busy" went unlogged'])
      await addMany(busy!, 10)
      expect(await advance(60_000)).to.have.length(10)
    }))

  it('reports the rest when the worker closes, and only once', () =>
    inMemory(async (kv, advance) => {
      const queue = new Queue<number>(kv, 'mail')
      await addMany(queue, 11)
      const worker = queue.work(failForGood)
      expect(await advance(1000)).to.have.length(10)
      await worker.close()
      expect(await advance(0)).to.deep.equal(['quorate: 1 more dead letter of queue "mail" went unlogged'])
      expect(await advance(60_000)).to.deep.equal([])
    }))
})

describe('the attempts of a real store', () => {
  let location: string
  beforeEach(() => {
    location = mkdtempSync(join(tmpdir(), 'quorate-test-'))
  })
  afterEach(() => rmSync(location, { recursive: true }))

  it("are on the standard error of a newcomer's program", async () => {
    const program = `
      import { open } from 'quorate'
      import { Queue } from 'quorate/queue'
      await using store = await open({ location: process.argv[1], env: {} })
      const queue = new Queue(store.kv, 'mail', { maxAttempts: 1 })
      const ids = await Promise.all(Array.from({ length: 30 }, () => queue.add('secret')))
      await using worker = queue.work(({ data }) => data.send())
      while ((await queue.counts()).failed < ids.length);`
    const cwd = fileURLToPath(new URL('../../../', import.meta.url))
    const args = ['--input-type=module', '--eval', program, location]
    const { stdout, stderr } = await promisify(execFile)(process.execPath, args, { cwd })
    expect(stdout).to.equal('')
    expect(stderr).to.match(/quorate node local: Job ".*" of queue "mail" failed .*: data.send is not a function\n/)
    expect(stderr).to.not.include('secret')
    const counts = [...stderr.matchAll(/(\d+) more dead letter|now a dead letter/g)].map(([, n = 1]) => Number(n))
    expect(counts.reduce((sum, count) => sum + count)).to.equal(30)
  })

  it('go to pino with their fields, and neither into a warning nor into the status', () =>
    withWarnings('QUORATE_QUEUE_JOB', async (warnings) => {
      const lines: Record<string, unknown>[] = []
      const stream = { write: (line: string) => void lines.push(JSON.parse(line)) }
      const logger = pino({ base: null, timestamp: false }, stream)
      const cluster = await TestCluster.open(1, { node: { logger, thread: true } })
      await using _cluster = { [Symbol.asyncDispose]: () => cluster.close() }
      const node = cluster.nodes.get('n1')!
      const queue = new Queue(node.kv, 'mail', { maxAttempts: 2, retryAfterMs: 1 })
      await queue.add(0, { id: 'welcome' })
      await using _ = queue.work(fail)
      await until(() => lines.some(({ code }) => code === 'QUEUE_DEAD_LETTER'))
      const common = { node: 'n1', queue: 'mail', job: 'welcome' }
      expect(lines.filter(({ queue }) => queue).map(({ msg: _, ...fields }) => fields)).to.deep.equal([
        { level: 40, code: 'QUEUE_ATTEMPT_FAILED', attempt: 1, ...common },
        { level: 50, code: 'QUEUE_DEAD_LETTER', attempt: 2, ...common },
      ])
      expect(JSON.stringify(await node.clusterStatus())).to.not.include('mailbox')
      expect(warnings).to.deep.equal([])
    }))

  it("go to a client's logger, and name the client as the worker", async () => {
    const lines: string[] = []
    const cluster = await TestCluster.open(1)
    await using _cluster = { [Symbol.asyncDispose]: () => cluster.close() }
    await using client = await cluster.openClient({ logger: loggerOf((line) => lines.push(line)) })
    const queue = new Queue(client.kv, 'mail')
    await queue.add(0, { id: 'a' })
    await using _ = queue.work(async ({ id }) => {
      throw new UnrecoverableError((await queue.get(id))!.worker!)
    })
    await until(() => lines.some((line) => line.includes('dead letter')))
    const worker = `${client.id} on ${hostname()}, pid ${process.pid}`
    expect(lines).to.include(
      `quorate node ${client.id}: Job "a" of queue "mail" failed in attempt 1, and is now a dead letter: ${worker}`,
    )
  })

  it('go on if the logger throws or rejects', async () => {
    let calls = 0
    const logger = loggerOf(() => (++calls % 2 === 0 ? fail() : JSON.parse('')))
    await using store = await openLocal({ location, logger })
    const queue = new Queue<number>(store.kv, 'mail')
    await addMany(queue, 4)
    const errors: unknown[] = []
    await using _ = queue.work(failForGood, { onError: (error) => errors.push(error) })
    await until(async () => calls >= 4 && (await queue.counts()).failed === 4)
    expect(errors).to.deep.equal([])
  })

  /** Returns a function that scrapes the counters, as `QUEUE OUTCOME` and their values. */
  function countersOf(store: Parameters<typeof statusFetchHandler>[0]) {
    const handler = statusFetchHandler(store)
    return async () => {
      const text = await (await handler(new Request('http://localhost/metrics'))).text()
      const series = text.matchAll(/^quorate_queue_attempts_total\{queue="(.*)",outcome="(.*)"\} (\d+)$/gm)
      return Object.fromEntries(series.map(([, queue, outcome, count]) => [`${queue} ${outcome}`, Number(count)]))
    }
  }

  it('are counted by outcome, in series that start at 0 with the worker', async () => {
    await using store = await openLocal({ location, logger: loggerOf(() => {}) })
    const scrape = countersOf(store)
    const queue = new Queue<string>(store.kv, 'mail', { maxAttempts: 3, retryAfterMs: 1 })
    const hanging = Promise.withResolvers<void>()
    const worker = queue.work(async ({ data, attempt }, { signal }) => {
      if (data === 'fail') await fail()
      if (data === 'defer' && attempt <= 3) throw new RetryLater({ delayMs: 1 })
      if (data !== 'hang') return
      hanging.resolve()
      await new Promise((_, reject) => signal.addEventListener('abort', reject))
    })
    const counts = (...values: number[]) => {
      const outcomes = ['completed', 'failed', 'dead-lettered', 'deferred', 'interrupted']
      return Object.fromEntries(outcomes.map((outcome, index) => [`mail ${outcome}`, values[index]]))
    }
    expect(await scrape()).to.deep.equal(counts(0, 0, 0, 0, 0))
    const [hung] = await Promise.all(['hang', 'fail', 'defer', 'ok', 'ok', 'ok'].map((data) => queue.add(data)))
    await hanging.promise
    await queue.cancel(hung!)
    await until(async () => (await queue.count()) === 0)
    await worker.close()
    expect(await scrape()).to.deep.equal(counts(4, 2, 1, 3, 1))
  })

  it('are counted under a limited number of names', async () => {
    await using store = await openLocal({ location })
    for (let index = 0; index < 501; index++) await new Queue(store.kv, `q${index}`).work(() => {}).close()
    const queue = new Queue(store.kv, 'late')
    const id = await queue.add(0, { id: 'a' })
    const worker = queue.work(() => {})
    await queue.result(id).finally(() => worker.close())
    const counters = await countersOf(store)()
    expect(Object.keys(counters)).to.have.length(501 * 5)
    expect(counters).to.include({ 'q499 completed': 0, '{other} completed': 1 })
  })
})
