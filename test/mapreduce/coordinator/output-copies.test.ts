/** Tests that tasks that finished on the coordinator's own node survive its death, because a second node has a copy. */
import { readdir, writeFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { expect } from 'chai'
import { QuorateError, UnavailableError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { pause } from '../../../src/base/waiting.js'
import type { JobMessenger } from '../../../src/mapreduce/api/runner-context.js'
import { type ArrayResult, fromItems, fromKv, type JobOptions, toArray } from '../../../src/mapreduce/index.js'
import { Method, RecordMethod } from '../../../src/mapreduce/protocol/methods.js'
import { maxConcurrentCopies } from '../../../src/mapreduce/protocol/record-messages.js'
import { readRecord } from '../../../src/mapreduce/record/job-record.js'
import { loadPersistedAttempts } from '../../../src/mapreduce/worker/persisted-attempts.js'
import { MemoryBudget } from '../../../src/mapreduce/worker/task-outputs.js'
import { WorkerJob } from '../../../src/mapreduce/worker/worker-job.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { fastTiming, RunnerCluster, startedTasks, type TestNode } from '../support/cluster.js'

const records = 100

describe("a task output on the coordinator's own node", () => {
  let cluster: RunnerCluster
  let first: TestNode
  /** The tasks that the first coordinator's events have reported. */
  let finished: string[]
  /** For each copy that was made, the node that requested it and the node that stored it. */
  let copies: string[]

  /** Runs `before` ahead of each request of a node. */
  function intercept({ messenger }: TestNode, method: string, before: (to: string) => unknown): void {
    const request = messenger.request.bind(messenger)
    messenger.request = async (...given) => {
      if (given[1] === method) await before(given[0])
      return request(...given)
    }
  }

  async function add(): Promise<TestNode> {
    const node = await cluster.add()
    const request = node.messenger.request.bind(node.messenger)
    node.messenger.request = async (...given) => {
      const reply = await request(...given)
      if (given[1] === RecordMethod.copy) copies.push(`${node.id} ${given[0]}`)
      return reply
    }
    return node
  }

  beforeEach(async () => {
    const timing = {
      ...fastTiming,
      coordinatorTimeoutMs: 60_000,
      nodeTimeoutMs: 2000,
      record: { claimMs: 2000, keepMs: 60_000 },
    }
    // The memory limit is so low that maps produce several segments.
    cluster = await RunnerCluster.start({ nodes: 0, workers: 1, options: () => ({ timing, taskMemoryBytes: 100 }) })
    finished = []
    copies = []
    first = await add()
    for (let at = 0; at < records; at++) await first.kv.put(`doc/${at}`, 'a b c a')
  })
  afterEach(() => cluster.close())

  function start(gates: string[], more: Partial<JobOptions> = {}) {
    const params = { folder: cluster.directory, gates }
    // The splits are so small that maps stop early and leave a remainder.
    const how = { input: fromKv({ prefix: 'doc/' }), reducers: 2, splitBytes: 50, detached: true, ...more }
    const job = first.runner.run({ job: 'steered', output: toArray(), params, ...how })
    void (async () => {
      for await (const event of job) if (event.type === 'task-finished') finished.push(event.taskId)
    })()
    return job
  }
  const untilBegun = (task: string) => until(async () => (await startedTasks(cluster.directory)).includes(task), task)
  const untilCopied = (from: TestNode, to: TestNode) =>
    until(() => copies.filter((each) => each === `${from.id} ${to.id}`).length >= finished.length, 'all is copied')
  const open = (gate: string) => writeFile(join(cluster.directory, `gate-${gate}`), '')

  async function die(node: TestNode): Promise<void> {
    node.kv.txn = () => Promise.reject(new UnavailableError('dead'))
    await cluster.isolate(node)
    await node.runner.close()
  }

  async function expectNothingTwice({ runner }: TestNode, jobId: string): Promise<void> {
    const { output, counters } = await runner.job(jobId).result()
    expect(Object.fromEntries((output as ArrayResult).pairs)).to.deep.equal({ a: 2 * records, b: records, c: records })
    expect(counters).to.deep.equal({ records })
    expect((await startedTasks(cluster.directory)).filter((task) => finished.includes(task))).to.deep.equal(
      finished.sort(),
    )
  }

  it('is copied to a node that joins, and again after the loss of that node or of the coordinator', async () => {
    const { jobId } = start(['reduce-1'])
    await until(() => finished.includes('reduce-0'))
    const second = await add()
    await untilCopied(first, second)
    const third = await add()
    await die(second)
    await untilCopied(first, third)
    await die(first)
    await until(async () => (await readRecord(third.kv, jobId)).owner?.nodeId === third.id, 'it is taken over')
    const fourth = await add()
    await untilCopied(third, fourth)
    await die(third)
    await open('reduce-1')
    await expectNothingTwice(fourth, jobId)
    await until(async () => !(await cluster.leftovers()).some((path) => path.startsWith(fourth.directory)), 'copies go')
  })

  /** Starts a job on two worker nodes. The first is blocked in `map-0`, and all other maps are done. */
  async function startOnTwo(prepare: (second: TestNode) => void) {
    const job = start(['map-0'])
    await untilBegun('map-0')
    const second = await add()
    prepare(second)
    await until(() => first.runner.running().some(({ done, total }) => done === total - 1))
    await open('map-0')
    return { job, second }
  }

  it('counts as finished only once it is copied, and the copy survives a failed fetch of the original', async () => {
    let wasCounted: boolean | undefined
    let isReducing = false
    const { job, second } = await startOnTwo((second) =>
      intercept(second, Method.read, async () => {
        wasCounted ??= finished.includes('map-0')
        if (!finished.includes('map-0')) return
        isReducing = true
        await until(() => second.runner.running().length > 0)
        // This is the response of a node that has restarted.
        throw new QuorateError('NO_OUTPUT', 'nothing here', false)
      }),
    )
    await until(() => isReducing)
    expect(wasCounted).to.equal(false)
    await die(first)
    await expectNothingTwice(second, job.jobId)
  })

  it('counts as finished if copying fails halfway, and the partial copy is removed', async () => {
    let reads = 0
    let left: string[] | undefined
    const { job, second } = await startOnTwo((second) =>
      intercept(second, Method.read, async () => {
        if (++reads === 2) throw new QuorateError('NO_OUTPUT', 'unreadable', false)
        if (reads === 3) left = await readdir(second.directory, { recursive: true })
      }),
    )
    await expectNothingTwice(second, job.jobId)
    expect(left?.filter((path) => basename(path).startsWith('map-0-'))).to.deep.equal([])
  })

  it('counts as finished if copying never completes', async () => {
    intercept(first, RecordMethod.copy, () => until(() => finished.includes('map-0')))
    const { job, second } = await startOnTwo(() => {})
    await expectNothingTwice(second, job.jobId)
  })

  it("is not copied if the job's input exists only in the coordinator's process", async () => {
    await add()
    const job = start(['map-0', 'map-1'], { input: fromItems(['a', 'b']), splitBytes: 1, detached: false })
    await Promise.all(['map-0', 'map-1'].map(untilBegun))
    await Promise.all(['map-0', 'map-1'].map(open))
    await job.result()
    expect(copies).to.deep.equal([])
  })
})

describe('a node that stores output copies', () => {
  const sums = { length: 3, checksum: 0, groups: 1, pairs: 1, inputBytes: 1, spilledBytes: 0, counters: [] }
  const heldOf = (taskId: number) =>
    ({ kind: 'reduce', taskId, attempt: 1, input: new Uint8Array(0), outcome: { kind: 'reduced', ...sums } }) as const

  function keeperIn(directory: string, request: JobMessenger['request']) {
    const job = new WorkerJob({
      id: 'a'.repeat(32),
      coordinator: { nodeId: 'first', address: 'first' },
      session: 1,
      nowMs: 0,
      directory,
      budget: new MemoryBudget(0),
      outputPrefix: undefined,
      isDetached: true,
    })
    const context = { messenger: { request } as JobMessenger, runtime: systemRuntime }
    return { job, copy: (taskId: number) => job.copy(heldOf(taskId), context) }
  }

  it('fetches a copy once despite repeated requests, and persists it for a detached job', () =>
    withTempDirectory(async (directory) => {
      let reads = 0
      const { copy } = keeperIn(directory, async () => Buffer.alloc(3, ++reads))
      expect([...(await Promise.all([copy(7), copy(7)])), await copy(7), reads]).to.deep.equal([true, true, true, 1])
      expect((await loadPersistedAttempts(directory)).map(({ taskId }) => taskId)).to.deep.equal([7])
    }))

  it('limits concurrent fetches, and drops them when the job is taken over', () =>
    withTempDirectory(async (directory) => {
      let reads = 0
      const { job, copy } = keeperIn(directory, async (_to, _method, _payload, options) => {
        reads++
        await pause(systemRuntime, 60_000, options?.signal)
        return Buffer.alloc(3)
      })
      for (let taskId = 0; taskId <= maxConcurrentCopies; taskId++) void copy(taskId)
      expect(job.running).to.have.length(maxConcurrentCopies)
      await until(() => reads === maxConcurrentCopies)
      await job.adopt({ nodeId: 'next', address: 'next' }, 2, 0)
      expect([...job.held, ...(await readdir(directory))]).to.deep.equal([])
    }))
})
