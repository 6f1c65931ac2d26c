/**
 * Tests a queue that this build shares with a real build of 0.4.0, which has no job groups, settings or schedules. The
 * data directories of all releases are checked in test/stored-data.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import type { Node } from '../../src/index.js'
import { type AddOptions, type JobState, type Queue, type QueueOptions, RetryLater } from '../../src/queue/index.js'
import { until } from '../support/conditions.js'
import { type Build, currentBuild, releaseCommits, releasedBuild } from '../support/released-build.js'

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

describe('a queue in a cluster of two members of 0.4.0 and one of this build', () => {
  const nodes: Node[] = []
  let released: Build
  let directory: string
  let seeds: string[]
  let tests = 0

  before(async function () {
    released = await releasedBuild(this, releaseCommits['0.4.0'])
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    seeds = await freeAddresses(3)
    const bootstrap = { nodes: seeds.map((address, at) => ({ id: `n${at}`, address })), groups: 2, shards: 4 }
    for (const [at, { id, address }] of bootstrap.nodes.entries()) {
      const { openNode, tcp } = at === 0 ? currentBuild : released
      const options = { id, location: join(directory, id), bootstrap, thread: false, requestTimeoutMs: 60_000 }
      nodes.push(await openNode({ ...options, transport: tcp({ listen: address }) }))
    }
    await Promise.all(nodes.map((node) => node.ready()))
    // The requests of this build must be served by the code of 0.4.0.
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

  for (const [title, producer, consumer] of [
    ['this build takes over from 0.4.0', old, current],
    ['0.4.0 takes over from this build', current, old],
  ] as const)
    describe(title, () => {
      it('finds and cancels each kind of job', async () => {
        const queue = consumer()
        for (const [data, id] of Object.entries(await addEachKind(producer))) {
          expect(await queue.get(id), data).to.include({ id, data, state: stateOf(data) })
          expect(await (data === 'dead' ? queue.forget(id) : queue.cancel(id)), data).to.equal(true)
          expect(await producer().get(id), data).to.equal(undefined)
        }
        expect(await nodes[0]!.kv.count({ prefix: `queues/${queue.name}/` })).to.equal(0)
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

  it('finds, cancels, interrupts and runs the jobs of a worker of 0.4.0 that has gone', async () => {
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

  it('keeps the jobs of groups from a worker of 0.4.0, and runs them in order within their limits', async () => {
    const queue = current({ retryAfterMs: 10 })
    await queue.configure({ concurrency: 2, perGroup: { rate: { max: 100, perMs: 1000 } } })
    await queue.configure({ group: 'b', paused: true })
    const [oldRuns, errors]: [string[], unknown[]] = [[], []]
    const onError = (error: unknown) => void errors.push(error)
    await using _oldWorker = old().work(({ data }) => void oldRuns.push(data), { onError })
    for (const data of '321') for (const group of 'ab') await queue.add(data, { group })
    // The worker would take this job last.
    await queue.result(await queue.add('ungrouped', { id: 'last', priority: 9 }))
    expect(await queue.count()).to.equal(6)

    const runs: string[] = []
    await using _worker = queue.work(
      ({ group, data, attempt }, { complete }) => {
        runs.push(group + data)
        if (attempt === 1 && data === '2') throw new Error('failed')
        return complete((tx) => tx.put(`done/${group}${data}`, ''))
      },
      { concurrency: 4, onError },
    )
    await untilCount(queue, 3)
    await queue.configure({ group: 'b', paused: null })
    await untilCount(queue, 0)
    expect(runs.join(' ')).to.equal('a3 a2 a2 a1 b3 b2 b2 b1')
    expect(await nodes[2]!.kv.count({ prefix: 'done/' })).to.equal(6)
    expect({ oldRuns, errors }).to.deep.equal({ oldRuns: ['ungrouped'], errors: [] })
  })

  it('adds one job for each occurrence of a schedule', async () => {
    await current().schedule('tick', { cron: '* * * * * *', data: 'tick', group: 'ticks', missed: 'all' })
    const times: number[] = []
    await using _oldWorker = old().work(() => void times.push(Number.NaN))
    await using _worker = current().work(({ occurrence }) => void times.push(occurrence!.atMs))
    await until(() => times.length >= 3, 'three occurrences')
    expect(await current().unschedule('tick')).to.equal(true)
    expect(times).to.deep.equal(times.map((_, at) => times[0]! + 1000 * at))
  })
})
