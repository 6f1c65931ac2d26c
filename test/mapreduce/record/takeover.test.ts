/** Jobs outlive the node that coordinates them: whole nodes in processes of their own, killed while jobs run. */
import { appendFile, cp, mkdir, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromKv, openOutput, toArray } from '../../../src/index.js'
import type { AnyJob } from '../../../src/mapreduce/api/job.js'
import type { JobResult, QuorateError } from '../../../src/mapreduce/index.js'
import { failureOf, until } from '../../support/conditions.js'
import { begunTasks, readParts } from '../support/cluster.js'
import { JobCluster, type SentJob } from '../support/member-process.js'
import { makeDocuments, runSequentially, toRecords } from '../support/sequential.js'

const reducers = 4
const documents = makeDocuments(71, 9, 3000, { plain: true })

describe('a job outlives its coordinator', () => {
  let cluster: JobCluster
  let expected: string[]

  before(async () => {
    // n1 runs no tasks itself: none is cut short when it dies.
    cluster = await JobCluster.start({ workers: ({ id }) => (id === 'n1' ? 0 : 4) })
    const input = join(cluster.folder, 'input')
    await mkdir(input)
    for (const { key, text } of documents) {
      await writeFile(join(input, key), text)
      await cluster.client.kv.put(`doc/${key}`, text)
    }
    const { default: reference } = (await import('../../fixtures/jobs/steered.js')) as { default: AnyJob }
    const calm = { folder: join(cluster.folder, 'calm') }
    expected = await runSequentially(reference, toRecords(documents, 'lines'), reducers, calm)
  })
  after(() => cluster.close())
  afterEach(() => cluster.restartAll())

  /** A job whose tasks are steered by files in a folder of its own. */
  async function steered(name: string, gates: readonly string[], job: Partial<SentJob>) {
    const folder = join(cluster.folder, name)
    await mkdir(folder)
    const output = { folder: join(cluster.folder, `${name}-out`), overwrite: true }
    const input = { files: join(cluster.folder, 'input') }
    const sent: SentJob = { input, output, params: { folder, gates }, reducers, splitBytes: 4000, ...job }
    return {
      sent,
      began: () => begunTasks(folder),
      open: (which = gates) => Promise.all(which.map((gate) => writeFile(join(folder, `gate-${gate}`), ''))),
    }
  }
  /** What was done in the moment before its plan is in the store is done again. */
  async function untilPlanned(...jobIds: string[]) {
    for (const jobId of jobIds)
      await until(async () => (await cluster.client.kv.count({ prefix: `quorate/job/{${jobId}}/journal/` })) > 0)
  }
  const maps = documents.map((_, at) => `map-${at}`)
  const reduces = Array.from({ length: reducers }, (_, at) => `reduce-${at}`)
  const lines = (pairs: readonly (readonly [unknown, unknown])[]): string[] =>
    pairs.map(([key, value]) => `${key} ${value}`).sort()
  const expectedLines = (): string[] => expected.join('').trim().split('\n').sort()

  it('§3.3: killed in the map and in the reduce phase: nothing is done again, and logs may grow', async () => {
    const logs = join(cluster.folder, 'logs')
    await cp(join(cluster.folder, 'input'), logs, { recursive: true })
    const mapping = await steered('mapping', ['map-8'], { input: { files: logs } })
    const reducing = await steered('reducing', ['reduce-3'], { input: { kv: 'doc/' }, output: { kv: 'counts/' } })
    const returning = await steered('returning', ['reduce-0'], { input: { kv: 'doc/' }, output: 'array' })
    const own = await steered('own', ['map-0'], { input: { items: ['a b'] }, output: 'array' })
    const mappingId = await cluster.run('n1', mapping.sent)
    const reducingId = await cluster.run('n1', reducing.sent)
    const returningId = await cluster.run('n1', returning.sent)
    const ownId = await cluster.run('n1', own.sent)
    await until(async () => (await mapping.began()).length === maps.length, 'all maps have begun')
    for (const { began } of [reducing, returning])
      await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
    await untilPlanned(mappingId, reducingId, returningId)
    const before = await Promise.all([reducing.began(), returning.began()])
    for (const { key } of documents) await appendFile(join(logs, key), 'a later line\n')
    await cluster.kill('n1')
    await Promise.all([mapping.open(), reducing.open(), returning.open()])
    const results = await Promise.all(
      [mappingId, reducingId, returningId].map((jobId) => cluster.client.job(jobId).result()),
    )
    expect((await readParts(join(cluster.folder, 'mapping-out'))).parts).to.deep.equal(expected)
    expect(await mapping.began()).to.deep.equal([...maps, ...reduces])
    const counts = await openOutput(cluster.client.kv, 'counts/')
    const pairs: (readonly [unknown, unknown])[] = []
    for await (const pair of counts.scan()) pairs.push(pair)
    expect(lines(pairs)).to.deep.equal(expectedLines())
    const { output } = results[2] as JobResult<ReturnType<typeof toArray>>
    expect(lines(output.pairs)).to.deep.equal(expectedLines())
    expect(await Promise.all([reducing.began(), returning.began()])).to.deep.equal(before)
    for (const { counters } of results)
      expect(counters['records']).to.be.oneOf([documents.length, results[0]!.stats.inputRecords])
    // One generation, and one committed output.
    expect(counts.generation).to.equal(reducingId)
    const lost = (await failureOf(cluster.client.job(ownId).result())) as QuorateError
    expect(lost.code).to.equal('COORDINATOR_LOST')
    expect(lost.message).to.include('the input')
    await cluster.restartAll()
    expect((await readdir(cluster.folder)).filter((name) => name.startsWith('.'))).to.deep.equal([])
  })

  it('killed when it has mapped, too: none of its maps runs again', async () => {
    const gates = [...maps, 'reduce-3']
    const { sent, began, open } = await steered('working', gates, {})
    const jobId = await cluster.run('n2', sent)
    await until(async () => (await began()).length === 8, 'all threads of both nodes have a map')
    await open(maps)
    await until(async () => (await began()).includes('reduce-3'))
    await untilPlanned(jobId)
    await cluster.kill('n2')
    await open()
    await cluster.client.job(jobId).result()
    expect((await readParts(join(cluster.folder, 'working-out'))).parts).to.deep.equal(expected)
    expect((await began()).filter((name) => maps.includes(name))).to.deep.equal(maps)
  })

  it('killed before any other node has heard of it', async () => {
    const { sent } = await steered('unheard', [], { job: 'slow-to-load' })
    const jobId = await cluster.run('n1', sent)
    const key = `quorate/job/{${jobId}}/options`
    await until(async () => (await cluster.client.kv.get(key)) !== undefined, 'it is in the store')
    await cluster.kill('n1')
    await writeFile(join(cluster.folder, 'gate'), '')
    await cluster.client.job(jobId).result()
    expect((await readParts(join(cluster.folder, 'unheard-out'))).parts).to.deep.equal(expected)
  })

  it('killed in a job that is sorted, or in a chain: parts keep their ranges, and earlier jobs their work', async () => {
    const { sent, began, open } = await steered('sorted', ['reduce-3'], { job: 'steered-sorted' })
    const jobId = await cluster.run('n1', sent)
    // Held between its two jobs, while the ranges of the second are looked for.
    const chain = await steered('chain', ['map-12'], { job: 'by-count', before: 'steered', output: 'array' })
    const chainId = await cluster.run('n1', chain.sent)
    await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
    await until(async () => (await chain.began()).includes('map-12'))
    await untilPlanned(jobId, chainId)
    const before = await began()
    await cluster.kill('n1')
    await Promise.all([open(), chain.open()])
    const { pairs } = ((await cluster.client.job(chainId).result()) as JobResult<ReturnType<typeof toArray>>).output
    const counted = pairs.flatMap(([count, words]) => `${words}`.split(',').map((word) => `${word} ${Number(count)}`))
    expect(counted.sort()).to.deep.equal(expectedLines())
    expect((await chain.began()).filter((name) => maps.includes(name))).to.deep.equal(maps)
    await cluster.client.job(jobId).result()
    const { all, parts } = await readParts(join(cluster.folder, 'sorted-out'))
    expect(all.trim().split('\n')).to.deep.equal(expectedLines())
    expect(parts).to.not.include('')
    expect(await began()).to.deep.equal(before)
  })

  it('killed while it commits, over an earlier output', async () => {
    const committing = await steered('committing', ['reduce-1'], {})
    const output = join(cluster.folder, 'committing-out')
    await mkdir(output)
    await writeFile(join(output, 'part-00009'), 'earlier')
    const jobId = await cluster.run('n1', committing.sent)
    await until(async () => (await committing.began()).length === maps.length + reducers, 'all reduces have begun')
    await committing.open()
    await until(async () => {
      const beside = (await readdir(cluster.folder)).filter((name) => name.startsWith('.committing-out'))
      const files = await Promise.all(
        [...beside, 'committing-out'].map((name) => readdir(join(cluster.folder, name)).catch(() => [])),
      )
      return files.flat().includes('_SUCCESS')
    }, 'it commits')
    await cluster.kill('n1')
    const { output: result } = await cluster.client.job(jobId).result()
    expect((await readParts(output)).parts).to.deep.equal(expected)
    expect('files' in result && result.files).to.have.length(reducers)
    expect(await committing.began()).to.deep.equal([...maps, ...reduces])
    await cluster.restartAll()
    expect((await readdir(cluster.folder)).filter((name) => name.startsWith('.'))).to.deep.equal([])
  })

  it('a client hands its job over, and gets the result though the node dies that had it', async () => {
    const { sent, began, open } = await steered('client', ['reduce-2'], {})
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
    expect(lines((await job.result()).output.pairs)).to.deep.equal(expectedLines())
  })

  it('goes on when all nodes have died and are back, with what they had done if it is detached', async () => {
    const { sent, began, open } = await steered('all', ['reduce-2'], {})
    const jobId = await cluster.run('n1', sent)
    await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
    const kept = await steered('kept', ['reduce-2'], { detached: true })
    const keptId = await cluster.run('n1', kept.sent)
    await until(async () => (await kept.began()).includes('reduce-2'))
    await untilPlanned(keptId)
    await Promise.all(cluster.ids.map((id) => cluster.kill(id)))
    await Promise.all([open(), kept.open()])
    await cluster.restartAll()
    await cluster.client.job(keptId).result()
    expect((await readParts(join(cluster.folder, 'kept-out'))).parts).to.deep.equal(expected)
    expect((await kept.began()).filter((name) => maps.includes(name))).to.deep.equal(maps)
    await cluster.client.job(jobId).result()
    expect((await readParts(join(cluster.folder, 'all-out'))).parts).to.deep.equal(expected)
  })

  it('is cancelled from any node, and nothing of it is left', async () => {
    const { sent, began } = await steered('cancelled', ['map-0'], {})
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
