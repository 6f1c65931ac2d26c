/**
 * ThreadedHealth gives the application's thread the status of a member whose engine has a thread of its own.
 *
 * `status` is synchronous, and includes numbers that change with every write. Sending them along with each response
 * would slow down all calls, so `status` asks the engine instead, and blocks until the engine has answered.
 * `measuredStatus` asks without blocking.
 *
 * Invariants:
 * 1. A status is as current as one in the calling thread, unless the engine does not answer within `queryTimeoutMs`. It
 *    is then the previous one.
 * 2. A failure appears in the status as the same object that the `failure` event carried. That of the whole node does
 *    not appear before its event.
 */
import { messageOf, UnavailableError } from '../../base/errors.js'
import { systemRuntime } from '../../base/runtime.js'
import { linkSignals } from '../../base/signals.js'
import type { JobStatus } from '../../mapreduce/index.js'
import type { Router } from '../../shard/router.js'
import { findingsOf, type NodeFacts } from '../../status/findings.js'
import type { MeasuredStatus, NodeStatus } from '../../status/node-status.js'
import { type NoticeSink, Notices } from '../../status/notices.js'
import type { Health } from '../health.js'
import { restoreError } from './cloned-errors.js'
import { queryTimeoutMs } from './engine-thread.js'
import type { EngineLink, EngineReport, Routes } from './messages.js'

export interface ThreadedHealthOptions {
  readonly link: EngineLink
  readonly router: Router
  readonly report: EngineReport
  readonly runningJobs: () => readonly JobStatus[]
  readonly onRoutes: (routes: Routes) => void
}

/** Thousands of calls may time out together, and share one explanation. */
const reasonMaxAgeMs = 20
/** An explanation is not worth a long wait. */
const reasonTimeoutMs = 50

export class ThreadedHealth implements Health {
  failure: unknown = null
  readonly #options: ThreadedHealthOptions
  /** The last failure of each group's replica. */
  readonly #replicaFailures = new Map<number, unknown>()
  #report: EngineReport
  #reportAtMs = Number.NEGATIVE_INFINITY
  #isClosed = false

  constructor(options: ThreadedHealthOptions) {
    this.#options = options
    this.#report = options.report
  }

  fail(error: unknown, corruptGroup?: number): void {
    if (corruptGroup === undefined) this.failure ??= error
    else this.#replicaFailures.set(corruptGroup, error)
  }

  /** Adopts the engine's state. The routes come with it, so that `cluster.nodes()` agrees with the status. */
  adopt(report: EngineReport): void {
    // The answer to a query overtakes the responses to earlier calls.
    if (report.routes.sequence < this.#report.routes.sequence) return
    this.#report = report
    this.#options.onRoutes(report.routes)
  }

  /** Logs the death of the engine's thread, and shows its replicas as stopped. */
  recordDeath(error: unknown, sink: NoticeSink): void {
    const { facts } = this.#report
    const notices = new Notices(systemRuntime, sink, facts.troubles)
    notices.nodeId = facts.id
    notices.reportFailure(error)
    const stopped = { role: 'follower', leader: null, live: null, silent: [], isStopped: true } as const
    const groups = facts.groups.map((group) => ({ ...group, ...stopped }))
    const whyWaiting = `this node has stopped serving: ${messageOf(error)}`
    this.#report = { ...this.#report, whyWaiting, facts: { ...facts, groups, troubles: notices.warningsAndErrors } }
  }

  #refresh(timeoutMs: number): void {
    const report = this.#options.link.query('report', timeoutMs)
    if (report !== undefined) this.adopt(report)
    this.#reportAtMs = systemRuntime.nowMs()
  }

  status(): NodeStatus {
    this.#refresh(queryTimeoutMs)
    return this.#lastStatus()
  }

  async measuredStatus(): Promise<MeasuredStatus> {
    const reason = () => new UnavailableError("The engine's thread does not respond")
    const { signal, release } = linkSignals([], { runtime: systemRuntime, timeoutMs: queryTimeoutMs, reason })
    const measured = await this.#options.link.call('measure', [], signal).catch(() => undefined)
    release()
    if (measured !== undefined) this.adopt(measured.report)
    return { ...this.#lastStatus(), ...(measured?.metrics && { metrics: measured.metrics }) }
  }

  #lastStatus(): NodeStatus {
    const { router, runningJobs } = this.#options
    const { failureScope: _scope, ...engineFacts } = this.#report.facts
    const facts: NodeFacts = {
      ...engineFacts,
      ...this.#failureFacts(),
      ...(this.#isClosed && { isClosed: true }),
      jobs: runningJobs(),
    }
    return { ...facts, ...findingsOf(facts, router.map) }
  }

  #failureFacts(): Pick<NodeFacts, 'failure' | 'failureScope'> {
    if (this.failure !== null) return { failure: this.failure, failureScope: 'node' }
    const { facts, failure: cloned } = this.#report
    if (facts.failureScope !== 'replica') return { failure: null }
    const failure = restoreError(cloned)
    const reported = [...this.#replicaFailures.values()].find((each) => messageOf(each) === messageOf(failure))
    return { failure: reported ?? failure, failureScope: 'replica' }
  }

  whyWaiting(): string | undefined {
    if (systemRuntime.nowMs() - this.#reportAtMs > reasonMaxAgeMs) this.#refresh(reasonTimeoutMs)
    return this.#report.whyWaiting
  }

  hasPolledGroups(): boolean {
    return this.#options.link.query('hasPolledGroups', queryTimeoutMs) === true
  }

  close(): void {
    if (!this.#isClosed) this.#options.link.notify('beginClosing')
    this.#isClosed = true
  }
}
