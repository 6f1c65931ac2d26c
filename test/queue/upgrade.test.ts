/**
 * Tests a queue that this build shares with a real build of the last release, and the jobs whose keys 0.4.0 has chosen.
 * The data directories of all releases are checked in test/stored-data.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { systemRuntime } from '../../src/base/runtime.js'
import type { Node } from '../../src/index.js'
import { type AddOptions, type JobState, type Queue, type QueueOptions, RetryLater } from '../../src/queue/index.js'
import { until } from '../support/conditions.js'
import { type Build, currentBuild, lastRelease, releaseCommits, releasedBuild } from '../support/released-build.js'

const hourMs = 3_600_000
type Jobs = Queue<string>

const untilState = (queue: Jobs, id: string, state: JobState) =>
  until(async () => (await queue.get(id))?.state === state, `${id} is ${state}`)
const untilCount = (queue: Jobs, count: number) =>
  until(
    async () => (await queue.count()) === count,
    () => Array.fromAsync(queue.list()),
  )

/** Adds a job, and lets one attempt of it throw. */
async function addAndFail(
  queue: Jobs,
  data: string,
  state: JobState,
  options?: AddOptions,
  error = new Error('failed'),
) {
  const id = await queue.add(data, options)
  await using _worker = queue.work(() => Promise.reject(error))
  await untilState(queue, id, state)
  return id
}

describe('a queue in a cluster of two members of the last release and one of this build', () => {
  const nodes: Node[] = []
  let released: Build
  let directory: string
  let seeds: string[]
  let tests = 0

  before(async function () {
    released = await releasedBuild(this, releaseCommits[lastRelease])
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    seeds = await freeAddresses(3)
    const bootstrap = { nodes: seeds.map((address, at) => ({ id: `n${at}`, address })), groups: 2, shards: 4 }
    for (const [at, { id, address }] of bootstrap.nodes.entries()) {
      const { openNode, tcp } = at === 0 ? currentBuild : released
      const options = { id, location: join(directory, id), bootstrap, thread: false, requestTimeoutMs: 60_000 }
      nodes.push(await openNode({ ...options, transport: tcp({ listen: address }) }))
    }
    await Promise.all(nodes.map((node) => node.ready()))
    // The requests of this build must be served by the code of the last release.
    for (const group of [1, 2]) await nodes[0]!.cluster.transfer(group, `n${group}`)
  })
  beforeEach(() => tests++)
  after(async () => {
    await Promise.all(nodes.map((node) => node.close()))
    await rm(directory, { recursive: true, force: true })
  })

  const current = (options?: QueueOptions): Jobs => new currentBuild.Queue(nodes[0]!.kv, `work ${tests}`, options)
  const old = (options?: QueueOptions, { kv } = nodes[1]!): Jobs => new released.Queue(kv, `work ${tests}`, options)

  /** Stores a job of each kind. The result has their ids by their data. */
  async function addEachKind(open: typeof current) {
    const queue = open()
    return {
      retried: await addAndFail(open({ retryAfterMs: hourMs }), 'retried', 'delayed'),
      dead: await addAndFail(open({ maxAttempts: 1 }), 'dead', 'failed'),
      ...(open === current && {
        deferred: await addAndFail(queue, 'deferred', 'delayed', {}, new RetryLater({ delayMs: hourMs })),
      }),
      delayed: await queue.add('delayed', { delayMs: hourMs }),
      parked: await queue.add('parked', { delayMs: hourMs, priority: 3 }),
      plain: await queue.add('plain'),
      near: await queue.add('near', { near: '{order 7}/state' }),
      named: await queue.add('named', { id: 'named' }),
      urgent: await queue.add('urgent', { priority: -1 }),
      'own retries': await queue.add('own retries', { maxAttempts: 2 }),
      'retries of the producer': await open({ maxAttempts: 2 }).add('retries of the producer'),
    }
  }
  const stateOf = (data: string): JobState =>
    data === 'dead' ? 'failed' : ['retried', 'deferred', 'delayed', 'parked'].includes(data) ? 'delayed' : 'waiting'

  async function cancelEach(queue: Jobs, ids: Record<string, string>) {
    for (const [data, id] of Object.entries(ids)) {
      expect(await queue.get(id), data).to.include({ id, data, state: stateOf(data) })
      expect(await (data === 'dead' ? queue.forget(id) : queue.cancel(id)), data).to.equal(true)
    }
  }

  for (const [title, producer, consumer] of [
    ['this build takes over from the last release', old, current],
    ['the last release takes over from this build', current, old],
  ] as const)
    describe(title, () => {
      it('finds and cancels each kind of job', async () => {
        await cancelEach(consumer(), await addEachKind(producer))
        expect(await nodes[0]!.kv.count({ prefix: `queues/${consumer().name}/` })).to.equal(0)
      })

      it('runs each kind of job once', async () => {
        const ids = await addEachKind(producer)
        // The producer moves the delayed jobs, so that they still have its keys when they become due.
        for (const [data, id] of Object.entries(ids))
          if (stateOf(data) === 'delayed') expect(await producer().reschedule(id, { delayMs: 300 })).to.equal(true)
        expect(await consumer().retry(ids.dead)).to.equal(true)
        const runs: string[] = []
        await using _worker = consumer().work(({ id, data, attempt }) => void runs.push(`${id} ${data} ${attempt}`))
        await untilCount(producer(), 0)
        const attemptOf = (data: string) => (['retried', 'deferred'].includes(data) ? 2 : 1)
        expect(runs).to.have.members(Object.entries(ids).map(([data, id]) => `${id} ${data} ${attemptOf(data)}`))
      })
    })

  it('finds and cancels each kind of job in a store of 0.4.0', async function () {
    const build = await releasedBuild(this, releaseCommits['0.4.0'])
    const location = join(directory, 'local')
    const written = await build.openLocal({ location })
    const ids = await addEachKind((options) => new build.Queue(written.kv, 'work', options))
    await written.close()
    await using store = await currentBuild.openLocal({ location })
    await cancelEach(new currentBuild.Queue(store.kv, 'work'), ids)
    expect(await store.kv.count({ prefix: 'queues/' })).to.equal(0)
  })

  it('finds, cancels, interrupts and runs the jobs of a worker of the last release that has gone', async () => {
    const ids = await Promise.all(['cancelled', 'interrupted', 'expired'].map((data) => old().add(data)))
    const transport = released.tcp()
    const client = await released.openNode({ role: 'client', seeds, transport })
    const options = { concurrency: 3, onError: () => {} }
    const worker = old({ leaseMs: 3000 }, client).work(() => new Promise(() => {}), options)
    try {
      for (const id of ids) await untilState(current(), id, 'running')
      expect(await current().cancel(ids[0]!)).to.equal(true)
      expect(await current().retry(ids[1]!, { interrupt: true })).to.equal(true)
    } finally {
      // Without a connection, the worker cannot release its claims.
      await client.close()
      await worker.close({ timeoutMs: 0 })
    }
    const runs: string[] = []
    await using _worker = current().work(({ data }) => void runs.push(data))
    await untilCount(current(), 0)
    expect(runs).to.have.members(['interrupted', 'expired'])
  })

  it('runs the jobs of groups in order and within their limits, with workers of both builds', async () => {
    const [queue, other] = [current({ retryAfterMs: 10 }), old({ retryAfterMs: 10 })]
    await queue.configure({ concurrency: 2, perGroup: { rate: { max: 100, perMs: 1000 } } })
    await other.configure({ group: 'b', paused: true })
    for (const data of '321') for (const group of 'ab') await (data === '2' ? other : queue).add(data, { group })

    const [runs, errors]: [string[], unknown[]] = [[], []]
    const work = (on: Jobs) =>
      on.work(
        ({ group, data, attempt }, { complete }) => {
          runs.push(group + data)
          if (attempt === 1 && data === '2') throw new Error('failed')
          return complete((tx) => tx.put(`done/${group}${data}`, ''))
        },
        { concurrency: 4, onError: (error) => void errors.push(error) },
      )
    await using _worker = work(queue)
    await using _oldWorker = work(other)
    await untilCount(queue, 3)
    await queue.configure({ group: 'b', paused: null })
    await untilCount(queue, 0)
    expect(runs.join(' ')).to.equal('a3 a2 a2 a1 b3 b2 b2 b1')
    expect(await nodes[2]!.kv.count({ prefix: 'done/' })).to.equal(6)
    expect(errors).to.deep.equal([])
  })

  it('adds one job for each occurrence of a schedule, with workers of both builds', async () => {
    await current().schedule('tick', { cron: '* * * * * *', data: 'tick', group: 'ticks', missed: 'all' })
    const times: number[] = []
    const work = (on: Jobs) => on.work(({ occurrence }) => void times.push(occurrence!.atMs))
    await using _oldWorker = work(old())
    await using _worker = work(current())
    await until(() => times.length >= 3, 'three occurrences')
    expect(await current().unschedule('tick')).to.equal(true)
    expect(times).to.deep.equal(times.map((_, at) => times[0]! + 1000 * at))
  })

  it('hands a schedule from one build to the other and back, and leaves none of its markers', async () => {
    await old().schedule('tick', { cron: '* * * * * *', data: 'tick', group: 'ticks', missed: 'all' })
    const [times, errors]: [number[], unknown[]] = [[], []]
    for (const open of [current, old, current]) {
      const { nextMs } = (await open().schedules())[0]!
      const onError = (error: unknown) => errors.push(error)
      await using _worker = open().work(({ occurrence }) => void times.push(occurrence!.atMs), { onError })
      await until(() => times.includes(nextMs), 'the next occurrence')
    }
    await current().unschedule('tick')
    expect([times, errors]).to.deep.equal([times.map((_, at) => times[0]! + 1000 * at), []])
    expect(await nodes[0]!.kv.count({ prefix: `queues/${current().name}/cron` })).to.equal(0)
  })

  it("gives a client with a wrong clock the store's time, from the clocks of both builds", async () => {
    const runtime = { ...systemRuntime, wallClockMs: () => Date.now() + 9 * hourMs }
    await using client = await currentBuild.openNode({ role: 'client', seeds, transport: currentBuild.tcp(), runtime })
    await client.ready()
    expect(client.now()).to.be.closeTo(Date.now(), 5000)
  })
})
