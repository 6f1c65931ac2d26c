/**
 * IncomingJobs decides whether this node coordinates a job that was started elsewhere: one that a client hands over, or
 * one whose coordinator is gone. An accepted job becomes one of the node's RunningJobs.
 */

import type { RunnerContext } from './api/runner-context.js'
import { type ReducerCounts, withCounts } from './plan/reduce-tasks.js'
import type { JobSpec } from './protocol/record-messages.js'
import { canReach } from './record/job-reach.js'
import { JobRecord, type OrphanedJob, recordOptionsOf } from './record/job-record.js'
import { canRunAnywhere, jobOf, needsModule } from './record/job-spec.js'
import type { NextCheck } from './record/takeovers.js'
import type { RunningJobs } from './running-jobs.js'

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
