/** Tests the ids of runs, and that freeing a reserved id never deletes the record of a running job. */
import { expect } from 'chai'
import type { RunnerContext } from '../../../src/mapreduce/api/runner-context.js'
import { defaultJobTiming as timing } from '../../../src/mapreduce/api/timing.js'
import { dropReservation, latestRun, reserveRun } from '../../../src/mapreduce/record/job-ids.js'
import { detachedKeepMs, recordKey } from '../../../src/mapreduce/record/job-record.js'
import { specOf } from '../../../src/mapreduce/record/job-spec.js'
import { openMemory } from '../../../src/testing/index.js'
import { options } from '../support/planned-job.js'

describe('the reservation of a job id', () => {
  it('becomes the latest run even if the clock has gone back', async () => {
    await using store = await openMemory()
    const { kv } = store
    const spec = { ...specOf(options.job), id: 'daily' }
    const reserveAt = async (nowMs: number) => {
      const context = { kv, timing, runtime: { wallClockMs: () => nowMs } } as unknown as RunnerContext
      return (await reserveRun(context, spec, new AbortController().signal)).jobId
    }
    const first = await reserveAt(2000)
    await kv.delete(recordKey(first, 'options'))
    await kv.put(recordKey(first, 'end'), '')
    const second = await reserveAt(1000)
    expect(await latestRun(kv, 'daily'))
      .to.equal(second)
      .and.not.equal(first)
  })

  it('is dropped, unlike a record that a coordinator created after the reservation had expired', async () => {
    await using store = await openMemory()
    const { kv } = store
    for (const [id, ttlMs] of Object.entries({ reserved: timing.coordinatorTimeoutMs, running: detachedKeepMs })) {
      await kv.put(recordKey(id, 'options'), '', { ttlMs })
      await dropReservation({ kv, timing } as unknown as RunnerContext, id)
      expect((await kv.get(recordKey(id, 'options'))) !== undefined, id).to.equal(id === 'running')
    }
  })
})
