/** Tests that a takeover or a restart does not give a job a fresh set of attempts. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { fromKv, type JobFailedError, toArray } from '../../../src/mapreduce/index.js'
import type { JournalEntry } from '../../../src/mapreduce/protocol/record-messages.js'
import { JobRecord, readRecord, recordKey } from '../../../src/mapreduce/record/job-record.js'
import { specOf } from '../../../src/mapreduce/record/job-spec.js'
import { failureOf, until } from '../../support/conditions.js'
import { RunnerCluster, startedTasks } from '../support/cluster.js'

describe('the history of a job', () => {
  let cluster: RunnerCluster
  beforeEach(async () => {
    cluster = await RunnerCluster.start({ nodes: 1, workers: 1 })
    await cluster.first.kv.put('in/a', 'a')
  })
  afterEach(() => cluster.close())

  const job = { job: 'steered', input: fromKv({ prefix: 'in/' }), output: toArray(), reducers: 1, maxAttempts: 3 }

  it('counts the attempts that failed before a restart', async () => {
    const folder = join(cluster.directory, 'steering')
    const params = { folder, faults: { 'map-0': 'throw' }, gates: ['map-0-3'] }
    const { runner, kv } = cluster.first
    const handle = runner.run({ ...job, params, detached: true, backoff: { initialMs: 1 } })
    await until(async () => (await startedTasks(folder).catch(() => [])).length === 3, 'the third attempt waits')
    await runner.close()
    await failureOf(handle.result())
    await cluster.nodes.pop()!.messenger.close()
    await writeFile(join(folder, 'gate-map-0-3'), '')
    const error = (await failureOf((await cluster.add('next')).runner.job(handle.jobId).result())) as JobFailedError
    expect(error.attempts.map(({ nodeId }) => nodeId)).to.deep.equal(['node-0', 'node-0', 'next'])
    expect(await startedTasks(folder)).to.have.length(4)
    expect(await kv.get(recordKey(handle.jobId, 'history'))).to.equal(undefined)
  })

  /** Records a job whose coordinators end as listed, and then lets the node take it over. */
  async function takeOverAfter(...endings: ('death' | 'close' | 'death after progress')[]) {
    const { kv, runner } = cluster.first
    const jobId = '0123456789abcdef0123456789abcdef'
    const timing = { claimMs: 60_000, keepMs: 60_000 }
    const options = { kv, runtime: systemRuntime, timing, jobId, nodeId: 'gone', address: 'gone' }
    const spec = specOf(checkJob({ ...job, params: { folder: join(cluster.directory, 'steering') } }))
    for (const [index, ending] of endings.entries()) {
      const { orphan } = await readRecord(kv, jobId)
      const record = (orphan && (await JobRecord.takeOver(options, orphan))) ?? JobRecord.begin(options, spec, () => {})
      const outcome = { kind: 'failed', code: '', message: '', stack: undefined, at: undefined, lostMap: undefined }
      const entry = { kind: 'reduced', taskId: 0, attempt: 1, nodeId: '', outcome, elapsedMs: index } as JournalEntry
      if (ending === 'death after progress') record.append(entry)
      await record.flush()
      await (ending === 'close' ? record.release() : kv.delete(recordKey(jobId, 'claim')))
    }
    return failureOf(runner.job(jobId).result())
  }

  it('ends a job whose coordinator has died `maxAttempts` times, without running it again', async () => {
    const error = (await takeOverAfter('death', 'close', 'death', 'death')) as JobFailedError
    expect(error.code).to.equal('COORDINATOR_LOST')
    expect(error.message).to.include('died 3 times')
    expect(await startedTasks(join(cluster.directory, 'steering')).catch(() => [])).to.deep.equal([])
  })

  it('does not count a coordinator that was closed', async () => {
    expect(await takeOverAfter('death', 'close', 'close', 'death', 'close')).to.equal(undefined)
  })

  it('starts to count again when the job has made progress', async () => {
    expect(await takeOverAfter('death', 'death', 'death after progress', 'death')).to.equal(undefined)
  })
})
