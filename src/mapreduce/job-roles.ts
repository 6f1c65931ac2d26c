/**
 * Assembles the two roles of a node: WorkerService runs tasks for any coordinator, and JobDispatcher runs the jobs that
 * are started on this node or taken over by it. JobRunner loads this module, and so most of MapReduce, on demand.
 */

import { whenAborted } from '../base/signals.js'
import type { RunnerContext } from './api/runner-context.js'
import { JobDispatcher } from './job-dispatcher.js'
import { IncomingJobs, serveJobRequests } from './job-requests.js'
import { Takeovers } from './record/takeovers.js'
import { otherPeers } from './runner-options.js'
import type { RunningJobs } from './running-jobs.js'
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
export function startRoles(context: RunnerContext, jobs: RunningJobs): JobRoles {
  const { timing, nodeDirectory, hasJobs } = context
  const leftovers = clearNodeDirectory(nodeDirectory, context.formerDirectory)
  // A failure is reported by `dispatcher()`, to each job that needs the directory.
  leftovers.catch(() => {})

  const incoming = new IncomingJobs(context, jobs)
  const takeovers = new Takeovers(context, incoming.takeOver.bind(incoming))
  const service = new WorkerService({
    ...context,
    persisted: leftovers.then(
      ({ persisted }) => persisted,
      () => new Map(),
    ),
    onHeartbeat: (jobId, coordinator) => takeovers.recordHeartbeat(jobId, coordinator),
    onEnd: (jobId) => takeovers.forget(jobId),
    localFilesOf: async (jobId, taskId) => jobs.get(jobId)?.coordinator?.filesOf(taskId, true),
  })
  // A node that is alone need not wait for the heartbeats of another coordinator.
  const monitor = (jobId: string) =>
    otherPeers(context).length === 0 ? takeovers.checkNow(jobId) : takeovers.recordHeartbeat(jobId, '')
  const dispatcher = new JobDispatcher(context, jobs, service, monitor)

  // The store is searched for orphaned jobs only if there is a sign that the cluster runs jobs.
  void leftovers.then(
    ({ coordinated, persisted }) => {
      for (const [jobId, prefix] of coordinated) if (prefix !== undefined) service.discardOutput(prefix, jobId)
      if (hasJobs || coordinated.size + persisted.size > 0) takeovers.scanForOrphans(timing.nodeTimeoutMs)
    },
    () => {},
  )
  serveJobRequests(context, jobs, incoming)

  if (jobs.isClosed) takeovers.close()
  else whenAborted(jobs.closing, () => takeovers.close())
  const close = async () => {
    await service.close()
    await removeNodeDirectory(nodeDirectory, dispatcher.released)
  }
  return { takeovers, dispatcher: () => leftovers.then(() => dispatcher), close }
}
