/** Tests that a job outlives a coordinator that is killed while the tasks run. The nodes are separate processes. */
import { appendFile, cp, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { openOutput, type toArray } from '../../../src/index.js'
import type { JobResult, QuorateError } from '../../../src/mapreduce/index.js'
import { failureOf, until } from '../../support/conditions.js'
import { readParts } from '../support/cluster.js'
import type { JobCluster } from '../support/member-process.js'
import {
  documents,
  lines,
  linesOfParts,
  maps,
  reducers,
  reduces,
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
      await until(async () => (await began()).filter((name) => name.startsWith('reduce')).length === reducers)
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
    await until(async () => (await began()).length === 8, 'all threads of both nodes have a map')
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
})
