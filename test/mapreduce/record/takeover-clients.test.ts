/**
 * Tests jobs as a client sees them: handed over, continued after a restart of all nodes, and cancelled. The nodes are
 * separate processes.
 */
import { join } from 'node:path'
import { expect } from 'chai'
import { fromKv, toArray } from '../../../src/index.js'
import type { QuorateError } from '../../../src/mapreduce/index.js'
import { failureOf, until } from '../../support/conditions.js'
import { readParts } from '../support/cluster.js'
import type { JobCluster } from '../support/member-process.js'
import {
  lines,
  linesOfParts,
  maps,
  reducers,
  startTakeoverCluster,
  steered,
  untilPlanned,
} from '../support/takeover-fixture.js'

describe('coordinator failover', () => {
  let cluster: JobCluster
  let expected: string[]

  before(async () => {
    const started = await startTakeoverCluster()
    cluster = started.cluster
    expected = started.expected
  })
  after(() => cluster.close())
  afterEach(() => cluster.restartAll())

  it('a client receives the result although the node that coordinated its job dies', async () => {
    const { sent, started: began, open } = await steered(cluster, 'client', ['reduce-2'], {})
    const options = {
      job: 'steered',
      input: fromKv({ prefix: 'doc/' }),
      reducers,
      params: sent.params,
      backupAfterMs: 0,
    }
    const job = cluster.client.mapReduce({ ...options, output: toArray() })
    await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
    const { nodes } = await cluster.client.clusterStatus()
    const coordinator = nodes.find(({ status }) => status?.jobs.some(({ jobId }) => jobId === job.jobId))
    expect(coordinator?.id).to.be.oneOf(cluster.ids)
    await cluster.kill(coordinator!.id)
    await open()
    expect(lines((await job.result()).output.pairs)).to.deep.equal(linesOfParts(expected))
  })

  it('a client receives the events of every task of a job that a node coordinates', async () => {
    const { sent, open } = await steered(cluster, 'events', [], {})
    await open()
    const options = { job: 'steered', input: fromKv({ prefix: 'doc/' }), reducers, params: sent.params }
    const job = cluster.client.mapReduce({ ...options, backupAfterMs: 0, output: toArray() })
    const events = []
    for await (const event of job) events.push(event)
    const { stats } = await job.result()
    const finished = events.filter((event) => event.type === 'task-finished')
    expect(events[0]).to.include({ type: 'job-started', reducers })
    expect(events.filter(({ type }) => type === 'task-started')).to.have.length(stats.attempts)
    expect(finished.filter(({ taskId }) => taskId.startsWith('reduce'))).to.have.length(reducers)
    expect(cluster.ids).to.include.members([...new Set(finished.map(({ nodeId }) => nodeId))])
    expect(events.at(-1)).to.include({ type: 'job-finished', outcome: 'succeeded' })
  })

  it('a job resumes after all nodes restart, and keeps its finished work if it is detached', async () => {
    const { sent, started: began, open } = await steered(cluster, 'all', ['reduce-2'], {})
    const jobId = await cluster.run('n1', sent)
    await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
    const kept = await steered(cluster, 'kept', ['reduce-2'], { detached: true })
    const keptId = await cluster.run('n1', kept.sent)
    await until(async () => (await kept.started()).includes('reduce-2'))
    await untilPlanned(cluster, keptId)
    await Promise.all(cluster.ids.map((id) => cluster.kill(id)))
    await Promise.all([open(), kept.open()])
    await cluster.restartAll()
    await cluster.client.job(keptId).result()
    expect((await readParts(join(cluster.directory, 'kept-out'))).parts).to.deep.equal(expected)
    expect((await kept.started()).filter((name) => maps.includes(name))).to.deep.equal(maps)
    await cluster.client.job(jobId).result()
    expect((await readParts(join(cluster.directory, 'all-out'))).parts).to.deep.equal(expected)
  })

  it('a job can be cancelled from any node, and leaves nothing behind', async () => {
    const { sent, started: began } = await steered(cluster, 'cancelled', ['map-0'], {})
    const jobId = await cluster.run('n2', sent)
    await until(async () => (await began()).length > 0, 'a map has begun')
    await cluster.client.job(jobId).cancel(new Error('enough'))
    const error = (await failureOf(cluster.client.job(jobId).result())) as QuorateError
    expect(error.code).to.equal('JOB_CANCELLED')
    const left: string[] = []
    for await (const key of cluster.client.kv.keys({ prefix: `quorate/job/{${jobId}}/` })) left.push(String(key))
    expect(left).to.have.length(1)
    expect(await cluster.client.kv.ttlMs(`quorate/job/{${jobId}}/end`)).to.be.at.most(600_000)
    const unknown = (await failureOf(cluster.client.job('0'.repeat(32)).result())) as QuorateError
    expect(unknown.code).to.equal('UNKNOWN_JOB')
  })
})
