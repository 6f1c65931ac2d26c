/**
 * QueueCounter counts the cluster's queues for one status handler.
 *
 * Invariants:
 * 1. A count reads every group, so it runs only on demand, one at a time, and its result is reused for a while.
 * 2. A read never rejects, and waits only briefly. A longer count goes on, and the previous result stands in for it.
 * 3. The number of reported queues is limited.
 */
import { messageOf } from '../base/errors.js'
import { type Runtime, runtimeOf } from '../base/runtime.js'
import { overdue, waitAtMost } from '../base/waiting.js'
import { listQueues } from '../queue/counting.js'
import type { QueueSummary } from '../queue/types.js'
import type { Store } from '../view/store.js'

export interface QueueReport {
  /** Ordered by the age of the oldest waiting or running job, then by the number of failed jobs, and then by name. */
  readonly queues: readonly QueueSummary[]
  /** How many queues were omitted from `queues`. */
  readonly moreQueues: number
  /** The error that kept the queues from being counted, or null. */
  readonly queuesFailure: string | null
}

export const jobStates = ['waiting', 'delayed', 'running', 'failed'] as const

const maxQueues = 100
const maxWaitMs = 2000
/** This is less than `maxWaitMs`, so that the first read during an outage reports it. */
const requestTimeoutMs = 1800
/** A result is reused for a multiple of the time that its count took, within these limits. */
const reuse = { factor: 20, minMs: 5000, maxMs: 120_000 }
/** An older result does not stand in for a running count. */
const maxAgeMs = 600_000

export function failedReport(queuesFailure: string): QueueReport {
  return { queues: [], moreQueues: 0, queuesFailure }
}

export class QueueCounter {
  readonly #kv: Store
  readonly #runtime: Runtime
  #counting: Promise<QueueReport> | undefined
  #last: { readonly report: QueueReport; readonly startMs: number; readonly reuseMs: number } | undefined

  constructor(kv: Store) {
    this.#kv = kv
    this.#runtime = runtimeOf(kv)
  }

  async read(): Promise<QueueReport> {
    const last = this.#last
    const ageMs = this.#runtime.nowMs() - (last?.startMs ?? 0)
    if (last !== undefined && ageMs < last.reuseMs) return last.report
    this.#counting ??= this.#count()
    const report = await waitAtMost(this.#runtime, maxWaitMs, this.#counting)
    if (report !== overdue) return report
    return last !== undefined && ageMs < maxAgeMs ? last.report : failedReport('The count has not finished yet')
  }

  async #count(): Promise<QueueReport> {
    const startMs = this.#runtime.nowMs()
    const report = await listQueues(this.#kv, { timeoutMs: requestTimeoutMs }).then(reportOf, (error: unknown) =>
      failedReport(messageOf(error)),
    )
    const costMs = report.queuesFailure === null ? this.#runtime.nowMs() - startMs : 0
    this.#last = { report, startMs, reuseMs: Math.min(Math.max(reuse.factor * costMs, reuse.minMs), reuse.maxMs) }
    this.#counting = undefined
    return report
  }
}

function reportOf(all: QueueSummary[]): QueueReport {
  // The jobs of a paused queue are meant to wait, so they must not displace a queue that is stuck.
  const ageOf = (queue: QueueSummary) => Math.max(queue.paused ? 0 : queue.oldestWaitingMs, queue.oldestRunningMs)
  all.sort((one, other) => ageOf(other) - ageOf(one) || other.failed - one.failed)
  return { queues: all.slice(0, maxQueues), moreQueues: Math.max(all.length - maxQueues, 0), queuesFailure: null }
}
