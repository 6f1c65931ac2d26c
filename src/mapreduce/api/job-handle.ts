/** JobHandle is the caller's handle to a running job. */

import { rethrowToCaller } from '../../base/caller-frames.js'
import { checkSurplus } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import { systemRuntime } from '../../base/runtime.js'
import { waitFor } from '../../base/signals.js'
import { yielding } from '../../base/yielding.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { JobEvent, JobEvents } from './events.js'
import type { JobResult } from './job-result.js'
import type { JobOutput } from './output.js'

/**
 * A handle to a job that has been started. Iterate over it to receive events, await `result()`, or call `cancel()`.
 *
 * @example
 * const job = store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toFolder('counts') })
 * for await (const event of job) if (event.type === 'progress') console.log(event.phase, event.done, event.total)
 * const { stats } = await job.result()
 */
export class JobHandle<Output extends JobOutput = JobOutput> implements AsyncIterable<JobEvent> {
  /** The id of the job. Pass it to `store.job()` to get a handle on any node. */
  readonly jobId: string
  readonly #events: JobEvents
  readonly #result: Promise<JobResult<Output>>
  readonly #cancel: (reason: unknown) => void

  /** @internal */
  constructor(options: {
    jobId: string
    events: JobEvents
    result: Promise<JobResult<Output>>
    cancel: (reason: unknown) => void
  }) {
    checkSurplus('new JobHandle', 1, arguments)
    this.jobId = options.jobId
    this.#events = options.events
    this.#result = options.result
    this.#cancel = options.cancel
    // A caller that only reads the events must not get an unhandled rejection.
    this.#result.catch(() => {})
  }

  /**
   * Resolves with the job's result once the output is committed and the job's temporary data is removed.
   *
   * @throws JobFailedError, JobCancelledError or OutputExistsError.
   * @throws InvalidArgumentError with a code such as `UNKNOWN_JOB`, `INVALID_JOB` or `INPUT_UNREADABLE`.
   * @throws OutcomeUnknownError if the store was unreachable during the commit, or a cancellation reached no node.
   * @throws ClosedError if this node is closed while the job continues without it.
   * @throws UnavailableError `TIMEOUT` after `timeoutMs` (default: no limit), or the reason of `signal`. Both end only
   * the wait, and the job goes on.
   */
  result(options?: WaitOptions): Promise<JobResult<Output>> {
    const wait = () => waitFor(() => this.#result, options, systemRuntime, `Job ${this.jobId} did not end`)
    const result: Promise<JobResult<Output>> = yielding(wait()).catch((error) => {
      try {
        return rethrowToCaller(error)
      } finally {
        // The caller may await the promise only after reading the events.
        result.catch(() => {})
      }
    })
    return result
  }

  /**
   * Stops the job on all nodes and removes what it wrote, then resolves. It has no effect once the output is committed.
   * `reason` becomes the `cause` of the JobCancelledError. `timeoutMs` and `signal` end only the wait.
   */
  async cancel(reason?: unknown, options?: WaitOptions): Promise<void> {
    const stop = async () => {
      this.#cancel(reason)
      await this.#result.catch(() => {})
    }
    await waitFor(stop, options, systemRuntime, `Job ${this.jobId} did not stop`)
  }

  /** Iterates over all future events. To receive every event, start in the event loop tick that started the job. */
  [Symbol.asyncIterator](): AsyncIterableIterator<JobEvent> {
    return this.#events.iterate()
  }

  /** Cancels the job if it is still running. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.cancel(new Error('The job handle was disposed'))
  }
}

publicMethods(JobHandle.prototype, { except: ['result'] })
