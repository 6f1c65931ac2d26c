/** Lists the jobs of a store from their records, so that it needs no response from their coordinators. */
import PQueue from 'p-queue'
import type { KV, WaitOptions } from '../../kv/kv.js'
import type { JobSummary } from '../api/job-result.js'
import { journalMessage } from '../protocol/record-messages.js'
import { tasksMessage } from './job-history.js'
import { summarizeOutcome } from './job-outcome.js'
import { readRecord, recordedJobs, recordKey } from './job-record.js'

/** Of several runs with the same `id`, only the latest is listed. */
export async function listJobs(kv: KV, wait: WaitOptions): Promise<JobSummary[]> {
  const reads: (() => Promise<JobSummary | undefined>)[] = []
  for await (const jobId of recordedJobs(kv, wait, 'options|end')) reads.push(() => summarize(kv, jobId, wait))
  const queue = new PQueue({ concurrency: 16 })
  const runs = await queue.addAll(reads).finally(() => queue.clear())
  // The runs of an `id` are in the order of their start (job-ids.ts), so a later one replaces an earlier one.
  const latest = new Map<string, JobSummary>()
  for (const run of runs) if (run !== undefined) latest.set(run.jobId, run)
  return [...latest.values()]
}

async function summarize(kv: KV, jobId: string, wait: WaitOptions): Promise<JobSummary | undefined> {
  const { owner, orphan, end } = await readRecord(kv, jobId, wait.signal, wait.timeoutMs)
  if (orphan === undefined) return end && summarizeOutcome(jobId, end)
  const { id = jobId, job, reducers, commit } = orphan.spec
  const tasks = await kv.get(recordKey(jobId, 'tasks'), wait)
  const chosen = tasks && tasksMessage.decode(tasks.value).reducers?.at(-1)
  const progress = await readProgress(kv, jobId, chosen ?? reducers, wait)
  const state = owner === undefined ? 'waiting' : commit ? 'writing' : 'running'
  return { jobId: id, job, state, coordinator: owner?.nodeId, progress }
}

/** Counts the finished tasks in a job's journal, which lists a task again if it had to be repeated. */
async function readProgress(
  kv: KV,
  jobId: string,
  reducers: number,
  wait: WaitOptions,
): Promise<NonNullable<JobSummary['progress']>> {
  const mapped = new Set<number>()
  const reduced = new Set<number>()
  let maps = 0
  for await (const { value } of kv.scan({ ...wait, prefix: recordKey(jobId, 'journal/') }))
    for (const entry of journalMessage.decode(value).entries) {
      if (entry.kind === 'planned') maps += entry.splits
      else if (entry.kind === 'reduced') reduced.add(entry.taskId)
      else if (entry.kind === 'mapped') {
        mapped.add(entry.taskId)
        maps += entry.remainder.length
      }
    }
  // A job that has no plan yet is in its map phase too.
  const areMapsDone = mapped.size > 0 && mapped.size >= maps
  if (areMapsDone || reduced.size > 0) return { phase: 'reduce', done: reduced.size, total: reducers }
  return { phase: 'map', done: mapped.size, total: maps }
}
