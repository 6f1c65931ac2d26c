/** Lists the jobs of a store from their records, so that it needs no response from their coordinators. */
import PQueue from 'p-queue'
import type { KV, WaitOptions } from '../../kv/kv.js'
import type { JobSummary } from '../api/job-result.js'
import { journalMessage } from '../protocol/record-messages.js'
import { summarizeOutcome } from './job-outcome.js'
import { readRecord, recordedJobs, recordKey } from './job-record.js'

/** Of several runs with the same `id`, only the latest is listed. */
export async function listJobs(kv: KV, wait: WaitOptions): Promise<JobSummary[]> {
  const reads: (() => Promise<JobSummary | undefined>)[] = []
  for await (const jobId of recordedJobs(kv, wait, 'options|end')) reads.push(() => summarize(kv, jobId, wait))
  const queue = new PQueue({ concurrency: 16 })
  const runs = await queue.addAll(reads).finally(() => queue.clear())
  return [...new Map(runs.flatMap((run) => (run ? [[run.jobId, run] as const] : []))).values()]
}

async function summarize(kv: KV, jobId: string, wait: WaitOptions): Promise<JobSummary | undefined> {
  const { owner, orphan, end } = await readRecord(kv, jobId, wait.signal, wait.timeoutMs)
  if (orphan === undefined) return end && summarizeOutcome(jobId, end)
  const { id = jobId, job, reducers, commit } = orphan.spec
  const finished = { mapped: new Set<number>(), reduced: new Set<number>() }
  let maps = 0
  for await (const { value } of kv.scan({ ...wait, prefix: recordKey(jobId, 'journal/') }))
    for (const entry of journalMessage.decode(value).entries) {
      maps += entry.kind === 'planned' ? entry.splits : entry.kind === 'mapped' ? entry.remainder.length : 0
      if ('taskId' in entry) finished[entry.kind].add(entry.taskId)
    }
  const progress: JobSummary['progress'] =
    finished.reduced.size === 0 && finished.mapped.size < Math.max(maps, 1)
      ? { phase: 'map', done: finished.mapped.size, total: maps }
      : { phase: 'reduce', done: finished.reduced.size, total: reducers }
  const state = owner === undefined ? 'waiting' : commit ? 'writing' : 'running'
  return { jobId: id, job, state, coordinator: owner?.nodeId, progress }
}
