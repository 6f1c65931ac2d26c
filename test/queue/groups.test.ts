/** Tests job groups in simulated time: their order, places, limits and pauses, and the calls for one of their jobs. */
import { expect } from 'chai'
import type { KV } from '../../src/kv/kv.js'
import { type AddOptions, Queue, RetryLater, UnrecoverableError } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { all, overriding, simulate } from './support/simulation.js'

const range = (length: number) => Array.from({ length }, (_, at) => at)
const keysOf = async (kv: KV) =>
  (await all(kv.scan({ prefix: 'queues/' }))).map(({ key }) => Buffer.from(key).toString())

describe('the jobs of a group', () => {
  it('run in order and one at a time, through failures, deferrals and several workers, and leave no key', () =>
    simulate(async ({ runtime, kv, connect, until }) => {
      const open = () => new Queue<number>(connect(runtime), 'work', { runtime, retryAfterMs: 20, maxAttempts: 99 })
      const groups = ['a', 'b', 'c/d', 'ü']
      const done = new Map(groups.map((group) => [group, [] as number[]]))
      const running = new Set<string>()
      let overlaps = 0
      const workers = range(3).map(() =>
        open().work(
          async ({ data, group }) => {
            overlaps += Number(running.has(group!))
            running.add(group!)
            await runtime.sleep(10 * runtime.random())
            running.delete(group!)
            const dice = runtime.random()
            if (dice < 0.3) throw dice < 0.2 ? new Error('again') : new RetryLater({ delayMs: 30 })
            done.get(group!)!.push(data)
          },
          { concurrency: 4 },
        ),
      )
      const producer = open()
      // The calls of a burst are not awaited, and some have a write of their own.
      for (const burst of range(6)) {
        const optionsOf = (at: number) => (at === 4 ? { timeoutMs: 9000 } : {})
        const add = (group: string, at: number) => producer.add(10 * burst + at, { group, ...optionsOf(at) })
        await Promise.all(groups.flatMap((group) => range(10).map((at) => add(group, at))))
        await runtime.sleep(burst === 2 ? 5000 : 20)
      }
      await until(async () => (await producer.count()) === 0)
      await Promise.all(workers.map((worker) => worker.close()))
      expect([overlaps, ...done.values()]).to.deep.equal([0, ...groups.map(() => range(60))])
      expect(await keysOf(kv)).to.deep.equal([])
    }))

  it('take turns with other groups and with a backlog of other jobs', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      const add = (count: number, data: string, options: AddOptions) =>
        Promise.all(range(count).map(() => queue.add(data, options)))
      await add(2000, 'plain', {})
      await add(500, 'big', { group: 'big' })
      await add(20, 'small', { group: 'small' })
      const started: string[] = []
      await using _worker = queue.work(({ data }) => void started.push(data))
      await until(() => started.length > 200)
      expect(started.lastIndexOf('small')).to.be.within(60, 160)
      expect(started.slice(0, 200).filter((data) => data === 'plain').length).to.be.within(95, 150)
    }))

  it('cost an idle worker no more requests when there are many groups', () =>
    simulate(async ({ runtime, kv, connect, until }) => {
      const requestsBeside = async (groups: number) => {
        const own = connect(runtime)
        let requests = 0
        for (const call of ['scan', 'get', 'txn'] as const) {
          const original = own[call].bind(own) as (...all: unknown[]) => never
          own[call] = (...all: unknown[]) => {
            requests++
            return original(...all)
          }
        }
        const queue = new Queue(kv, `work-${groups}`, { runtime })
        await Promise.all(range(2 * groups).map((at) => queue.add(0, { group: `${at % groups}` })))
        const defer = () => Promise.reject(new RetryLater({ delayMs: 3_600_000 }))
        await using _worker = new Queue(own, queue.name, { runtime }).work(defer, { concurrency: 50 })
        await until(async () => (await queue.counts()).delayed === groups)
        await runtime.sleep(1000)
        requests = 0
        await runtime.sleep(52_000)
        return requests
      }
      // A search every five seconds takes four scans: one for each kind of job, and one for the end of the delayed
      // ones.
      expect(await requestsBeside(2000)).to.be.within(40, 44)
    }))

  it('fill only their own group', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime, maxJobs: 5 })
      const addTen = async (group: string) => {
        const outcomes = await Promise.allSettled(range(10).map((at) => queue.add(at, { group })))
        return outcomes.map((outcome) => (outcome.status === 'fulfilled' ? 'added' : outcome.reason.code))
      }
      const expected = range(10).map((at) => (at < 5 ? 'added' : 'OVERLOADED'))
      expect([await addTen('a'), await addTen('b')]).to.deep.equal([expected, expected])
      await queue.add(0)
      let runs = 0
      // Two jobs of "a" end and pass their place on, which leaves the state of the group as it was.
      const worker = queue.work(({ group }) => (group === 'a' && ++runs > 2 ? new Promise(() => {}) : undefined))
      await until(() => runs === 3)
      expect((await addTen('a')).filter((outcome) => outcome === 'added')).to.have.lengthOf(2)
      await worker.close({ timeoutMs: 0 })
    }))

  it('are added exactly if their transaction commits, in the order of the calls, even without `await`', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<number>(kv, 'work', { runtime, maxJobs: 8 })
      await queue.add(0, { group: 'a' })
      const refused = kv.transaction(async (transaction) => {
        await queue.add(-1, { group: 'a', transaction })
        throw new Error('no')
      })
      expect(`${await failureOf(refused)}`).to.include('no')
      const addFrom = (first: number) =>
        kv.transaction((transaction) => {
          for (const at of range(4)) queue.add(first + at, { group: 'a', transaction }).catch(() => {})
        })
      await addFrom(1)
      expect(await failureOf(addFrom(5))).to.include({ code: 'OVERLOADED' })
      expect((await all(queue.list({ group: 'a' }))).map(({ data }) => data)).to.deep.equal(range(5))
    }))

  it('have ids of their own group, which every call accepts', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue<string, string>(kv, 'work', { runtime })
      const ids = [
        await queue.add('a', { group: 'a', id: '7' }),
        await queue.add('b', { group: 'b', id: '7' }),
        await queue.add('none', { id: '7' }),
      ]
      expect(ids).to.deep.equal(['a{}7', 'b{}7', '7'])
      const again = [queue.tryAdd('x', { group: 'a', id: '7' }), queue.tryAdd('x', { group: 'b', id: 'b{}7' })]
      const twice = range(2).map(() => queue.tryAdd('twice', { group: 'a', id: '8' }))
      expect(await Promise.all([...again, ...twice])).to.deep.equal([false, false, true, false])
      expect(await queue.get('a{}8')).to.include({ id: 'a{}8', group: 'a', state: 'waiting', data: 'twice' })
      await using _worker = queue.work(({ id, group, data }) => `${id} ${group} ${data}`)
      const results = await Promise.all([...ids, 'a{}8'].map((id) => queue.result(id)))
      expect(results).to.deep.equal(['a{}7 a a', 'b{}7 b b', '7 undefined none', 'a{}8 a twice'])
      expect(await queue.tryAdd('x', { group: 'a', id: '7' })).to.equal(false)
    }))

  it('refuse what would break their order or their ids', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const refusals: [AddOptions, string][] = [
        [{ group: '' }, '`group`'],
        [{ group: undefined as unknown as string }, '`group`'],
        [{ group: 'x'.repeat(201) }, '`group`'],
        [{ group: '{a}' }, '`group`'],
        [{ group: '\ud800' }, '`group`'],
        [{ group: 'a', id: '{b}7' }, '`id`'],
        [{ group: 'a', id: 'b{}7' }, '`id`'],
        [{ id: 'a{}7' }, 'pass `group` too'],
        [{ group: 'a', priority: 1 }, '`priority`'],
        [{ group: 'a', delayMs: 1 }, '`delayMs`'],
        [{ group: 'a', runAt: new Date(5e12) }, '`runAt`'],
        [{ group: 'a', id: '7', replace: true }, '`replace`'],
        [{ group: 'a', near: '{a}' }, '`near`'],
      ]
      for (const [options, text] of refusals) {
        const error = await failureOf(queue.add(1, options))
        expect(error, text).to.include({ code: 'INVALID_ARGUMENT' })
        expect(`${error}`).to.include(text)
      }
      expect(await keysOf(kv)).to.deep.equal([])
      await queue.add(1, { group: 'a' })
      const second = await queue.add(2, { group: 'a' })
      expect(`${await failureOf(queue.reschedule(second, { delayMs: 5 }))}`).to.include('waits for earlier jobs')
    }))

  it('pass their place on when they are cancelled or dead-lettered, and a retried one goes to the end', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      const ids = await Promise.all(range(6).map((at) => queue.add(at, { group: 'a' })))
      await kv.transaction((transaction) => Promise.all([0, 1, 3].map((at) => queue.cancel(ids[at]!, { transaction }))))
      const started: number[] = []
      await using _worker = queue.work(async ({ data }) => {
        if (started.push(data) === 1) throw new UnrecoverableError('no')
        if (data !== 4) return
        expect(await all(queue.failed())).to.have.nested.property('[0].group', 'a')
        await queue.retry(ids[2]!)
      })
      await until(async () => started.length === 4 && (await queue.count()) === 0)
      expect([started, await keysOf(kv)]).to.deep.equal([[2, 4, 5, 2], []])
    }))

  it('are not run after their cancellation, although a worker has read them ahead', () =>
    simulate(async ({ runtime, kv, connect, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      const ids = await Promise.all(range(20).map((at) => queue.add(at, { group: 'a' })))
      const started: number[] = []
      await using _worker = new Queue<number>(connect(runtime), 'work', { runtime }).work(async ({ data }) => {
        started.push(data)
        if (data === 5) for (const at of [6, 7, 9, 19]) await queue.cancel(ids[at]!)
      })
      await until(async () => (await queue.count()) === 0)
      expect([started, await keysOf(kv)]).to.deep.equal([range(19).filter((at) => ![6, 7, 9].includes(at)), []])
    }))

  it('are listed in their order when they are dead letters', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime, maxAttempts: 1 })
      await Promise.all(range(100).map((at) => queue.add(at, { group: 'a' })))
      await using _worker = queue.work(() => Promise.reject(new Error('no')))
      await until(async () => (await queue.count()) === 0)
      expect((await all(queue.failed())).map(({ data }) => data)).to.deep.equal(range(100))
    }))

  for (const how of ['cancelled', 'interrupted', 'timed out'] as const)
    it(`wait until the handler of one that was ${how} has ended, for at most \`leaseMs\``, () =>
      simulate(async ({ runtime, kv, until }) => {
        const queue = new Queue<number>(kv, 'work', { runtime, maxAttempts: 1 })
        for (const lingerMs of [3000, 60_000]) {
          const id = await queue.add(0, { group: 'a', jobTimeoutMs: how === 'timed out' ? 500 : undefined })
          await queue.add(1, { group: 'a' })
          const startedMs: number[] = []
          const run = () => (startedMs.push(runtime.nowMs()) === 1 ? runtime.sleep(lingerMs) : undefined)
          const worker = queue.work(run, { concurrency: 2 })
          await until(() => startedMs.length === 1)
          if (how === 'cancelled') await queue.cancel(id)
          if (how === 'interrupted') await queue.retry(id, { interrupt: true })
          await until(async () => (await queue.count()) === 0)
          const expectedMs = Math.min(lingerMs, 10_000)
          expect(startedMs[1]! - startedMs[0]!).to.be.within(expectedMs, expectedMs + 800)
          await worker.close({ timeoutMs: 0 })
        }
      }))

  for (const together of [false, true])
    it(`wait for each of several aborted handlers, which were cancelled ${together ? 'together' : 'in turn'}`, () =>
      simulate(async ({ runtime, kv, until }) => {
        const queue = new Queue<number>(kv, 'work', { runtime })
        await queue.configure({ group: 'a', concurrency: 2 })
        for (const lingerMs of [
          [2000, 5000],
          [5000, 2000],
          [2000, 60_000],
        ]) {
          const ids = await Promise.all(range(4).map((at) => queue.add(at, { group: 'a' })))
          const startedMs: number[] = []
          const run = ({ data }: { data: number }) => {
            startedMs.push(runtime.nowMs())
            return runtime.sleep(lingerMs[data] ?? 0)
          }
          const worker = queue.work(run, { concurrency: 4 })
          await until(() => startedMs.length === 2)
          const cancel = (options = {}) => Promise.all([0, 1].map((at) => queue.cancel(ids[at]!, options)))
          await (together ? kv.transaction((transaction) => cancel({ transaction })) : cancel())
          await until(async () => (await queue.count()) === 0)
          const expectedMs = Math.min(Math.max(...lingerMs), 10_000)
          expect(startedMs[2]! - startedMs[0]!).to.be.within(expectedMs, expectedMs + 500)
          await worker.close({ timeoutMs: 0 })
        }
      }))
})

describe('the settings of a group', () => {
  it('set its concurrency for all workers, also while they run', () =>
    simulate(async ({ runtime, kv, connect, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await Promise.all(['a', 'b'].flatMap((group) => range(900).map(() => queue.add(0, { group }))))
      const running = { a: 0, b: 0 }
      let most = { ...running }
      const workers = range(2).map(() =>
        new Queue(connect(runtime), 'work', { runtime }).work(
          async (job) => {
            const group = job.group as 'a' | 'b'
            most[group] = Math.max(most[group], ++running[group])
            await runtime.sleep(1000)
            running[group]--
          },
          { concurrency: 200 },
        ),
      )
      const measure = async (afterMs: number) => {
        await runtime.sleep(afterMs)
        most = { ...running }
        await runtime.sleep(700)
        return most
      }
      expect(await measure(0)).to.deep.equal({ a: 1, b: 1 })
      // No job ends during this measurement, so the call itself must give out the places.
      await queue.configure({ perGroup: { concurrency: 3 } })
      await runtime.sleep(60)
      expect(running).to.deep.equal({ a: 3, b: 3 })
      await queue.configure({ group: 'a', concurrency: 150 })
      expect(await measure(0)).to.deep.equal({ a: 150, b: 3 })
      await queue.configure({ group: 'a', concurrency: 2 })
      expect(await measure(1500)).to.deep.equal({ a: 2, b: 3 })
      expect(await queue.configuration({ group: 'a' })).to.deep.equal({ concurrency: 2 })
      await queue.configure({ group: 'a', concurrency: null })
      await queue.configure({ perGroup: null })
      expect(await measure(1500)).to.deep.equal({ a: 1, b: 1 })
      await queue.configure({ perGroup: { concurrency: 200 } })
      await until(async () => (await queue.count()) === 0)
      await Promise.all(workers.map((worker) => worker.close()))
      await queue.configure({ perGroup: null })
      expect(await keysOf(kv)).to.deep.equal([])
    }))

  it('pause it without holding up others, and keep its order', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      await queue.configure({ group: 'a', concurrency: 3 })
      for (const at of range(5)) await queue.add(at, { group: 'a' })
      await queue.configure({ group: 'a', paused: true, concurrency: null })
      await queue.configure({ group: 'new', paused: true })
      await queue.add(5, { group: 'a' })
      const cancelled = await queue.add(-1, { group: 'new' })
      await queue.add(100, { group: 'b' })
      const started: number[] = []
      await using _worker = queue.work(({ data }) => void started.push(data), { concurrency: 5 })
      await runtime.sleep(20_000)
      expect([started, (await queue.counts()).waiting]).to.deep.equal([[100], 7])
      await queue.cancel(cancelled)
      for (const group of ['a', 'new']) await queue.configure({ group, paused: false })
      await until(async () => (await queue.count()) === 0)
      expect([started, await keysOf(kv)]).to.deep.equal([[100, ...range(6)], []])
    }))

  it('keep the jobs that a pause has returned, although a later job ends first', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      await queue.configure({ group: 'a', concurrency: 3 })
      for (const at of range(5)) await queue.add(at, { group: 'a' })
      const ended: number[] = []
      await using _worker = queue.work(
        async ({ data, attempt }) => {
          if (data < 2 && attempt === 1) throw new RetryLater({ delayMs: 2000 })
          if (data === 2) await runtime.sleep(10_000)
          ended.push(data)
        },
        { concurrency: 3 },
      )
      await runtime.sleep(1000)
      await queue.configure({ group: 'a', paused: true, concurrency: null })
      await runtime.sleep(5000)
      await queue.configure({ group: 'a', paused: false })
      await until(() => ended.includes(4))
      expect(ended).to.deep.equal([2, 0, 1, 3, 4])
    }))

  for (const concurrency of [1, 20])
    it(`limit its rate for workers whose clocks disagree, with a concurrency of ${concurrency}`, () =>
      simulate(async ({ runtime, kv, connect, until }) => {
        const queue = new Queue(kv, 'work', { runtime })
        await queue.configure({ perGroup: { concurrency, rate: { max: 20, perMs: 1000 } } })
        await Promise.all(['a', 'b'].flatMap((group) => range(100).map(() => queue.add(0, { group }))))
        const starts = { a: [] as number[], b: [] as number[] }
        const workers = [0, 3_600_000].map((aheadMs) => {
          const own = overriding(runtime, { wallClockMs: () => runtime.wallClockMs() + aheadMs })
          const run = ({ group }: { group?: string }) => void starts[group as 'a' | 'b'].push(runtime.nowMs())
          return new Queue(connect(runtime), 'work', { runtime: own }).work(run, { concurrency: 10 })
        })
        await until(async () => (await queue.count()) === 0)
        await Promise.all(workers.map((worker) => worker.close()))
        for (const times of Object.values(starts)) {
          expect(Math.min(...times.slice(20).map((atMs, at) => atMs - times[at]!))).to.be.at.least(1000)
          expect(times.at(-1)! - times[0]!).to.be.below(6500)
        }
      }))

  it('do not delay it by the error of a clock that is ahead, also beside many groups that wait', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await queue.configure({ perGroup: { rate: { max: 1, perMs: 50_000 } } })
      await queue.configure({ group: 'a', rate: { max: 1, perMs: 20_000 } })
      const addTwo = (group: string) => Promise.all(range(2).map(() => queue.add(0, { group })))
      await addTwo('a')
      const ahead = overriding(runtime, { wallClockMs: () => runtime.wallClockMs() + 3 * 3_600_000 })
      const wrong = new Queue(kv, 'work', { runtime: ahead }).work(() => {})
      await runtime.sleep(1000)
      await wrong.close()
      await Promise.all(range(100).map((at) => addTwo(`other ${at}`)))
      const others = new Queue(kv, 'work', { runtime }).work(() => {}, { concurrency: 50 })
      await runtime.sleep(1000)
      await others.close()
      const startedMs: number[] = []
      await using _worker = queue.work(({ group }) => group === 'a' && startedMs.push(runtime.nowMs()))
      await until(() => startedMs.length === 1)
      expect(startedMs[0]).to.be.within(20_000, 22_000)
    }))

  it('apply a higher rate to the jobs that a lower one has delayed, and to no others', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<number>(kv, 'work', { runtime })
      const hourly = { max: 1, perMs: 3_600_000 }
      await queue.configure({ perGroup: { rate: hourly } })
      await queue.configure({ group: 'own', rate: hourly })
      for (const group of ['own', 'default', 'deferred']) for (const at of range(2)) await queue.add(at, { group })
      const started: string[] = []
      await using _worker = queue.work(({ group }) => {
        started.push(group!)
        if (group === 'deferred') throw new RetryLater({ delayMs: 3_600_000 })
      })
      const startsAfterWait = async () => {
        await runtime.sleep(5000)
        return started.splice(0).sort()
      }
      expect(await startsAfterWait()).to.deep.equal(['default', 'deferred', 'own'])
      await until(async () => (await queue.counts()).delayed === 3)
      await queue.configure({ perGroup: { rate: null } })
      expect(await startsAfterWait()).to.deep.equal(['default'])
      await queue.configure({ group: 'own', rate: { max: 10, perMs: 1000 } })
      expect(await startsAfterWait()).to.deep.equal(['own'])
    }))
})
