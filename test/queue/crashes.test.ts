/** Tests which attempts count against a job when workers die, stall or close, and what an idle queue costs. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/index.js'
import { type Job, type JobScope, Queue, type QueueOptions, type ScanOptions } from '../../src/queue/index.js'
import { suspectsOf } from '../../src/queue/suspects.js'
import { openMemory } from '../../src/testing/index.js'
import { failureOf } from '../support/conditions.js'
import { all, type Simulation, simulate } from './support/simulation.js'

type Handler = (job: Job<string>, scope: JobScope, process: Process) => unknown

interface Process {
  /** Freezes the process. It never resumes, unless the test calls `resume`. */
  freeze(): Promise<void>
  resume(): void
  sleep(delayMs: number): Promise<void>
  readonly isFrozen: () => boolean
  readonly errors: unknown[]
}

/** Starts a simulated process with one worker for each queue. */
function startProcess(simulation: Simulation, names: string[], options: QueueOptions, run: Handler): Process {
  const runtime = simulation.runtime.process(`worker at ${simulation.runtime.nowMs()}`)
  const kv = simulation.connect(runtime)
  const process: Process = {
    freeze: () => {
      runtime.pause()
      return new Promise((resolve) => runtime.defer(resolve))
    },
    resume: () => runtime.resume(),
    sleep: (delayMs) => new Promise((resolve) => runtime.schedule(delayMs, resolve)),
    isFrozen: () => runtime.paused,
    errors: [],
  }
  const onError = (error: unknown) => process.errors.push(error)
  for (const name of names)
    new Queue<string>(kv, name, { ...options, runtime }).work((job, scope) => run(job, scope, process), {
      concurrency: 5,
      onError,
    })
  return process
}

describe('a job that crashes its process', () => {
  it('is the only one that is dead-lettered, in its own queue and in others', () =>
    simulate(async (simulation) => {
      const { runtime, kv, until } = simulation
      const options = { maxAttempts: 1 }
      const queues = ['images', 'mails'].map((name) => new Queue<string>(kv, name, { runtime }))
      await queues[0]!.add('poison')
      for (const queue of queues) for (const name of 'abc') await queue.add(`${queue.name} ${name}`)
      const done: string[] = []
      const companions: string[][] = []
      const start = () => {
        const running = new Set<string>()
        return startProcess(simulation, ['images', 'mails'], options, async ({ data }, _scope, process) => {
          running.add(data)
          await process.sleep(data === 'poison' ? 300 : 2000)
          running.delete(data)
          if (data !== 'poison') return void done.push(data)
          companions.push([...running])
          await process.freeze()
        })
      }
      const isEmpty = async () => (await queues[0]!.count()) + (await queues[1]!.count()) === 0
      while (!(await isEmpty())) {
        const process = start()
        await until(async () => process.isFrozen() || (await isEmpty()))
        await runtime.sleep(11_000)
      }
      expect(companions.map(({ length }) => length)).to.deep.equal([6, 6, 0, 0, 0])
      expect(done).to.have.length(6)
      const failed = (await Promise.all(queues.map((queue) => all(queue.failed())))).flat()
      expect(failed.map(({ data, attempt }) => [data, attempt])).to.deep.equal([['poison', 5]])
      expect(failed[0]!.error).to.include('worker died')
      expect(await kv.count({ prefix: 'queues/' })).to.equal(1)
    }))

  it('starts counting again after an attempt that has merely failed', () =>
    simulate(async (simulation) => {
      const { runtime, kv, until } = simulation
      const queue = new Queue<string>(kv, 'work', { runtime })
      const id = await queue.add('job', { id: 'job' })
      const run: Handler = ({ attempt }, _scope, { freeze }) =>
        attempt === 3 ? Promise.reject('no') : attempt === 6 ? 'done' : freeze()
      const start = () => startProcess(simulation, ['work'], { maxCrashes: 3 }, run)
      for (let crash = 0; crash < 4; crash++) await until(start().isFrozen)
      start()
      expect(await queue.result(id)).to.equal('done')
    }))
})

describe('interrupted jobs', () => {
  /** Interrupts three jobs, and resolves to the seconds at which they and a new job then start in another process. */
  const startsAfter = (crashes: number, durationMs: number) =>
    simulate(async (simulation) => {
      const { runtime, kv, until } = simulation
      const queue = new Queue<string>(kv, 'work', { runtime })
      for (let job = 0; job < 3; job++) await queue.add('old')
      for (let crash = 0; crash < crashes; crash++) {
        let started = 0
        const run: Handler = (_job, _scope, { freeze }) => (++started === 3 ? freeze() : new Promise(() => {}))
        await until(startProcess(simulation, ['work'], {}, run).isFrozen)
        await runtime.sleep(11_000)
      }
      const startMs = runtime.nowMs()
      const starts: Record<string, number[]> = { old: [], new: [] }
      startProcess(simulation, ['work'], {}, ({ data }, _scope, { sleep }) => {
        starts[data]!.push(Math.round((runtime.nowMs() - startMs) / 1000))
        return sleep(durationMs)
      })
      for (const delayMs of [1000, 12_000]) await queue.add('new', { delayMs })
      await until(async () => (await queue.count()) === 0)
      expect(starts['new'], 'the other jobs').to.deep.equal([1, 12])
      return starts['old']
    })

  it('run together after one interruption', async () => {
    expect(await startsAfter(1, 5000)).to.deep.equal([0, 0, 0])
  })

  it('take turns after two, but wait at most 30 s for each other', async () => {
    expect(await startsAfter(2, 5000)).to.deep.equal([0, 5, 10])
    expect(await startsAfter(2, 100_000)).to.deep.equal([0, 30, 60])
  })

  it('start their final attempts after one claim period, and never together', async () => {
    expect(await startsAfter(4, 50_000)).to.deep.equal([10, 60, 110])
  })

  it('run no final attempt beside a long suspect, whichever starts first', () =>
    simulate(async ({ runtime }) => {
      const run = async (isFinal: boolean) => {
        const endTurn = await suspectsOf(runtime).takeTurn(isFinal, new AbortController().signal)
        await runtime.sleep(100_000).then(endTurn)
        return Math.round(runtime.nowMs() / 1000)
      }
      expect(await Promise.all([false, true].map(run))).to.deep.equal([100, 200])
      expect(await Promise.all([true, false].map(run))).to.deep.equal([300, 400])
    }))

  it('leave all slots to other jobs while they wait, and do not delay `close`', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      await Promise.all(Array.from({ length: 200 }, () => queue.add('suspect')))
      const suspect = JSON.stringify({ data: 'suspect', attempts: 2, excused: 1, crashes: 1 })
      await Promise.all((await all(kv.keys({ prefix: 'queues/' }))).map((key) => kv.put(key, suspect)))
      await Promise.all(Array.from({ length: 200 }, () => queue.add('other')))
      const runs: string[] = []
      const worker = queue.work(({ data }) => runs.push(data) && runtime.sleep(data === 'other' ? 0 : 20_000), {
        concurrency: 2,
      })
      await until(() => runs.length === 201)
      await worker.close()
      expect(runtime.nowMs()).to.be.below(21_000)
      expect(await queue.counts()).to.include({ waiting: 199, running: 0 })
    }))

  it('are not suspected, and run at full concurrency, after any number of outages that their worker survives', async () => {
    await using store = await openMemory()
    const queue = new Queue(store.kv, 'work', { maxAttempts: 1 })
    for (let job = 0; job < 10; job++) await queue.add(job)
    const worker = queue.work(
      (_job, { signal }) => new Promise((_, reject) => signal.addEventListener('abort', reject)),
      {
        concurrency: 10,
        onError() {},
      },
    )
    await store.advance(1000)
    for (let outage = 0; outage < 6; outage++) {
      store.disconnect()
      await store.advance(15_000)
      store.reconnect()
      await store.advance(2000)
      expect(await queue.counts(), `outage ${outage}`).to.include({ running: 10 })
    }
    await Promise.all([worker.close({ timeoutMs: 0 }), store.advance(3000)])
  })
})

describe('an outcome that the store refuses', () => {
  it('is recorded without its error, so that the attempts of the job stay limited', () =>
    simulate(async ({ runtime, connect }) => {
      const queue = new Queue(connect(runtime, { maxValueBytes: 200 }), 'work', { runtime, maxAttempts: 2 })
      const id = await queue.add('x'.repeat(105))
      let runs = 0
      await using _worker = queue.work(() => Promise.reject(new Error(`run ${++runs}`)), { onError() {} })
      await runtime.sleep(120_000)
      const { state, error } = (await queue.get(id))!
      expect([runs, state]).to.deep.equal([2, 'failed'])
      expect(error).to.include('too large')
    }))

  it('counts as a crash if no form of it can be recorded', () =>
    simulate(async ({ runtime, kv }) => {
      const queue = new Queue(kv, 'work', { runtime })
      const id = await queue.add('job', { id: 'job' })
      const txn = kv.txn.bind(kv)
      kv.txn = async (request, options) => {
        if (request.then!.some((each) => 'put' in each && `${each.put}`.includes('/status/')))
          throw new InvalidArgumentError('refused')
        return txn(request, options)
      }
      let runs = 0
      await using _worker = queue.work(() => runs++, { onError() {} })
      expect(`${await failureOf(queue.result(id))}`).to.include('could not record the outcome')
      expect(runs).to.equal(5)
    }))
})

describe('a worker that stalls for longer than its lease', () => {
  const stall = (run: Handler, isTakenOver: boolean) =>
    simulate(async (simulation) => {
      const { runtime, kv, until } = simulation
      const queue = new Queue<string>(kv, 'work', { runtime })
      const id = await queue.add('job', { id: 'job' })
      const stalled = startProcess(simulation, ['work'], { maxAttempts: 1 }, run)
      await until(stalled.isFrozen)
      if (isTakenOver) startProcess(simulation, ['work'], { maxAttempts: 1 }, () => 'second')
      await runtime.sleep(20_000)
      stalled.resume()
      await queue.result(id)
      await runtime.sleep(1000)
      const { result, attempts } = (await queue.get(id))!
      return { result, attempts, errors: stalled.errors.map((error) => (error as { code: string }).code) }
    })
  const finishLate: Handler = (_job, _scope, { freeze }) => freeze().then(() => 'first')

  it('completes the job if nobody has claimed it meanwhile', async () => {
    expect(await stall(finishLate, false)).to.include({ result: 'first', attempts: 1 })
  })

  it('reports the loss once, and changes nothing, if another worker has claimed it', async () => {
    expect(await stall(finishLate, true)).to.deep.equal({ result: 'second', attempts: 2, errors: ['LEASE_LOST'] })
  })

  it('does not count the attempt that it aborted', async () => {
    const obey: Handler = async ({ attempt }, { signal }, { freeze }) => {
      if (attempt === 1) await freeze()
      signal.throwIfAborted()
      return 'again'
    }
    expect(await stall(obey, false)).to.deep.equal({ result: 'again', attempts: 2, errors: ['LEASE_LOST'] })
  })

  it('dead-letters a job that blocks it every time', () =>
    simulate(async (simulation) => {
      const { runtime, kv } = simulation
      const queue = new Queue<string>(kv, 'work', { runtime })
      startProcess(simulation, ['work'], {}, async (_job, { signal }, { freeze, resume }) => {
        runtime.schedule(12_000, resume)
        await freeze()
        signal.throwIfAborted()
      })
      expect(`${await failureOf(queue.result(await queue.add('job', { id: 'job' })))}`).to.include(
        'Interrupted 5 times',
      )
    }))
})

describe('a worker', () => {
  it('returns its jobs uncounted and unsuspected when it is closed with a timeout', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime, maxAttempts: 1 })
      await Promise.all([queue.add(1), queue.add(2)])
      for (let round = 0; round < 3; round++) {
        const startMs = runtime.nowMs()
        let started = 0
        const worker = queue.work(() => new Promise(() => started++), { concurrency: 2 })
        await until(() => started === 2)
        expect(runtime.nowMs() - startMs).to.be.below(1000)
        await worker.close({ timeoutMs: 0 })
      }
      expect(await queue.counts()).to.include({ waiting: 2, running: 0, failed: 0 })
    }))

  it('gives the slot of an overdue claim to another job, and stays within its concurrency afterwards', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue<string>(kv, 'work', { runtime })
      await queue.add('slow', { near: '{slow}' })
      await queue.add('other', { near: '{other}' })
      // Each tag is a partition, and the first request for a claim takes three seconds.
      const partitionOf = (tag: string) => ({
        id: tag.length,
        async *scan(options: ScanOptions) {
          for await (const entry of kv.scan(options)) if (Buffer.from(entry.key).includes(tag)) yield entry
        },
      })
      Object.assign(kv.backend, { partitions: () => ['{slow}', '{other}'].map(partitionOf) })
      const txn = kv.txn.bind(kv)
      kv.txn = (request) => {
        kv.txn = txn
        return runtime.sleep(3000).then(() => txn(request))
      }
      const starts: [string, number][] = []
      await using _worker = queue.work(({ data }) => {
        starts.push([data, Math.floor(runtime.nowMs() / 1000)])
        return runtime.sleep(4000)
      })
      await until(() => starts.length === 2)
      expect(starts).to.deep.equal([
        ['other', 1],
        ['slow', 5],
      ])
    }))

  it('writes nothing while it has no job', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await using _worker = queue.work(() => runtime.sleep(5000))
      await queue.add(1)
      await until(async () => (await queue.count()) === 0)
      const calls: string[] = []
      for (const name of ['put', 'delete', 'txn', 'batch', 'lease'] as const)
        kv[name] = (() => calls.push(name)) as never
      await runtime.sleep(60_000)
      expect(calls).to.deep.equal([])
    }))

  it('does not suspect jobs that an import has written twice', () =>
    simulate(async ({ runtime, kv, until }) => {
      const queue = new Queue(kv, 'work', { runtime })
      await Promise.all([queue.add(1), queue.add(2)])
      for (const { key, value } of await all(kv.scan({ prefix: 'queues/' }))) await kv.put(key, value)
      let started = 0
      const worker = queue.work(() => new Promise(() => started++), { concurrency: 2 })
      await until(() => started === 2)
      expect(runtime.nowMs()).to.be.below(1000)
      await worker.close({ timeoutMs: 0 })
    }))
})

describe('`add`', () => {
  it('does not wait for a count, and still enforces the limit if counting hangs', () =>
    simulate(async ({ runtime, kv }) => {
      kv.count = () => new Promise(() => {})
      const queue = new Queue(kv, 'work', { runtime, maxJobs: 1100 })
      await Promise.all(Array.from({ length: 1100 }, (_, at) => queue.add(at)))
      expect(runtime.nowMs()).to.be.below(100)
      expect(await failureOf(queue.add(0))).to.include({ code: 'OVERLOADED' })
    }))

  it('counts the jobs of other processes against the limit', () =>
    simulate(async ({ runtime, kv }) => {
      const open = (maxJobs: number) => new Queue(kv, 'work', { runtime, maxJobs })
      const producer = open(5000)
      await Promise.all(Array.from({ length: 1100 }, (_, at) => producer.add(at, { priority: at % 2 })))
      expect(await failureOf(open(1000).add(0))).to.include({ code: 'OVERLOADED' })
      const large = open(1100)
      await large.add(0)
      await runtime.sleep(100)
      expect(await failureOf(large.add(0))).to.include({ code: 'OVERLOADED' })
    }))
})
