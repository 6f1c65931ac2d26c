/**
 * JobRunner is the MapReduce API of a node. It validates calls, and starts the node's roles (job-roles.ts) at the first
 * sign of jobs: a call, a request, a registered job or a leftover directory.
 *
 * Invariants:
 * 1. Temporary files are in the runner's own directory, which is cleared on start and removed on close.
 * 2. After `close`, no process, timer or file of the runner is left, except for jobs that continue: an empty marker
 *    directory for each, and the task outputs of detached jobs.
 */

import { existsSync } from 'node:fs'
import { inBackground } from '../base/background.js'
import { detached } from '../base/detached.js'
import { ClosedError, InvalidArgumentError } from '../base/errors.js'
import { onDemand } from '../base/on-demand.js'
import { waitShape } from '../base/options/option-kinds.js'
import { takeOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import type { WaitOptions } from '../kv/kv.js'
import { JobCancelledError } from './api/errors.js'
import { holdStream } from './api/input.js'
import { JobHandle } from './api/job-handle.js'
import { checkJob, checkJobId, checkKeys, isOnlyInProcess, type JobOptions } from './api/job-options.js'
import type { JobSummary } from './api/job-result.js'
import type { JobOutput } from './api/output.js'
import type { JobName, NeededParams } from './api/registered-jobs.js'
import type { RunnerContext } from './api/runner-context.js'
import type { JobRoles } from './job-roles.js'
import { Method, RecordMethod } from './protocol/methods.js'
import { createContext, type JobRunnerOptions } from './runner-options.js'
import { type ObservedJob, RunningJobs } from './running-jobs.js'

const loadRoles = onDemand(() => import('./job-roles.js'))
const loadList = onDemand(() => import('./record/list-jobs.js'))

/** The status of a running job, as reported by the node that coordinates it. */
export interface JobStatus {
  /** The id of the job. */
  readonly jobId: string
  /** The name of the job. */
  readonly job: string
  /** The phase that the job is in. */
  readonly phase: 'map' | 'reduce'
  /** The number of finished tasks in this phase. */
  readonly done: number
  /** The number of all tasks in this phase. It is 0 until the job's first task has finished. */
  readonly total: number
  /** The time since the job started on this node, in milliseconds. */
  readonly elapsedMs: number
}

/**
 * Runs MapReduce jobs on one node: it coordinates the jobs that are started here, and runs tasks for the jobs of all
 * nodes. `openNode` and `openLocal` create one for `mapReduce`.
 */
export class JobRunner {
  readonly #context: RunnerContext
  readonly #jobs: RunningJobs
  #roles: Promise<JobRoles> | undefined
  /** Set later than `#jobs.isClosed`, because a job that `close` cancels may still need the roles to start. */
  #isStopped = false

  /**
   * Creates a runner, and registers its request handlers on the messenger. If runners with the same `nodeId` may share
   * `temporaryFolder`, pass the path of the store's data directory as `location`, which keeps their files apart.
   *
   * @throws InvalidArgumentError if an option is invalid, with the code `INVALID_JOB` for an entry of `jobs`
   */
  constructor(options: JobRunnerOptions, location?: string) {
    const context = createContext(options, location)
    const { messenger, timing, peers, hasJobs } = context
    this.#context = context
    this.#jobs = new RunningJobs(context, async () => (await this.#start()).dispatcher())
    messenger.serve([...Object.values(Method), ...Object.values(RecordMethod)], () => this.#start())
    if (hasJobs || [context.nodeDirectory, context.formerDirectory].some(existsSync)) this.#whenStarted()
    if (hasJobs) {
      options.messenger.onPeerState?.((address, state, lostId, _reason, isDown) => {
        const lost = state === 'lost' && peers().find((peer) => peer.id === lostId || peer.address === address)
        if (!lost) return
        this.#whenStarted(({ takeovers }) => {
          // A node that has moved is down only at its former address.
          if (isDown && lost.address === address) takeovers.nodeDown(lost.id)
          takeovers.scanForOrphans(timing.heartbeatMs)
        })
      })
    }
  }

  async #start(): Promise<JobRoles> {
    if (this.#isStopped && this.#roles === undefined) throw new ClosedError('The node is closed')
    this.#roles ??= detached(() => loadRoles().then(({ startRoles }) => startRoles(this.#context, this.#jobs)))
    return this.#roles
  }

  /** If the roles cannot be loaded, each job and each request reports that. */
  #whenStarted(use?: (roles: JobRoles) => void): void {
    void this.#start().then(use, () => {})
  }

  /**
   * Starts a job on the cluster, coordinated from this node. Errors that occur after the start reject `result()`.
   *
   * @throws InvalidArgumentError if an option is invalid, or if 64 jobs are already running from this node
   * @throws ClosedError if the runner is closed
   */
  run<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    const checked = checkJob(options)
    this.#jobs.checkCapacity()
    checkKeys(checked, this.#context.kv)
    const runsCallersCode = checked.engine === 'inline' || isOnlyInProcess(checked.input)
    if (checked.detached && runsCallersCode)
      throw new InvalidArgumentError(
        'A job that reads a stream or a list, or runs inline, cannot be detached or have an `id`: read files or keys, and leave `engine` out',
      )
    if (checked.id !== undefined)
      return createHandle(
        checked.id,
        detached(() => this.#jobs.startOrAttach(checked.id!, checked)),
      ) as JobHandle<Output>
    const jobId = Buffer.from(this.#context.runtime.randomBytes(16)).toString('hex')
    const launch = () => this.#jobs.launch(jobId, checked, { hasRemoteCaller: false })
    const job = runsCallersCode ? launch() : detached(launch)
    inBackground(job.ended.then(holdStream(checked.input)))
    return createHandle(jobId, job) as JobHandle<Output>
  }

  /**
   * Returns a handle to a job that was started on any node, with its progress, its result and `cancel`. A result is
   * kept for ten minutes. The result of a `toArray` job is kept only if it is small, or if the node that started the
   * job is gone. For an unknown job, `result()` rejects with the code `UNKNOWN_JOB`.
   *
   * @throws InvalidArgumentError if `jobId` is not a string of 1 to 200 characters
   * @throws ClosedError if the runner is closed
   */
  job(jobId: string): JobHandle {
    checkJobId('jobId', jobId)
    if (this.#jobs.isClosed) throw new ClosedError('The node is closed')
    return createHandle(jobId, this.#jobs.find(jobId))
  }

  /**
   * Lists the jobs of all nodes that are running, and then those that ended in the last ten minutes.
   *
   * @throws UnavailableError `TIMEOUT` if one of its reads of the store takes longer than `timeoutMs`
   */
  async jobs(options?: WaitOptions): Promise<JobSummary[]> {
    const wait = takeOptions(waitShape, options)
    const { kv, nodeId } = this.#context
    const recorded = await (await loadList()).listJobs(kv, wait)
    const running = recorded.filter(({ progress }) => progress !== undefined)
    // A job has no record at first, and may never get one in a local store.
    for (const [jobId, job] of this.#jobs.started()) {
      if (running.some((each) => each.jobId === jobId)) continue
      const { phase = 'map', done = 0, total = 0 } = this.#jobs.find(jobId).events.progress ?? {}
      running.push({ jobId, job, state: 'running', coordinator: nodeId, progress: { phase, done, total } })
    }
    return [...running, ...recorded.filter(({ jobId }) => !running.some((each) => each.jobId === jobId))]
  }

  /**
   * Returns the status of each running job that this node coordinates.
   */
  running(): JobStatus[] {
    return this.#jobs.entries().map(([jobId, { name, id = jobId, startedMs, events }]) => {
      const { phase = 'map', done = 0, total = 0 } = events.progress ?? {}
      return {
        jobId: id,
        job: name,
        phase,
        done,
        total,
        elapsedMs: Math.round(this.#context.runtime.nowMs() - startedMs),
      }
    })
  }

  /**
   * Closes the runner. It cancels the jobs that were started here, and leaves detached jobs and jobs that it took over
   * to other nodes. It drops the tasks that it runs, kills their processes and removes all temporary files.
   * Idempotent.
   */
  async close(): Promise<void> {
    await this.#jobs.close()
    this.#isStopped = true
    const roles = await this.#roles?.catch(() => undefined)
    await roles?.close()
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(JobRunner.prototype, { subject: 'jobs' })

function createHandle(jobId: string, { events, result, controller }: ObservedJob): JobHandle {
  const cancel = (reason: unknown): void => controller.abort(new JobCancelledError(jobId, reason))
  return new JobHandle({ jobId, events, result, cancel })
}
