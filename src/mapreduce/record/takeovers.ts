/**
 * Takeovers monitors the coordinators of the jobs that this node knows of, and takes over a job whose coordinator has
 * been silent for `nodeTimeoutMs`, or whose process is gone.
 *
 * Invariants:
 * 1. The store is neither read nor written while the coordinators keep sending heartbeats.
 * 2. A job is taken over by exactly one node, and only by one that can run it.
 * 3. Its ownership has expired by then, or nothing listens at the owner's address. If that report is wrong, the owner is
 *    fenced like one that has stalled.
 */

import { ControlLoop } from '../../base/control-loop.js'
import type { RunnerContext } from '../api/runner-context.js'
import { noStore } from '../api/runner-context.js'
import { type OrphanedJob, readRecord, recordedJobs } from './job-record.js'

/** When to look at a job again. `later` leaves time for a disk or S3 to come back. */
export type NextCheck = 'never' | 'soon' | 'later'

type TakeOver = (jobId: string, job: OrphanedJob, previousCoordinator: string) => Promise<NextCheck>

interface MonitoredJob {
  readonly nodeId: string
  lastHeardMs: number
  isChecking: boolean
  isDown?: boolean
}

const maxJobs = 1000

export class Takeovers {
  readonly #context: RunnerContext
  readonly #takeOver: TakeOver
  readonly #monitored = new Map<string, MonitoredJob>()
  readonly #checks: ControlLoop
  #cancelScan: (() => void) | undefined

  constructor(context: RunnerContext, takeOver: TakeOver) {
    this.#context = context
    this.#takeOver = takeOver
    this.#checks = new ControlLoop(context.runtime, () => this.#checkSilentJobs())
  }

  /** Records a message from a job's coordinator. `nodeId` is empty if the coordinator is unknown. */
  recordHeartbeat(jobId: string, nodeId: string): void {
    if (this.#checks.signal.aborted) return
    const nowMs = this.#context.runtime.nowMs()
    const known = this.#monitored.get(jobId)
    if (known?.nodeId === nodeId) Object.assign(known, { lastHeardMs: nowMs, isDown: false })
    else if (known !== undefined || this.#monitored.size < maxJobs)
      this.#monitored.set(jobId, { nodeId, lastHeardMs: nowMs, isChecking: false })
    this.#scheduleCheck()
  }

  /**
   * Schedules one scan of the store for jobs that this node does not know of. It is needed after a start, because all
   * nodes may have been down, and after the loss of a node, which may have just started a job.
   * @param delayMs gives the store time to become available
   */
  scanForOrphans(delayMs: number): void {
    const { kv, runtime } = this.#context
    if (kv === noStore || this.#checks.signal.aborted || this.#cancelScan !== undefined) return
    this.#cancelScan = runtime.schedule(delayMs, async () => {
      this.#cancelScan = undefined
      try {
        for await (const jobId of recordedJobs(kv, { signal: this.#checks.signal }))
          if (!this.#monitored.has(jobId)) this.recordHeartbeat(jobId, '')
      } catch {
        // The store is not available yet.
        this.scanForOrphans(delayMs)
      }
    })
  }

  /** Checks a job without waiting for silence. Use it when there is no other node that could coordinate the job. */
  checkNow(jobId: string): void {
    this.recordHeartbeat(jobId, '')
    const monitored = this.#monitored.get(jobId)
    if (monitored?.isChecking === false) void this.#check(jobId, monitored)
  }

  /** Handles the transport's report that a node's process is not running. */
  nodeDown(nodeId: string): void {
    for (const [jobId, monitored] of this.#monitored) {
      if (monitored.nodeId !== nodeId || monitored.isDown) continue
      monitored.isDown = true
      monitored.lastHeardMs = Number.NEGATIVE_INFINITY
      if (!monitored.isChecking) void this.#check(jobId, monitored)
    }
  }

  /** Stops monitoring a job, because it has ended or this node coordinates it. */
  forget(jobId: string): void {
    this.#monitored.delete(jobId)
  }

  #scheduleCheck(): void {
    if (this.#monitored.size > 0) this.#checks.wakeWithin(this.#context.timing.nodeTimeoutMs / 4)
  }

  #checkSilentJobs(): void {
    const { runtime, timing } = this.#context
    for (const [jobId, monitored] of this.#monitored)
      if (!monitored.isChecking && runtime.nowMs() - monitored.lastHeardMs >= timing.nodeTimeoutMs)
        void this.#check(jobId, monitored)
    this.#scheduleCheck()
  }

  async #check(jobId: string, monitored: MonitoredJob): Promise<void> {
    monitored.isChecking = true
    try {
      const { owner, ownerRevision, orphan } = await readRecord(this.#context.kv, jobId)
      if (this.#checks.signal.aborted || this.#monitored.get(jobId) !== monitored) return
      // The job has ended, or was never recorded.
      if (orphan === undefined) this.forget(jobId)
      else if (owner === undefined || (monitored.isDown && owner.nodeId === monitored.nodeId)) {
        const { runtime, timing } = this.#context
        const next = await this.#takeOver(jobId, { ...orphan, ownerRevision }, monitored.nodeId)
        if (next === 'never') this.forget(jobId)
        if (next === 'later') monitored.lastHeardMs = runtime.nowMs() + timing.coordinatorTimeoutMs
      }
      // The coordinator may be alive and have no work for this node, so the job is checked less often.
      else if (monitored.nodeId === '')
        monitored.lastHeardMs = this.#context.runtime.nowMs() - this.#context.timing.nodeTimeoutMs / 2
    } catch {
      // The store is unreachable, or another node was faster. The job will be checked again.
    } finally {
      monitored.isChecking = false
    }
  }

  close(): void {
    this.#checks.close()
    this.#cancelScan?.()
    this.#monitored.clear()
  }
}
