/** Creates the sink that receives a job's output. */

import { join } from 'node:path'
import { isUrl } from '../base/urls.js'
import type { JobContext } from './coordinator/coordinator-options.js'
import { ObjectAccess } from './objects/object-access.js'
import { ObjectSink } from './objects/object-sink.js'
import { ArraySink } from './output/array-sink.js'
import { DirectorySink } from './output/directory-sink.js'
import { KvSink } from './output/kv-sink.js'
import type { Sink } from './output/sink.js'
import type { JobRecord } from './record/job-record.js'
import { needsModule } from './record/job-spec.js'
import { declaredViews } from './task/job-views.js'
import { loadJob } from './task/run-task.js'
import { ViewSink } from './view-output/view-sink.js'

interface SinkContext extends Omit<JobContext, 'makeSink' | 'emit'> {
  readonly record: JobRecord | undefined
  /** Aborts when another node must continue the job. */
  readonly moved: AbortSignal | undefined
}

export function createSink(context: SinkContext, keys: 'text' | 'bytes'): Sink {
  const { jobId, record } = context
  const { job, output } = context.job
  const directory = join(context.directory, 'parts')
  switch (output.kind) {
    case 'folder': {
      const writer = { name: job, id: jobId, epoch: record?.epoch ?? 1 }
      return isUrl(output.path)
        ? new ObjectSink(output, new ObjectAccess(context.jobStorage), { ...writer, directory })
        : new DirectorySink(output, { ...writer, directory: context.directory })
    }
    case 'array':
      return new ArraySink(output, { directory, jobId, keys })
    case 'kv': {
      const lock = { ...context, prefix: output.prefix, generation: jobId, job, timing: context.timing.claim }
      const isContinued = record !== undefined && record.journal.length > 0
      return new KvSink(output, { lock, directory, jobId, keys, isContinued })
    }
    case 'view': {
      const loadView = async () => {
        if (output.declaration !== undefined || !needsModule(context.job)) return output.declaration
        return (await declaredViews(await loadJob(context.jobs[job]!.href, job), 'writes')).get(undefined)
      }
      return new ViewSink(output, { ...context, directory, loadView })
    }
  }
}
