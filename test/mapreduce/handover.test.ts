/**
 * Tests jobs that are started on one node and coordinated by another: their results, and the effects of cancelling them
 * or closing a node.
 */

import { execFileSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { mkdir, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { InvalidArgumentError, UnavailableError } from '../../src/base/errors.js'
import { systemRuntime } from '../../src/base/runtime.js'
import { checkJob } from '../../src/mapreduce/api/job-options.js'
import { defaultJobTiming } from '../../src/mapreduce/api/timing.js'
import { fromFiles, fromItems, fromKv, type JobOptions, toArray, toFolder, toKv } from '../../src/mapreduce/index.js'
import { KvSink } from '../../src/mapreduce/output/kv-sink.js'
import { readManifest } from '../../src/mapreduce/output/manifest.js'
import { canReach } from '../../src/mapreduce/record/job-reach.js'
import { JobRecord, readRecord } from '../../src/mapreduce/record/job-record.js'
import { specOf } from '../../src/mapreduce/record/job-spec.js'
import type { JobRunnerOptions } from '../../src/mapreduce/runner-options.js'
import { failureOf, until } from '../support/conditions.js'
import { fastTiming, RunnerCluster, readParts, type TestNode } from './support/cluster.js'

describe('job handover', () => {
  const input = fromKv({ prefix: 'doc/' })
  const someId = 'a'.repeat(32)
  let cluster: RunnerCluster
  let member: TestNode
  let client: TestNode
  /** The options of the next node that is added. */
  let next: Partial<JobRunnerOptions>

  function add(id: string, options: Partial<JobRunnerOptions> = {}): Promise<TestNode> {
    next = options
    return cluster.add(id)
  }

  beforeEach(async () => {
    const peers = () =>
      cluster.nodes.filter(({ id }) => id !== 'client').map(({ id, messenger: { address } }) => ({ id, address }))
    cluster = await RunnerCluster.start({ nodes: 0, workers: 1, options: () => ({ peers, ...next }) })
    member = await add('member')
    client = await add('client', { workers: 0 })
    await client.kv.put('doc/1', 'a b a')
  })
  afterEach(() => cluster.close())

  const gated = (node: TestNode, more: Partial<JobOptions> = {}) => {
    const params = { folder: cluster.directory, gates: ['map-0'] }
    return node.runner.run({ job: 'steered', input, output: toArray(), reducers: 1, params, ...more })
  }
  const begun = () => until(() => existsSync(join(cluster.directory, 'started-map-0-1')), 'the map has begun')
  const open = () => writeFile(join(cluster.directory, 'gate-map-0'), '')
  const linesOf = (count: number, length: number) =>
    Array.from({ length: count }, (_, at) => `${at}`.padStart(length, '0'))

  it('a large array result that stays on its node is refused to other nodes, not truncated', async () => {
    await add('other', { workers: 0 })
    const job = member.runner.run({ job: 'sort', input: fromItems(linesOf(3000, 200)), output: toArray(), reducers: 1 })
    await job.result()
    expect(await failureOf(client.runner.job(job.jobId).result())).to.include({ code: 'RESULT_TOO_LARGE' })
  })

  it('a client receives an array of large pairs, even from a single node', async () => {
    const lines = linesOf(30, 50_000)
    await client.kv.put('doc/1', lines.slice(0, 15).join('\n'))
    await client.kv.put('doc/2', lines.slice(15).join('\n'))
    const { output } = await client.runner.run({ job: 'sort', input, output: toArray(), reducers: 1 }).result()
    expect(output.pairs.map(([line]) => line).join() === lines.join()).to.equal(true)
  })

  it('the input chooses the number of reduce tasks of a job that is handed over, and taken over', async () => {
    await client.kv.put('doc/2', 'c')
    const job = gated(client, {
      reducers: undefined,
      splitBytes: 1,
      params: { folder: cluster.directory, gates: ['reduce-0'] },
    })
    await until(async () => (await client.runner.jobs())[0]?.progress?.phase === 'reduce')
    expect((await client.runner.jobs())[0]!.progress).to.include({ total: 2 })
    await add('next')
    await member.runner.close()
    await writeFile(join(cluster.directory, 'gate-reduce-0'), '')
    const { stats, output } = await job.result()
    expect(stats.reducers).to.equal(2)
    expect(output)
      .to.have.property('pairs')
      .with.deep.members([
        ['a', 2],
        ['b', 1],
        ['c', 1],
      ])
  })

  it('a client gets an error if the store refuses its result', async () => {
    member.kv.put = () => Promise.reject(new InvalidArgumentError('too large', 'VALUE_TOO_LARGE'))
    await open()
    expect(await failureOf(gated(client).result())).to.include({ code: 'RESULT_TOO_LARGE' })
  })

  it('a client gets the result of a job whose options do not fit into the store', async () => {
    const params = 'x'.repeat(1024 * 1024 - 10)
    const { warnings } = await client.runner
      .run({ job: 'count-words', input, output: toArray(), params, reducers: 1 })
      .result()
    expect(warnings.join()).to.include('could not be recorded')
  })

  it('a follower that cannot reach the store learns that the job may still succeed', async () => {
    const job = gated(member, { detached: true })
    await begun()
    const follower = await add('follower', { workers: 0, timing: { ...fastTiming, coordinatorTimeoutMs: 50 } })
    follower.kv.getMany = () => Promise.reject(new UnavailableError('away', 'TIMEOUT'))
    const error = await failureOf(follower.runner.job(job.jobId).result())
    expect(error).to.include({ code: 'TIMEOUT' }).and.have.property('message').that.includes('may still succeed')
  })

  it('closing a client cancels its job', async () => {
    const job = gated(client)
    await begun()
    await client.runner.close()
    expect(await failureOf(job.result())).to.include({ code: 'JOB_CANCELLED', jobId: job.jobId })
    expect(await failureOf(member.runner.job(job.jobId).result())).to.include({ code: 'JOB_CANCELLED' })
  })

  it('a job can be cancelled before its record is stored', async () => {
    member.kv.txn = () => Promise.reject(new UnavailableError('away'))
    // The tasks of a job that reads a snapshot wait for its record.
    const job = gated(client, { input: fromKv({ prefix: 'doc/', snapshot: false }) })
    await begun()
    await job.cancel()
    expect(member.runner.running()).to.deep.equal([])
  })

  it('a late cancellation does not hide the result', async () => {
    await open()
    const { jobId } = await gated(client).result()
    const followed = client.runner.job(jobId)
    await followed.cancel()
    expect((await followed.result()).stats.outputPairs).to.equal(2)
  })

  it('a job that is cancelled while the store is unavailable is not resumed later', async () => {
    await add('other', { workers: 0 })
    const job = gated(member)
    await begun()
    const { txn } = member.kv
    member.kv.txn = () => Promise.reject(new UnavailableError('away'))
    await job.cancel()
    member.kv.txn = txn
    await open()
    expect(await failureOf(client.runner.job(job.jobId).result())).to.include({ code: 'JOB_CANCELLED' })
  })

  it('a detached job continues when its node or client closes, even immediately', async () => {
    const other = await add('other', { workers: 0 })
    const output = join(cluster.directory, 'out')
    const running = gated(other, { detached: true, output: toFolder(output) })
    await begun()
    const jobs = [running, gated(other, { detached: true }), gated(client, { detached: true })]
    const followed = client.runner.job(running.jobId)
    await Promise.all([other.runner.close(), client.runner.close()])
    for (const job of [...jobs, followed]) expect(await failureOf(job.result())).to.include({ code: 'CLOSED' })
    await open()
    for (const { jobId } of jobs) expect((await member.runner.job(jobId).result()).stats.outputPairs).to.equal(2)
    expect((await readParts(output)).all).to.equal('a 2\nb 1\n')
    expect((await readdir(cluster.directory)).filter((name) => name.startsWith('.'))).to.deep.equal([])
    expect(() => gated(member, { detached: true, input: fromItems([]) })).to.throw('cannot be detached')
  })

  it('a job that reads a pipe cannot be resumed in another process', async () => {
    const pipe = join(cluster.directory, 'pipe')
    execFileSync('mkfifo', [pipe])
    for (const path of ['/dev/stdin', '/dev/fd/63', pipe]) {
      const spec = specOf(checkJob({ job: 'sort', input: fromFiles(path), output: toArray() }))
      expect(await canReach({ peers: () => [] } as never, someId, spec, new AbortController().signal), path).to.equal(
        false,
      )
    }
  })

  it('a built-in job is taken over by a restarted node that has no registered jobs', async () => {
    await member.runner.close()
    const spec = specOf(checkJob({ job: 'word-count', input, output: toArray(), reducers: 1 }))
    const options = { kv: client.kv, runtime: systemRuntime, timing: defaultJobTiming.record, jobId: someId }
    await JobRecord.begin({ ...options, nodeId: 'back', address: 'back' }, spec, () => {}).release()
    const temporaryFolder = join(cluster.directory, 'back')
    await mkdir(join(temporaryFolder, 'quorate-jobs/node-back/coordinated', someId), { recursive: true })
    await add('back', { jobs: {}, temporaryFolder, timing: { ...fastTiming, nodeTimeoutMs: 200 } })
    await until(async () => (await readRecord(client.kv, someId)).orphan?.spec.epoch !== 1, 'it is taken over')
  })

  it('the output keys of a job that cannot be resumed are removed when its node restarts', async () => {
    const { kv } = client
    const timing = { renewMs: 60_000, expiryMs: 50 }
    const lock = { kv, prefix: 'out/', generation: someId, nodeId: 'back', job: 'a', runtime: systemRuntime, timing }
    const temporaryFolder = join(cluster.directory, 'back')
    const directory = join(temporaryFolder, 'quorate-jobs/node-back/coordinated', someId, 'parts')
    const sink = new KvSink(toKv({ prefix: 'out/' }), {
      lock,
      directory,
      jobId: someId,
      keys: 'text',
    })
    await sink.prepare(new AbortController().signal)
    await kv.put(`out/data/${someId}/key`, 'half done')
    await sink.leave()
    await add('back', { temporaryFolder, timing: { ...fastTiming, claim: timing } })
    await until(async () => (await kv.get(`out/data/${someId}/key`)) === undefined, 'its keys are gone')
    expect((await readManifest(kv, 'out/')).manifest.claim).to.equal(undefined)
  })

  it('a job that is cancelled while it acquires its output lock releases the lock', async () => {
    const put = member.kv.put.bind(member.kv)
    const job = gated(member, { output: toKv({ prefix: 'out/' }) })
    member.kv.put = async (key, value, options) => {
      const written = await put(key, value, options)
      void job.cancel()
      await client.kv.put('an answer', 'takes its time')
      return written
    }
    await failureOf(job.result())
    expect((await readManifest(client.kv, 'out/')).manifest.claim).to.equal(undefined)
  })
})
