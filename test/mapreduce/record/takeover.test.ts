/**
 * Tests that a job outlives a coordinator that is killed: the finished work, the output and its commit, and the job as
 * a client sees it. The nodes are separate processes.
 */

import { appendFile, cp, mkdir, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromKv, openOutput, toArray } from '../../../src/index.js'
import type { AnyJob } from '../../../src/mapreduce/api/job.js'
import type { JobResult, QuorateError } from '../../../src/mapreduce/index.js'
import { readSuccess } from '../../../src/mapreduce/output/output-directory.js'
import { ownerMessage } from '../../../src/mapreduce/protocol/record-messages.js'
import { failureOf, until } from '../../support/conditions.js'
import { readParts, startedTasks } from '../support/cluster.js'
import { JobCluster } from '../support/member-process.js'
import type { SentJob } from '../support/sent-job.js'
import { makeDocuments, runSequentially, toRecords } from '../support/sequential.js'

const reducers = 4
/** Up to four tasks wait at their gates, and the two nodes that run tasks need room for others. */
const workers = 3
const documents = makeDocuments(71, 9, 3000, { plain: true })
const maps = documents.map((_, at) => `map-${at}`)
const reduces = Array.from({ length: reducers }, (_, at) => `reduce-${at}`)

/** Starts three nodes with the documents in files and in the store, and computes the parts of their word count. */
async function startTakeoverCluster(): Promise<{ cluster: JobCluster; expected: string[] }> {
  // n1 runs no tasks itself, so its death interrupts none.
  const cluster = await JobCluster.start({ workers: ({ id }) => (id === 'n1' ? 0 : workers) })
  const input = join(cluster.directory, 'input')
  await mkdir(input)
  for (const { key, text } of documents) {
    await writeFile(join(input, key), text)
    await cluster.client.kv.put(`doc/${key}`, text)
  }
  const { default: reference } = (await import('../../fixtures/jobs/steered.js')) as { default: AnyJob }
  const params = { folder: join(cluster.directory, 'reference') }
  return { cluster, expected: await runSequentially(reference, toRecords(documents, 'lines'), reducers, params) }
}

/** Prepares a job whose tasks the test controls through files in the job's own directory. */
async function steered(cluster: JobCluster, name: string, gates: readonly string[], job: Partial<SentJob>) {
  const directory = join(cluster.directory, name)
  await mkdir(directory)
  const output = { folder: join(cluster.directory, `${name}-out`), overwrite: true }
  const input = { files: join(cluster.directory, 'input') }
  const sent: SentJob = { input, output, params: { folder: directory, gates }, reducers, splitBytes: 4000, ...job }
  return {
    sent,
    started: () => startedTasks(directory),
    open: (which = gates) => Promise.all(which.map((gate) => writeFile(join(directory, `gate-${gate}`), ''))),
  }
}

/** Waits until the plans of the jobs are in the store. A takeover before that repeats the finished tasks. */
async function untilPlanned({ client }: JobCluster, ...jobIds: string[]): Promise<void> {
  for (const jobId of jobIds)
    await until(async () => (await client.kv.count({ prefix: `quorate/job/{${jobId}}/journal/` })) > 0)
}

/** The pairs as sorted lines. */
function lines(pairs: readonly (readonly [unknown, unknown])[]): string[] {
  return pairs.map(([key, value]) => `${key} ${value}`).sort()
}

/** The sorted lines of all parts. */
function linesOfParts(parts: readonly string[]): string[] {
  return parts.join('').trim().split('\n').sort()
}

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

  it('does not wait for the ownership of a killed coordinator to expire', async () => {
    const job = await steered(cluster, 'early', ['map-0'], { input: { kv: 'doc/' }, output: 'array' })
    const jobId = await cluster.run('n1', job.sent)
    await until(async () => (await job.started()).includes('map-0'))
    await untilPlanned(cluster, jobId)
    await cluster.kill('n1')
    const claimKey = `quorate/job/{${jobId}}/claim`
    // If another node has not replaced it yet, the ownership now outlasts the test.
    await cluster.client.kv.updateMany(
      [claimKey],
      ([claim]) => [claim && ownerMessage.decode(claim.value).nodeId === 'n1' ? claim.value : undefined],
      { ttlMs: 3_600_000 },
    )
    await job.open()
    const { output } = (await cluster.client.job(jobId).result()) as JobResult<ReturnType<typeof toArray>>
    expect(lines(output.pairs)).to.deep.equal(linesOfParts(expected))
  })

  it('§3.3: repeats no work in the map or reduce phase, even if the input files have grown', async () => {
    const logs = join(cluster.directory, 'logs')
    await cp(join(cluster.directory, 'input'), logs, { recursive: true })
    const mapping = await steered(cluster, 'mapping', ['map-8'], { input: { files: logs } })
    const reducing = await steered(cluster, 'reducing', ['reduce-3'], {
      input: { kv: 'doc/' },
      output: { kv: 'counts/' },
    })
    const returning = await steered(cluster, 'returning', ['reduce-0'], { input: { kv: 'doc/' }, output: 'array' })
    const own = await steered(cluster, 'own', ['map-0'], { input: { items: ['a b'] }, output: 'array' })
    const mappingId = await cluster.run('n1', mapping.sent)
    const reducingId = await cluster.run('n1', reducing.sent)
    const returningId = await cluster.run('n1', returning.sent)
    const ownId = await cluster.run('n1', own.sent)
    await until(async () => (await mapping.started()).length === maps.length, 'all maps have begun')
    for (const { started: began } of [reducing, returning])
      await until(
        async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers,
        async () => [await began(), await cluster.client.jobs()],
      )
    await untilPlanned(cluster, mappingId, reducingId, returningId)
    const before = await Promise.all([reducing.started(), returning.started()])
    for (const { key } of documents) await appendFile(join(logs, key), 'a later line\n')
    await cluster.kill('n1')
    await Promise.all([mapping.open(), reducing.open(), returning.open()])
    const results = await Promise.all(
      [mappingId, reducingId, returningId].map((jobId) => cluster.client.job(jobId).result()),
    )
    expect((await readParts(join(cluster.directory, 'mapping-out'))).parts).to.deep.equal(expected)
    expect(await mapping.started()).to.deep.equal([...maps, ...reduces])
    const counts = await openOutput(cluster.client.kv, 'counts/')
    const pairs: (readonly [unknown, unknown])[] = []
    for await (const pair of counts.scan()) pairs.push(pair)
    expect(lines(pairs)).to.deep.equal(linesOfParts(expected))
    const { output } = results[2] as JobResult<ReturnType<typeof toArray>>
    expect(lines(output.pairs)).to.deep.equal(linesOfParts(expected))
    expect(await Promise.all([reducing.started(), returning.started()])).to.deep.equal(before)
    for (const { counters } of results)
      expect(counters['records']).to.be.oneOf([documents.length, results[0]!.stats.inputRecords])
    // There is one generation, and so one committed output.
    expect(counts.generation).to.equal(reducingId)
    const lost = (await failureOf(cluster.client.job(ownId).result())) as QuorateError
    expect(lost.code).to.equal('COORDINATOR_LOST')
    expect(lost.message).to.include('the input')
    await cluster.restartAll()
    expect((await readdir(cluster.directory)).filter((name) => name.startsWith('.'))).to.deep.equal([])
  })

  it('reruns none of the maps that the killed coordinator ran itself', async () => {
    const gates = [...maps, 'reduce-3']
    const { sent, started: began, open } = await steered(cluster, 'working', gates, {})
    const jobId = await cluster.run('n2', sent)
    await until(async () => (await began()).length === 2 * workers, 'all threads of both nodes have a map')
    await open(maps)
    await until(async () => (await began()).includes('reduce-3'))
    await untilPlanned(cluster, jobId)
    await cluster.kill('n2')
    await open()
    await cluster.client.job(jobId).result()
    expect((await readParts(join(cluster.directory, 'working-out'))).parts).to.deep.equal(expected)
    expect((await began()).filter((name) => maps.includes(name))).to.deep.equal(maps)
  })

  it('works if the coordinator is killed before it contacts any other node', async () => {
    const { sent } = await steered(cluster, 'unheard', [], { job: 'slow-to-load' })
    const jobId = await cluster.run('n1', sent)
    const key = `quorate/job/{${jobId}}/options`
    await until(async () => (await cluster.client.kv.get(key)) !== undefined, 'it is in the store')
    await cluster.kill('n1')
    await writeFile(join(cluster.directory, 'gate'), '')
    await cluster.client.job(jobId).result()
    expect((await readParts(join(cluster.directory, 'unheard-out'))).parts).to.deep.equal(expected)
  })

  it('keeps the key ranges of a sorted job, and the work of earlier jobs in a chain', async () => {
    const { sent, started: began, open } = await steered(cluster, 'sorted', ['reduce-3'], { job: 'steered-sorted' })
    const jobId = await cluster.run('n1', sent)
    // The chain is blocked between its two jobs, while the keys of the second are being sampled.
    const chain = await steered(cluster, 'chain', ['map-12'], { job: 'by-count', before: 'steered', output: 'array' })
    const chainId = await cluster.run('n1', chain.sent)
    await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
    await until(async () => (await chain.started()).includes('map-12'))
    await untilPlanned(cluster, jobId, chainId)
    const before = await began()
    await cluster.kill('n1')
    await Promise.all([open(), chain.open()])
    const { pairs } = ((await cluster.client.job(chainId).result()) as JobResult<ReturnType<typeof toArray>>).output
    const counted = pairs.flatMap(([count, words]) => `${words}`.split(',').map((word) => `${word} ${Number(count)}`))
    expect(counted.sort()).to.deep.equal(linesOfParts(expected))
    expect((await chain.started()).filter((name) => maps.includes(name))).to.deep.equal(maps)
    await cluster.client.job(jobId).result()
    const { all, parts } = await readParts(join(cluster.directory, 'sorted-out'))
    expect(all.trim().split('\n')).to.deep.equal(linesOfParts(expected))
    expect(parts).to.not.include('')
    expect(await began()).to.deep.equal(before)
  })

  it('completes an interrupted commit that overwrites an earlier output', async () => {
    const committing = await steered(cluster, 'committing', ['reduce-1'], {})
    const output = join(cluster.directory, 'committing-out')
    await mkdir(output)
    await writeFile(join(output, 'part-00009'), 'earlier')
    const earlier = { format: 1, jobId: 'earlier', files: [{ name: 'part-00009' }] }
    await writeFile(join(output, '_SUCCESS'), JSON.stringify(earlier))
    const jobId = await cluster.run('n1', committing.sent)
    await until(async () => (await committing.started()).length === maps.length + reducers, 'all reduces have begun')
    await committing.open()
    await until(async () => {
      const beside = (await readdir(cluster.directory)).filter((name) => name.startsWith('.committing-out'))
      const marks = await Promise.all(
        [...beside, 'committing-out'].map((name) => readSuccess(join(cluster.directory, name))),
      )
      return marks.some((mark) => mark?.jobId === jobId)
    }, 'it commits')
    await cluster.kill('n1')
    const { output: result } = await cluster.client.job(jobId).result()
    expect((await readParts(output)).parts).to.deep.equal(expected)
    expect('files' in result && result.files).to.have.length(reducers)
    expect(await committing.started()).to.deep.equal([...maps, ...reduces])
    await cluster.restartAll()
    expect((await readdir(cluster.directory)).filter((name) => name.startsWith('.'))).to.deep.equal([])
  })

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
