/**
 * Assembles the two roles of a node: WorkerService runs tasks for any coordinator, and JobDispatcher runs the jobs that
 * are started on this node or taken over by it. JobRunner loads this module, and so most of MapReduce, on demand.
 */
import { whenAborted } from '../base/signals.js'
import { JobDispatcher } from './job-dispatcher.js'
import { serveJobRequests } from './job-requests.js'
import { Takeovers } from './record/takeovers.js'
import type { RunnerSettings } from './runner-options.js'
import type { RunningJobs } from './running-jobs.js'
import { workerDirectory } from './worker/job-directories.js'
import { clearNodeDirectory, removeNodeDirectory } from './worker/leftovers.js'
import { WorkerService } from './worker/worker-service.js'

export interface JobRoles {
  readonly takeovers: Takeovers
  /** Resolves once the files of the node's previous incarnation are removed. */
  dispatcher(): Promise<JobDispatcher>
  /** Call it when all running jobs have ended. */
  close(): Promise<void>
}

/** Clears the node's directory, and registers the handlers of both roles. */
export function startRoles(settings: RunnerSettings, jobs: RunningJobs): JobRoles {
  const { kv, runtime, timing, nodeDirectory, hasJobs } = settings
  const leftovers = clearNodeDirectory(nodeDirectory, settings.formerDirectory)
  leftovers.catch(() => {})
  const service = new WorkerService({
    ...settings,
    directory: workerDirectory(nodeDirectory),
    coordinatorTimeoutMs: timing.coordinatorTimeoutMs,
    claimTiming: timing.claim,
    persisted: leftovers.then(
      ({ persisted }) => persisted,
      () => new Map(),
    ),
    detachedTimeoutMs: timing.record.keepMs,
    onHeartbeat: (jobId, coordinator) => takeovers.recordHeartbeat(jobId, coordinator),
    onEnd: (jobId) => takeovers.forget(jobId),
    localFilesOf: async (jobId, taskId) => jobs.get(jobId)?.coordinator?.filesOf(taskId, true),
  })
  const dispatcher = new JobDispatcher(settings, jobs, service)
  const takeovers: Takeovers = new Takeovers({
    kv,
    runtime,
    silenceMs: timing.nodeTimeoutMs,
    takeOver: (jobId, orphan, previousCoordinator) => dispatcher.takeOver(jobId, orphan, previousCoordinator),
  })
  // The store is searched for orphaned jobs only if there is a sign that the cluster runs jobs.
  void leftovers.then(
    ({ coordinated, persisted }) => {
      for (const [jobId, prefix] of coordinated) if (prefix !== undefined) service.discardOutput(prefix, jobId)
      if (hasJobs || coordinated.size + persisted.size > 0) takeovers.scanForOrphans(timing.nodeTimeoutMs)
    },
    () => {},
  )
  serveJobRequests(settings, jobs, dispatcher)
  if (jobs.isClosed) takeovers.close()
  else whenAborted(jobs.closing, () => takeovers.close())
  const close = async () => {
    await service.close()
    await removeNodeDirectory(nodeDirectory, dispatcher.released)
  }
  return { takeovers, dispatcher: () => leftovers.then(() => dispatcher), close }
}
