/** Tests which nodes continue a job over files that another host has begun. */
import { randomBytes } from 'node:crypto'
import { existsSync } from 'node:fs'
import { readdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { defaultJobTiming } from '../../../src/mapreduce/api/timing.js'
import { fromFiles, toFolder } from '../../../src/mapreduce/index.js'
import { markerOf } from '../../../src/mapreduce/output/job-marker.js'
import { canReach } from '../../../src/mapreduce/record/job-reach.js'
import { JobRecord, readRecord, recordKey } from '../../../src/mapreduce/record/job-record.js'
import { specOf } from '../../../src/mapreduce/record/job-spec.js'
import { failureOf, until } from '../../support/conditions.js'
import { fastTiming, RunnerCluster, readParts } from '../support/cluster.js'

describe('the takeover of a job over files', () => {
  let cluster: RunnerCluster
  let out: string
  beforeEach(async () => {
    const timing = { ...fastTiming, coordinatorTimeoutMs: 1000 }
    cluster = await RunnerCluster.start({ nodes: 1, workers: 1, options: () => ({ timing }) })
    out = join(cluster.directory, 'out')
    await writeFile(join(cluster.directory, 'in.txt'), 'tea tea')
  })
  afterEach(() => cluster.close())

  it('waits for the marker, and then needs neither the host name nor the working directory', async () => {
    const { kv, runner } = cluster.first
    const jobId = randomBytes(16).toString('hex')
    const spec = specOf(checkJob({ job: 'word-count', input: fromFiles('*.txt'), output: toFolder(out) }))
    const options = { kv, runtime: systemRuntime, timing: defaultJobTiming.record, jobId, nodeId: 'a', address: 'a' }
    await JobRecord.begin(options, { ...spec, host: 'elsewhere', cwd: cluster.directory }, () => {}).release()
    const error = await failureOf(runner.job(jobId).result())
    expect(error)
      .to.include({ code: 'COORDINATOR_LOST' })
      .and.have.property('message')
      .that.includes(markerOf(out, jobId))
    await writeFile(markerOf(out, jobId), '')
    await until(async () => (await readRecord(kv, jobId)).end !== undefined)
    expect((await readParts(out)).all).to.equal('tea 2\n')
    expect((await readdir(cluster.directory)).filter((name) => name.startsWith('.'))).to.deep.equal([])
  })

  it('does not trust an equal host name once there is a marker', async () => {
    const { kv, runner } = cluster.first
    const params = { folder: join(cluster.directory, 'gates'), gates: ['map-0'] }
    const input = fromFiles(join(cluster.directory, 'in.txt'))
    const { jobId } = runner.run({ job: 'steered', params, input, output: toFolder(out), detached: true })
    await until(() => existsSync(params.folder))
    await runner.close()
    const { spec } = (await readRecord(kv, jobId)).orphan!
    const reaches = () => canReach({ kv, placement: {} } as never, jobId, spec, new AbortController().signal)
    expect(await reaches()).to.equal(true)
    await rm(markerOf(out, jobId))
    expect(await reaches()).to.equal(false)
    // This is how an earlier release leaves a job.
    await kv.delete(recordKey(jobId, 'marked'))
    expect(await reaches()).to.equal(true)
  })
})
