/** A planned job with one map and two reduces, and the outcomes of its tasks, for tests of the coordinator's parts. */
import { fromKv, toArray } from '../../../src/index.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { defaultJobTiming } from '../../../src/mapreduce/api/timing.js'
import type { CoordinatorOptions } from '../../../src/mapreduce/coordinator/coordinator-options.js'
import { type JobLayout, PlannedJob } from '../../../src/mapreduce/coordinator/planned-job.js'
import type { WorkerNode } from '../../../src/mapreduce/coordinator/worker-nodes.js'
import type { InputPlan, RangeSplit } from '../../../src/mapreduce/plan/splits.js'
import type { Outcome } from '../../../src/mapreduce/protocol/task-messages.js'

export const options = {
  jobId: '0'.repeat(32),
  job: checkJob({ job: 'word-count', input: fromKv({ prefix: 'a' }), output: toArray(), reducers: 2 }),
  runtime: { nowMs: () => 0, random: () => 0 },
  timing: defaultJobTiming,
} as CoordinatorOptions

export function splitFrom(from: string): RangeSplit {
  return { kind: 'range', range: { from: Buffer.from(from), to: Buffer.from('b') }, maxBytes: 100 }
}

export const plan: InputPlan = { splits: [splitFrom('a')], divide: async () => [], close: async () => {} }

export function plannedJob(layout: Partial<JobLayout> = {}): PlannedJob {
  return new PlannedJob(options, {
    plan,
    records: 'lines',
    output: 'pairs',
    run: undefined,
    isSorted: false,
    splitPoints: undefined,
    ...layout,
  })
}

export function workerNode(id: string): WorkerNode {
  return { id, address: id, state: 'usable', session: 1, running: 0 } as WorkerNode
}

const counts = { inputBytes: 1, pairs: 1, spilledBytes: 0, counters: [] }

/** `next` is the key at which the map stopped early. */
export function mapped(next?: string): Outcome {
  return {
    kind: 'mapped',
    ...counts,
    segments: [],
    records: 1,
    next: next === undefined ? undefined : Buffer.from(next),
  }
}

export const reduced: Outcome = { kind: 'reduced', ...counts, length: 1, checksum: 1, groups: 1 }

/** `at` is the record on which the job's code failed. */
export function failed(code: string, at?: string): Outcome {
  return { kind: 'failed', code, message: code, stack: undefined, at, lostMap: undefined }
}
