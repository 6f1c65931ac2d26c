/** Tests that a caller whose job has failed frees a reserved id, but never deletes the record of a running job. */
import { expect } from 'chai'
import type { RunnerContext } from '../../../src/mapreduce/api/runner-context.js'
import { defaultJobTiming as timing } from '../../../src/mapreduce/api/timing.js'
import { dropReservation } from '../../../src/mapreduce/record/job-ids.js'
import { detachedKeepMs, recordKey } from '../../../src/mapreduce/record/job-record.js'
import { openMemory } from '../../../src/testing/index.js'

describe('the reservation of a job id', () => {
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
