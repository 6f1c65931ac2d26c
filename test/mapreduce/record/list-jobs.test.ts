/** Tests the progress that the list of jobs derives from a journal. */
import { expect } from 'chai'
import { describePlan, toRange } from '../../../src/mapreduce/coordinator/recovery.js'
import { type JournalEntry, journalMessage, specMessage } from '../../../src/mapreduce/protocol/record-messages.js'
import { recordKey } from '../../../src/mapreduce/record/job-record.js'
import { specOf } from '../../../src/mapreduce/record/job-spec.js'
import { listJobs } from '../../../src/mapreduce/record/list-jobs.js'
import { openMemory } from '../../../src/testing/index.js'
import { mapped, options, plan, reduced, splitFrom } from '../support/planned-job.js'

describe('listJobs', () => {
  it('counts each finished task once, and adds the maps of remainders to the total', async () => {
    await using store = await openMemory()
    const { jobId, job } = options
    await store.kv.put(recordKey(jobId, 'options'), specMessage.encode(specOf(job)))
    const entries: JournalEntry[] = []
    const progressAfter = async (...added: JournalEntry[]) => {
      entries.push(...added)
      await store.kv.put(`${recordKey(jobId, 'journal/')}0`, journalMessage.encode({ entries }))
      const { phase, done, total } = (await listJobs(store.kv, {}))[0]!.progress!
      return `${phase} ${done}/${total}`
    }
    const task = { taskId: 0, attempt: 1, nodeId: 'a', elapsedMs: 0 }
    const map: JournalEntry = { kind: 'mapped', ...task, outcome: mapped(), remainder: [] }
    expect(await progressAfter()).to.equal('map 0/0')
    expect(await progressAfter({ ...describePlan(plan), elapsedMs: 0 })).to.equal('map 0/1')
    expect(await progressAfter({ ...map, remainder: [toRange(splitFrom('am'))] }, map)).to.equal('map 1/2')
    expect(await progressAfter({ ...map, taskId: 1 })).to.equal('reduce 0/2')
    expect(await progressAfter({ kind: 'reduced', ...task, outcome: reduced })).to.equal('reduce 1/2')
  })
})
