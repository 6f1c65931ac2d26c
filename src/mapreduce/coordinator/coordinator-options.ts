/** The options of a job's coordinator, which all of its components share. */
import type { JobEvent } from '../api/events.js'
import type { CheckedOptions } from '../api/job-options.js'
import type { RunnerContext } from '../api/runner-context.js'
import type { Sink } from '../output/sink.js'
import type { JobRecord } from '../record/job-record.js'
import type { AttemptName } from '../worker/task-outputs.js'

/** What a job needs in order to run from this node, with a coordinator or inline. */
export interface JobContext extends RunnerContext {
  readonly jobId: string
  readonly job: CheckedOptions
  /** The job's temporary directory on this node. */
  readonly directory: string
  readonly makeSink: (keys: 'text' | 'bytes') => Sink
  readonly emit: (event: JobEvent) => void
}

export interface CoordinatorOptions extends JobContext {
  /** The job's record in the store. Without one, the job does not outlive this node. */
  readonly record: JobRecord | undefined
  /** Whether a caller on another node waits for the result. */
  readonly hasRemoteCaller: boolean
  /** The id of the node that coordinated the job before, if it is known. */
  readonly previousCoordinator: string | undefined
  /** Hard-links the output of an attempt on this node to `path`. Resolves to false if it has to be copied instead. */
  readonly linkLocalOutput: (name: AttemptName, path: string) => Promise<boolean>
}
