/**
 * Tests takeovers that must preserve the layout or the commit of the output: sorted jobs, chains, and a kill during
 * the commit. The nodes are separate processes.
 */
import { mkdir, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import type { toArray } from '../../../src/index.js'
import type { JobResult } from '../../../src/mapreduce/index.js'
import { readSuccess } from '../../../src/mapreduce/output/output-directory.js'
import { until } from '../../support/conditions.js'
import { readParts } from '../support/cluster.js'
import type { JobCluster } from '../support/member-process.js'
import {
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
})
