/**
 * CachedCount makes a report that is expensive for the cluster, such as that of its queues, for one status handler.
 *
 * Invariants:
 * 1. A count reads every group, so it runs only on demand, one at a time, and its result is reused for a while.
 * 2. A read never rejects, and waits only briefly. A longer count goes on, and the previous result stands in for it.
 */
import { messageOf } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import type { WaitOptions } from '../kv/kv.js'

const maxWaitMs = 2000
/** This is less than `maxWaitMs`, so that the first read during an outage reports it. */
const requestTimeoutMs = 1800
/** A result is reused for a multiple of the time that its count took, within these limits. */
const reuse = { factor: 20, minMs: 5000, maxMs: 120_000 }
/** An older result does not stand in for a running count. */
const maxAgeMs = 600_000

export class CachedCount<Report> {
  readonly #runtime: Runtime
  readonly #makeReport: (wait: WaitOptions) => Promise<Report>
  readonly #failedReport: (reason: string) => Report
  #counting: Promise<Report> | undefined
  #last: { readonly report: Report; readonly startMs: number; readonly reuseMs: number } | undefined

  constructor(
    runtime: Runtime,
    makeReport: (wait: WaitOptions) => Promise<Report>,
    failedReport: (reason: string) => Report,
  ) {
    this.#runtime = runtime
    this.#makeReport = makeReport
    this.#failedReport = failedReport
  }

  async read(): Promise<Report> {
    const last = this.#last
    const ageMs = this.#runtime.nowMs() - (last?.startMs ?? 0)
    if (last !== undefined && ageMs < last.reuseMs) return last.report
    this.#counting ??= this.#count()
    const report = await waitAtMost(this.#runtime, maxWaitMs, this.#counting)
    if (report !== overdue) return report
    return last !== undefined && ageMs < maxAgeMs ? last.report : this.#failedReport('The count has not finished yet')
  }

  async #count(): Promise<Report> {
    const startMs = this.#runtime.nowMs()
    const { report, costMs } = await this.#makeReport({ timeoutMs: requestTimeoutMs }).then(
      (made) => ({ report: made, costMs: this.#runtime.nowMs() - startMs }),
      (error: unknown) => ({ report: this.#failedReport(messageOf(error)), costMs: 0 }),
    )
    this.#last = { report, startMs, reuseMs: Math.min(Math.max(reuse.factor * costMs, reuse.minMs), reuse.maxMs) }
    this.#counting = undefined
    return report
  }
}
