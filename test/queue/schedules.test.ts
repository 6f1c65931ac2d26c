/** Tests stored schedules through the public calls, in simulated time. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/index.js'
import type { QueueOptions, Store } from '../../src/queue/index.js'
import { Queue } from '../../src/queue/index.js'
import { openMemory } from '../../src/testing/index.js'
import type { ModelKVOptions } from '../../src/testing/model-kv.js'
import { failureOf } from '../support/conditions.js'
import { all, type Simulation, simulate } from './support/simulation.js'

const [minuteMs, hourMs, dayMs] = [60_000, 3_600_000, 86_400_000]
const yearMs = 365 * dayMs
const everySecond = '* * * * * *'

/** Opens a store in memory at midnight. `jobs` gets the hour of each job's occurrence, counted from then. */
async function openAtMidnight(options?: QueueOptions) {
  const store = await openMemory()
  await store.advance(dayMs - (store.now() % dayMs))
  const startMs = store.now()
  const queue = new Queue<string>(store.kv, 'reports', options)
  const [jobs, errors]: [string[], string[]] = [[], []]
  const work = () =>
    queue.work(
      ({ data, occurrence }) => jobs.push(`${data} ${occurrence ? (occurrence.atMs - startMs) / hourMs : '-'}`),
      {
        onError: (error) => errors.push((error as Error).message),
      },
    )
  return { store, startMs, queue, jobs, errors, work, [Symbol.asyncDispose]: () => store.close() }
}

/** Starts a simulated process with a clock of its own. `jobs` gets the occurrence of each job that it runs. */
function start({ runtime, connect }: Simulation, name: string, aheadMs = 0, options?: Partial<ModelKVOptions>) {
  const process = runtime.process(name)
  process.setWallClock(aheadMs)
  const queue = new Queue<string>(connect(process, options), 'reports', { runtime: process })
  const [jobs, errors]: [number[], Error[]] = [[], []]
  const work = () =>
    queue.work(({ occurrence }) => jobs.push(occurrence!.atMs), { onError: (error) => errors.push(error as Error) })
  return { process, queue, jobs, errors, work }
}

/** Records the transactions of a store, and the scans of its timers. */
function recordRequests(kv: Store) {
  const requests = { scans: 0, transactions: 0, running: 0, mostRunning: 0 }
  const [scan, transaction] = [kv.scan.bind(kv), kv.transaction.bind(kv)]
  kv.scan = (options) => {
    if (String(options?.lt).includes('/cron')) requests.scans++
    return scan(options)
  }
  kv.transaction = (run, options) => {
    requests.transactions++
    requests.mostRunning = Math.max(requests.mostRunning, ++requests.running)
    return transaction(run, options).finally(() => requests.running--)
  }
  return requests
}

describe('a stored schedule', () => {
  it('adds one job for each day of a week, with three workers, until it is removed', async () => {
    await using site = await openAtMidnight()
    const { store, startMs, queue, jobs, work } = site
    work()
    await queue.schedule('daily', { cron: '0 6 * * *', data: 'a' })
    work()
    work()
    expect(await queue.schedules()).to.deep.equal([
      { id: 'daily', cron: '0 6 * * *', timezone: 'UTC', data: 'a', missed: 'latest', nextMs: startMs + 6 * hourMs },
    ])
    await store.advance(6 * hourMs - 1)
    expect(jobs).to.deep.equal([])
    await store.advance(1)
    expect(jobs).to.deep.equal(['a 6'])
    await store.advance(7 * dayMs)
    expect(jobs).to.deep.equal([6, 30, 54, 78, 102, 126, 150, 174].map((hour) => `a ${hour}`))
    expect([await queue.unschedule('daily'), await queue.unschedule('daily')]).to.deep.equal([true, false])
    await store.advance(7 * dayMs)
    expect([jobs.length, await store.kv.count()]).to.deep.equal([8, 0])
  })

  it('refuses invalid arguments, and stores nothing', async () => {
    await using site = await openAtMidnight()
    const valid = { cron: '@daily', data: 'a' }
    const refused: [unknown, unknown, RegExp][] = [
      ...[7, '', 'a{b}', 'a'.repeat(201), '\ud800'].map((id): [unknown, unknown, RegExp] => [id, valid, /`id`/]),
      ['a', undefined, /`cron`/],
      ['a', { ...valid, cron: '0 0 30 2 *' }, /`cron`/],
      ['a', { ...valid, timezone: 'Berlin' }, /`timezone`/],
      ['a', { ...valid, tz: 'Europe/Berlin' }, /tz/],
      ['a', { ...valid, missed: 'never' }, /`missed`/],
      ['a', { ...valid, data: new Set() }, /data/],
      ['a', { ...valid, data: 'a'.repeat(1_000_000) }, /limit/],
      ['a', { ...valid, group: '{a}' }, /`group`/],
    ]
    for (const [id, options, message] of refused) {
      const error = await failureOf(site.queue.schedule(id as never, options as never))
      expect(error, String(message))
        .to.be.instanceOf(InvalidArgumentError)
        .with.property('message')
        .that.matches(message)
    }
    expect(await site.store.kv.count()).to.equal(0)
  })

  for (const [missed, lateMs, hours] of [
    ['all', 30 * minuteMs, [1, 2, 3, 4]],
    ['latest', 30 * minuteMs, [3, 4]],
    ['skip', minuteMs + 1, [4]],
    ['skip', minuteMs, [3, 4]],
  ] as const)
    it(`runs the hours ${hours} with '${missed}' if the first worker starts ${lateMs} ms after hour 3`, async () => {
      await using site = await openAtMidnight()
      const { store, queue, jobs, work } = site
      await queue.schedule('hourly', { cron: '@hourly', data: 'old' })
      await store.advance(3 * hourMs + lateMs)
      await queue.schedule('hourly', { cron: '@hourly', data: 'new', missed })
      const before = await all(store.kv.scan())
      await queue.schedule('hourly', { cron: '@hourly', data: 'new', missed })
      expect(await all(store.kv.scan()), 'an unchanged call writes nothing').to.deep.equal(before)
      work()
      await store.advance(hourMs)
      expect(jobs).to.deep.equal(hours.map((hour) => `new ${hour}`))
    })

  it('adds one job after a year of missed seconds, and each job after a short delay', async () => {
    await using site = await openAtMidnight()
    const { store, queue, jobs, work } = site
    await queue.schedule('often', { cron: everySecond, data: 'a' })
    await store.advance(yearMs)
    const worker = work()
    await store.advance(999)
    expect(jobs).to.deep.equal([`a ${yearMs / hourMs}`])
    await worker.close()
    await store.advance(30_000)
    work()
    await store.advance(0)
    expect(jobs).to.have.length(31)
  })

  it('applies a new pattern from the time of the change, and keeps the occurrences that were due', async () => {
    await using site = await openAtMidnight()
    const { store, queue, jobs, work } = site
    for (const cron of ['0 * * * *', '30 * * * *', '15 * * * *']) {
      await queue.schedule('a', { cron, data: 'a', missed: 'all' })
      await store.advance(2 * hourMs)
    }
    work()
    await store.advance(1)
    await queue.schedule('a', { cron: '15 * * * *', timezone: 'Asia/Kolkata', data: 'a' })
    await store.advance(hourMs)
    expect(jobs).to.deep.equal([1, 2, 2.5, 3.5, 4.25, 5.25, 6.75].map((hour) => `a ${hour}`))
  })

  for (const missed of ['latest', 'skip'] as const)
    it(`loses no occurrence to a full queue with '${missed}', and applies that rule again afterwards`, async () => {
      await using site = await openAtMidnight({ maxJobs: 1 })
      const { store, queue, jobs, errors, work } = site
      await queue.schedule('hourly', { cron: '@hourly', data: 'a', missed })
      await queue.add('blocker', { delayMs: 3.5 * hourMs })
      const requests = recordRequests(store.kv)
      const worker = work()
      await store.advance(3.4 * hourMs)
      expect(jobs).to.deep.equal([])
      expect(requests.transactions).to.be.below(700)
      await store.advance(0.4 * hourMs)
      await worker.close()
      await store.advance(2.2 * hourMs)
      work()
      await store.advance(1)
      expect([jobs, errors]).to.deep.equal([['blocker -', 'a 1', 'a 2', 'a 3', 'a 6'], []])
    })

  it('waits while its job group is full, delays no other schedule, and then runs in order', async () => {
    await using site = await openAtMidnight({ maxJobs: 2 })
    const { store, queue, jobs, errors, work } = site
    await queue.configure({ group: 'acme', paused: true })
    await queue.schedule('a', { cron: '@hourly', data: 'a', group: 'acme' })
    await queue.schedule('b', { cron: '0 5 * * *', data: 'b' })
    work()
    await store.advance(5.5 * hourMs)
    const [a] = await queue.schedules()
    expect([jobs, a!.group, a!.nextMs < store.now()]).to.deep.equal([['b 5'], 'acme', true])
    await queue.configure({ group: 'acme', paused: false })
    await store.advance(5 * minuteMs)
    expect([jobs, errors]).to.deep.equal([['b 5', 'a 1', 'a 2', 'a 3', 'a 4', 'a 5'], []])
  })

  it('gives its jobs the retry options of the object that has stored it', async () => {
    await using store = await openMemory()
    await new Queue(store.kv, 'reports', { maxAttempts: 2 }).schedule('a', { cron: '@daily', data: 'a' })
    const queue = new Queue(store.kv, 'reports')
    queue.work(() => Promise.reject(new Error('The report fails')))
    await store.advance((await queue.schedules())[0]!.nextMs - store.now() + hourMs)
    expect((await all(queue.failed())).map(({ attempt }) => attempt)).to.deep.equal([2])
  })

  it('runs beside schedules that cannot be processed, reports each once, and lets them be repaired', async () => {
    await using site = await openAtMidnight()
    const { store, queue, jobs, errors, work } = site
    const ids = Array.from({ length: 70 }, (_, index) => `broken ${index}`)
    for (const id of [...ids, 'foreign', 'gone', 'good'])
      await queue.schedule(id, { cron: '@hourly', timezone: 'Etc/UTC', data: id })
    const stored = store.kv.view('queues/reports/cron/', 'text')
    for (const id of ids) await stored.put(`{${id}}`, '{}')
    await stored.update('{foreign}', (entry) => entry!.value.replace('Etc/UTC', 'Mars/Tharsis'))
    await stored.delete('{gone}')
    const requests = recordRequests(store.kv)
    work()
    await store.advance(hourMs + 5 * minuteMs)
    expect(jobs).to.deep.equal(['good 1'])
    expect(errors).to.have.length(71)
    expect(errors.join())
      .to.match(/"broken 7" of queue "reports" is unreadable/)
      .and.match(/"foreign".*Mars\/Tharsis/)
    expect(requests.transactions).to.be.below(71 * 15)
    expect(await failureOf(queue.schedules())).to.include({ code: 'MALFORMED' })

    for (const id of [...ids.slice(1), 'foreign']) expect(await queue.unschedule(id)).to.equal(true)
    await queue.schedule(ids[0]!, { cron: '@hourly', data: 'repaired' })
    await store.advance(hourMs)
    expect(jobs).to.have.members(['good 1', 'good 2', 'repaired 2'])
    expect(await store.kv.count({ prefix: 'queues/reports/cron-due/' })).to.equal(2)
  })

  it('takes turns with the others if it has much to catch up', async () => {
    await using site = await openAtMidnight()
    const { store, queue, work } = site
    for (let index = 0; index < 9; index++)
      await queue.schedule(`${index}`, { cron: everySecond, data: 'a', missed: 'all' })
    await store.advance(5 * minuteMs)
    const watch = store.kv.view('queues/reports/cron/').watch()
    await watch.ready
    work()
    const steps = new Map<string, number>()
    for await (const event of watch)
      if (event.type === 'put' && steps.set(event.key, (steps.get(event.key) ?? 0) + 1).size === 9) break
    expect(Math.max(...steps.values())).to.be.at.most(100)
  })

  it('goes on while the transactions of other schedules get no response', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<string>(kv, 'reports', { runtime })
      for (let index = 0; index < 9; index++) await queue.schedule(`${index}`, { cron: everySecond, data: 'a' })
      const transaction = kv.transaction.bind(kv)
      let stalled = 0
      kv.transaction = (run, options) => (stalled++ < 8 ? new Promise(() => {}) : transaction(run, options))
      let jobs = 0
      await using _worker = queue.work(() => jobs++)
      await runtime.sleep(10_500)
      expect(jobs).to.equal(10)
    }))

  it('gets a lost timer back from an unchanged call', async () => {
    await using site = await openAtMidnight()
    const { store, queue, jobs, work } = site
    await queue.schedule('a', { cron: '@hourly', data: 'a' })
    await store.kv.clear({ prefix: 'queues/reports/cron-due/' })
    work()
    await store.advance(hourMs + 1)
    await queue.schedule('a', { cron: '@hourly', data: 'a' })
    await store.advance(1)
    expect(jobs).to.deep.equal(['a 1'])
  })

  it('costs no request until it is due, and many are worked off a few at a time', () =>
    simulate(async ({ runtime, kv, connect, until }) => {
      const client = connect(runtime)
      const requests = recordRequests(client)
      const ids = new Set<string>()
      const queue = new Queue<string>(kv, 'reports', { runtime })
      await using _worker = new Queue(client, 'reports', { runtime }).work(
        ({ occurrence }) => ids.add(occurrence!.schedule).size,
        { concurrency: 20 },
      )
      await runtime.sleep(minuteMs)
      expect(requests).to.include({ scans: 1, transactions: 0 })
      const cron = `${new Date(runtime.wallClockMs() + 3 * minuteMs).getUTCMinutes()} * * * *`
      for (let index = 0; index < 200; index++) await queue.schedule(`${index}`, { cron, data: 'a' })
      await runtime.sleep(minuteMs)
      expect(requests).to.include({ scans: 1, transactions: 0 })
      await until(() => ids.size === 200)
      expect(requests).to.include({ transactions: 200, mostRunning: 8 })
    }))

  it('has exactly one job for each occurrence although workers die, clocks go back and replies are lost', () =>
    simulate(async (simulation) => {
      const { runtime, kv, until } = simulation
      const queue = new Queue<string>(kv, 'reports', { runtime })
      await queue.schedule('a', { cron: everySecond, data: 'a', missed: 'all' })
      const firstMs = (await queue.schedules())[0]!.nextMs
      const faults = { maximumDelayMs: 30, requestLost: 0.1, replyLost: 0.2, refused: 0.05, slow: 0.05, slowMs: 1000 }
      /** A job may run twice, but an occurrence must not have two jobs. */
      const occurrences = new Map<string, number>()
      const work = (each: Queue<string>) =>
        each.work(({ id, occurrence }) => occurrences.set(id, occurrence!.atMs).size, { concurrency: 5, onError() {} })
      for (let round = 0; round < 6; round++) {
        const hosts = [0, 1, 2].map((index) =>
          start(simulation, `${round} ${index}`, 0, { faults, requestTimeoutMs: 300 }),
        )
        for (const host of hosts) work(host.queue)
        for (const { process, queue } of hosts) {
          await runtime.sleep(5000 * runtime.random())
          process.setWallClock(-20_000)
          const cron = runtime.random() < 0.5 ? everySecond : '0-59 * * * * *'
          await queue.schedule('a', { cron, data: 'b', missed: 'all' }).catch(() => {})
          await runtime.sleep(1000 * runtime.random())
          process.pause()
        }
      }
      await using _worker = work(queue)
      await runtime.sleep(20_000)
      await queue.unschedule('a')
      await until(async () => (await queue.count()) === 0)
      const times = [...occurrences.values()].sort()
      expect(times.length).to.be.above(30)
      expect(times).to.deep.equal(times.map((_, index) => firstMs + 1000 * index))
    }))
})

describe('a stored schedule and wrong clocks', () => {
  const everyMinute = { cron: '* * * * *', data: 'a' }

  it('has its job within five seconds after the clock has jumped forward', () =>
    simulate(async (simulation) => {
      const { process, queue, jobs, work } = start(simulation, 'only')
      await queue.schedule('a', { cron: '@daily', data: 'a' })
      await using _worker = work()
      await simulation.runtime.sleep(10_000)
      process.setWallClock(dayMs)
      await simulation.runtime.sleep(5000)
      expect(jobs).to.have.length(1)
    }))

  it('gets no jobs for the time before it existed from a worker whose clock is a year behind', () =>
    simulate(async (simulation) => {
      const [right, behind] = [start(simulation, 'right'), start(simulation, 'behind', -yearMs)]
      await right.queue.schedule('a', { ...everyMinute, missed: 'all' })
      const { nextMs } = (await right.queue.schedules())[0]!
      await using _first = behind.work()
      await simulation.runtime.sleep(1000)
      await using _second = right.work()
      await simulation.runtime.sleep(2 * minuteMs)
      expect([...right.jobs, ...behind.jobs]).to.have.members([nextMs, nextMs + minuteMs])
      expect(behind.errors).to.deep.equal([])
    }))

  it('gets no jobs for the past if it is changed from a clock that is a year behind', () =>
    simulate(async (simulation) => {
      const [right, behind] = [start(simulation, 'right'), start(simulation, 'behind', -yearMs)]
      await right.queue.schedule('a', { cron: '@daily', data: 'a' })
      await behind.queue.schedule('a', { ...everyMinute, missed: 'all' })
      await using _worker = right.work()
      await simulation.runtime.sleep(2 * minuteMs)
      expect(right.jobs).to.have.length(2)
    }))

  it('repeats no occurrence if it is changed after the clock has gone back by an hour', () =>
    simulate(async (simulation) => {
      const { process, queue, jobs, work } = start(simulation, 'only')
      await queue.schedule('a', { cron: everySecond, data: 'a' })
      await using _worker = work()
      await simulation.runtime.sleep(5500)
      process.setWallClock(-hourMs)
      await queue.schedule('a', { cron: '0-59 * * * * *', data: 'a' })
      await simulation.runtime.sleep(5000)
      expect([jobs.length, (await queue.schedules())[0]!.nextMs]).to.deep.equal([5, jobs[4]! + 1000])
    }))

  it('waits after a job from a clock that is a year ahead, and can be set again', () =>
    simulate(async (simulation) => {
      const { runtime, until } = simulation
      const { process, queue, jobs, work } = start(simulation, 'only')
      await queue.schedule('a', everyMinute)
      process.setWallClock(yearMs)
      await using _worker = work()
      await until(() => jobs.length === 1)
      process.setWallClock(-yearMs)
      await runtime.sleep(2 * minuteMs)
      expect(jobs).to.have.length(1)

      await queue.unschedule('a')
      await queue.schedule('a', everyMinute)
      await runtime.sleep(2 * minuteMs)
      expect(jobs).to.have.length(3)
    }))
})
