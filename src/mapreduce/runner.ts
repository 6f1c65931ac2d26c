/**
 * JobRunner is the MapReduce API of a node. It assembles the node's two roles: WorkerService runs tasks for any
 * coordinator, and RunningJobs runs the jobs that are started on this node or taken over by it.
 *
 * Invariants:
 * 1. Temporary files are in the runner's own directory, which is cleared on start and removed on close.
 * 2. After `close`, no process, timer or file of the runner is left, except for jobs that continue: an empty marker
 *    directory for each, and the task outputs of detached jobs.
 */
import { ClosedError, InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { JobCancelledError } from './api/errors.js'
import { JobHandle } from './api/job-handle.js'
import { checkJob, type JobOptions } from './api/job-options.js'
import type { JobOutput } from './api/output.js'
import type { JobName, NeededParams } from './api/registered-jobs.js'
import { serveJobRequests } from './job-requests.js'
import { rejectCyclicKeys } from './plan/plan-keys.js'
import { specOf } from './record/job-spec.js'
import { Takeovers } from './record/takeovers.js'
import { type JobRunnerOptions, otherPeers, type RunnerSettings, resolveSettings } from './runner-options.js'
import { maxRunningJobs, type ObservedJob, RunningJobs } from './running-jobs.js'
import { clearNodeDirectory, removeNodeDirectory, storeDirectoryOf, workerDirectory } from './worker/job-directories.js'
import { WorkerService } from './worker/worker-service.js'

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
  /** The number of all tasks in this phase. */
  readonly total: number
  /** The time since the job started on this node, in milliseconds. */
  readonly elapsedMs: number
}

/**
 * Runs MapReduce jobs on one node: it coordinates the jobs that are started here, and runs tasks for the jobs of all
 * nodes. `openNode` and `openLocal` create one for `mapReduce`. Create your own to run jobs on another `KV`.
 */
export class JobRunner {
  readonly #settings: RunnerSettings
  readonly #service: WorkerService
  readonly #jobs: RunningJobs
  readonly #takeovers: Takeovers

  /**
   * Creates a runner, and registers its request handlers on the messenger. If runners with the same `nodeId` may share
   * `temporaryFolder`, pass the path of the store's data directory as `location`, which keeps their files apart.
   *
   * @throws InvalidArgumentError if an option is invalid, with the code `INVALID_JOB` for an entry of `jobs`
   */
  constructor(options: JobRunnerOptions, location?: string) {
    const resolved = resolveSettings(options)
    const nodeDirectory = location
      ? storeDirectoryOf(options.temporaryFolder, options.nodeId, location)
      : resolved.nodeDirectory
    const settings = { ...resolved, nodeDirectory }
    const { kv, runtime, timing, peers } = settings
    this.#settings = settings
    const leftovers = clearNodeDirectory(nodeDirectory, resolved.nodeDirectory)
    leftovers.catch(() => {})
    this.#service = new WorkerService({
      ...settings,
      directory: workerDirectory(nodeDirectory),
      incarnation: Buffer.from(runtime.randomBytes(8)).toString('hex'),
      coordinatorTimeoutMs: timing.coordinatorTimeoutMs,
      claimTiming: timing.claim,
      persisted: leftovers.then(
        ({ persisted }) => persisted,
        () => new Map(),
      ),
      detachedTimeoutMs: timing.record.keepMs,
      onHeartbeat: (jobId, coordinator) => this.#takeovers.recordHeartbeat(jobId, coordinator),
      onEnd: (jobId) => this.#takeovers.forget(jobId),
      localFilesOf: async (jobId, taskId) => this.#jobs.get(jobId)?.coordinator?.filesOf(taskId, true),
    })
    this.#jobs = new RunningJobs(settings, this.#service, leftovers)
    this.#takeovers = new Takeovers({
      kv,
      runtime,
      silenceMs: timing.nodeTimeoutMs,
      takeOver: (jobId, orphan, previousCoordinator) => this.#jobs.takeOver(jobId, orphan, previousCoordinator),
    })
    // The store is searched for orphaned jobs only if there is a sign that the cluster runs jobs.
    const hasJobs = Object.keys(options.jobs ?? {}).length > 0 && settings.workers > 0
    void leftovers.then(
      ({ coordinated, persisted }) => {
        for (const [jobId, prefix] of coordinated) if (prefix !== undefined) this.#service.discardOutput(prefix, jobId)
        if (hasJobs || coordinated.size + persisted.size > 0) this.#takeovers.scanForOrphans(timing.nodeTimeoutMs)
      },
      () => {},
    )
    if (hasJobs) {
      options.messenger.onPeerState?.((address, state, lostId) => {
        if (state === 'lost' && peers().some((peer) => peer.id === lostId || peer.address === address))
          this.#takeovers.scanForOrphans(timing.heartbeatMs)
      })
    }
    serveJobRequests(settings, this.#jobs)
  }

  /**
   * Starts a job on the cluster, coordinated from this node. Errors that occur after the start reject `result()`.
   *
   * @example
   * ```ts
   * const job = runner.run({ job: 'word-count', input: fromKv({ prefix: 'doc/' }), output: toArray() })
   * const { output } = await job.result()
   * ```
   *
   * @throws InvalidArgumentError if an option is invalid, or if 64 jobs are already running from this node
   * @throws ClosedError if the runner is closed
   */
  run<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    const checked = checkJob(options)
    if (this.#jobs.isClosed) throw new ClosedError('The node is closed')
    if (this.#jobs.isFull)
      throw new InvalidArgumentError(`${maxRunningJobs} jobs are already running from this node: wait for one to end`)
    if (checked.input.kind === 'kv' && checked.output.kind === 'kv')
      rejectCyclicKeys(checked.input.prefix, checked.output.prefix)
    if (checked.detached && (checked.engine === 'inline' || specOf(checked).input.kind === 'process'))
      throw new InvalidArgumentError(
        'A job that reads a stream or a list, or runs inline, cannot be detached: read files or keys, and leave `engine` out',
      )
    const jobId = Buffer.from(this.#settings.runtime.randomBytes(16)).toString('hex')
    return createHandle(jobId, this.#jobs.start(jobId, checked)) as JobHandle<Output>
  }

  /**
   * Returns a handle to a job that was started on any node, with its progress, its result and `cancel`. A result is
   * kept for ten minutes. The result of a `toArray` job is kept only if it is small, or if the node that started the
   * job is gone. For an unknown job, `result()` rejects with the code `UNKNOWN_JOB`.
   *
   * @example
   * const { jobId } = runner.run({ job: 'word-count', input: fromFiles('texts'), output: toFolder('counts') })
   * const { counters } = await runner.job(jobId).result()
   * @throws InvalidArgumentError if `jobId` is not 32 hexadecimal digits
   * @throws ClosedError if the runner is closed
   */
  job(jobId: string): JobHandle {
    if (typeof jobId !== 'string' || !/^[0-9a-f]{32}$/.test(jobId))
      throw new InvalidArgumentError(`Expected \`jobId\` to be the id of a job, got ${describe(jobId)}`)
    if (this.#jobs.isClosed) throw new ClosedError('The node is closed')
    const running = this.#jobs.get(jobId)
    // A job that this node has taken over may move again, so it is followed through its record like a remote one.
    if (running?.isStartedHere) return createHandle(jobId, running)
    if (running === undefined && otherPeers(this.#settings).length === 0) this.#takeovers.checkNow(jobId)
    return createHandle(jobId, this.#jobs.observe(jobId))
  }

  /**
   * Returns the status of each running job that this node coordinates.
   *
   * @example
   * for (const { job, phase, done, total } of runner.running()) console.log(`${job}: ${phase} ${done}/${total}`)
   */
  running(): JobStatus[] {
    return this.#jobs.entries().map(([jobId, { name, startedMs, events }]) => {
      const { phase = 'map', done = 0, total = 0 } = events.progress ?? {}
      return { jobId, job: name, phase, done, total, elapsedMs: Math.round(this.#settings.runtime.nowMs() - startedMs) }
    })
  }

  /**
   * Closes the runner. It cancels the jobs that were started here, and leaves detached jobs and jobs that it took over
   * to other nodes. It drops the tasks that it runs, kills their processes and removes all temporary files.
   * Idempotent.
   *
   * @example
   * await runner.close()
   */
  async close(): Promise<void> {
    this.#takeovers.close()
    const released = await this.#jobs.close()
    await this.#service.close()
    await removeNodeDirectory(this.#settings.nodeDirectory, released)
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

function createHandle(jobId: string, { events, result, controller }: ObservedJob): JobHandle {
  const cancel = (reason: unknown): void => controller.abort(new JobCancelledError(jobId, reason))
  return new JobHandle({ jobId, events, result, cancel })
}
