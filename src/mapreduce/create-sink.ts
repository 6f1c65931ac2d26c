/** Chooses and creates the sink that receives a job's output. */
import { join } from 'node:path'
import type { CheckedOptions } from './api/job-options.js'
import { ArraySink } from './output/array-sink.js'
import { DirectorySink } from './output/directory-sink.js'
import { KvSink } from './output/kv-sink.js'
import type { Sink } from './output/sink.js'
import type { JobRecord } from './record/job-record.js'
import type { RunnerSettings } from './runner-options.js'

export interface SinkRequest {
  readonly jobId: string
  readonly job: CheckedOptions
  /** The job's temporary directory on this node. */
  readonly directory: string
  /** Returns the type of the job's keys. */
  readonly keys: () => 'text' | 'bytes'
  /** The job's record, if this node has taken the job over. */
  readonly record: JobRecord | undefined
}

export function createSink({ kv, nodeId, runtime, timing }: RunnerSettings, request: SinkRequest): Sink {
  const { jobId, directory, keys, record } = request
  const { job, output } = request.job
  switch (output.kind) {
    case 'folder':
      return new DirectorySink(output, { name: job, id: jobId, directory, epoch: record?.epoch ?? 1 })
    case 'array':
      return new ArraySink(output, { directory: join(directory, 'parts'), jobId, keys })
    case 'kv': {
      const claim = { kv, prefix: output.prefix, generation: jobId, nodeId, job, runtime, timing: timing.claim }
      const isContinued = record !== undefined && record.journal.length > 0
      return new KvSink(output, { claim, directory: join(directory, 'parts'), jobId, keys, isContinued })
    }
  }
}
