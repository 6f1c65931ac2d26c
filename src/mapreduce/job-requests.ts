/**
 * Serves the requests that concern the jobs that this node coordinates: reports and reads of input from workers, and
 * requests to start, follow or cancel a job from any node. WorkerService serves the requests that coordinators send.
 */
import { QuorateError } from '../base/errors.js'
import { JobCancelledError } from './api/errors.js'
import type { RunnerContext } from './api/runner-context.js'
import { type ReducerCounts, withCounts } from './plan/reduce-tasks.js'
import { Method, RecordMethod } from './protocol/methods.js'
import {
  cancelRequest,
  eventsReply,
  eventsRequest,
  followReply,
  followRequest,
  type JobSpec,
  maxEventsPerReply,
  startReply,
  startRequest,
} from './protocol/record-messages.js'
import { inputRequest, reportReply, reportRequest, sourceMessage, sourceRequest } from './protocol/task-messages.js'
import { canReach } from './record/job-reach.js'
import { JobRecord, type OrphanedJob, recordOptionsOf } from './record/job-record.js'
import { canRunAnywhere, jobOf, needsModule } from './record/job-spec.js'
import type { NextCheck } from './record/takeovers.js'
import { followWaitMs } from './remote-job.js'
import type { RunningJobs } from './running-jobs.js'

export function serveJobRequests(
  { messenger, runtime }: RunnerContext,
  jobs: RunningJobs,
  incoming: IncomingJobs,
): void {
  const limitWait = (onTimeout: () => void) => runtime.schedule(followWaitMs, onTimeout)
  messenger.handle(RecordMethod.start, async (_from, payload) => {
    const { jobId, spec, reducers } = startRequest.decode(payload)
    return startReply.encode({ isAccepted: incoming.acceptHandover(jobId, spec, reducers) })
  })
  messenger.handle(RecordMethod.follow, async (_from, payload) => {
    const { jobId, seen } = followRequest.decode(payload)
    const job = jobs.get(jobId)
    if (job === undefined) return followReply.encode({ hasEnded: true, seen, progress: undefined })
    const { events } = job
    await events.until(() => events.changes > seen, limitWait)
    return followReply.encode({ hasEnded: events.isOver, seen: events.changes, progress: events.progress })
  })
  messenger.handle(RecordMethod.events, async (_from, payload) => {
    const { jobId, seen, received } = eventsRequest.decode(payload)
    const events = jobs.eventsOf(jobId)
    if (events === undefined)
      return eventsReply.encode({ hasEnded: true, seen, progress: undefined, received: 0, events: [] })
    // A count that is too high comes from an earlier run of the job on this node.
    const known = received === undefined ? events.taskEventCount : received > events.taskEventCount ? 0 : received
    await events.until(() => events.changes > seen || events.taskEventCount > known, limitWait)
    const next = events.taskEventsAfter(known, maxEventsPerReply)
    return eventsReply.encode({
      hasEnded: events.isOver && next.count === events.taskEventCount,
      seen: events.changes,
      progress: events.progress,
      received: next.count,
      events: next.events.map((event) => ({ ...event, kind: event.type }) as Wire<typeof event>),
    })
  })
  messenger.handle(RecordMethod.cancel, async (_from, payload) => {
    const { jobId, reason } = cancelRequest.decode(payload)
    const job = jobs.get(jobId)
    job?.controller.abort(new JobCancelledError(jobId, new Error(reason)))
    await job?.ended
    return new Uint8Array(0)
  })
  messenger.handle(Method.report, async (from, payload) => {
    const report = reportRequest.decode(payload)
    const verdict = (await jobs.get(report.jobId)?.coordinator?.report(from, report)) ?? 'unknown'
    return reportReply.encode({ verdict })
  })
  messenger.handle(Method.source, async (_from, payload) => {
    const { jobId, taskId } = sourceRequest.decode(payload)
    return sourceMessage.encode({ files: await jobs.get(jobId)?.coordinator?.filesOf(taskId, false) })
  })
  messenger.handle(Method.input, (_from, payload) => {
    const { jobId, taskId, offset, length } = inputRequest.decode(payload)
    const coordinator = jobs.get(jobId)?.coordinator
    if (coordinator === undefined)
      throw new QuorateError('UNKNOWN_JOB', `This node does not coordinate job ${jobId}`, false)
    return coordinator.readInput(taskId, offset, length)
  })
}

/** An event with the field by which its message selects its shape. */
type Wire<Event> = Event extends { readonly type: infer Type } ? Event & { readonly kind: Type } : never

/**
 * IncomingJobs decides whether this node coordinates a job that was started elsewhere: one that a client hands over, or
 * one whose coordinator is gone. An accepted job becomes one of the node's RunningJobs.
 */
export class IncomingJobs {
  readonly #context: RunnerContext
  readonly #jobs: RunningJobs

  constructor(context: RunnerContext, jobs: RunningJobs) {
    this.#context = context
    this.#jobs = jobs
  }

  /** Starts a job that a client hands over, unless it is running already. Returns whether this node has the job. */
  acceptHandover(jobId: string, spec: JobSpec, reducers: ReducerCounts | undefined): boolean {
    if (this.#jobs.get(jobId) !== undefined) return true
    if (this.#jobs.isClosed || this.#jobs.isFull || !canRunAnywhere(spec) || !this.#hasModuleFor(spec)) return false
    this.#jobs.launch(jobId, withCounts(jobOf(spec), reducers), { hasRemoteCaller: true })
    return true
  }

  /** Continues a job whose coordinator is gone, if this node can run it. */
  async takeOver(jobId: string, orphan: OrphanedJob, previousCoordinator: string): Promise<NextCheck> {
    if (this.#jobs.isClosed || this.#jobs.get(jobId) !== undefined || this.#jobs.isFull) return 'soon'
    if (!this.#hasModuleFor(orphan.spec) || orphan.spec.input.kind === 'process') return 'never'
    if (!(await canReach(this.#context, jobId, orphan.spec, this.#jobs.closing))) return 'later'
    const record = await JobRecord.takeOver(recordOptionsOf(this.#context, jobId, this.#jobs.closing), orphan)
    if (record === undefined) return 'soon'
    if (this.#jobs.isClosed) await record.release()
    else this.#jobs.launch(jobId, jobOf(orphan.spec), { record, previousCoordinator, hasRemoteCaller: true })
    return 'never'
  }

  #hasModuleFor(spec: JobSpec): boolean {
    return !needsModule(spec) || Object.hasOwn(this.#context.jobs, spec.job)
  }
}
