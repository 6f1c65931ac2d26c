/**
 * QueueCounter counts the cluster's queues for one status handler.
 *
 * Invariants:
 * 1. A count reads every group, so it runs only on demand, one at a time, and its result is reused for a while.
 * 2. A read never rejects, and ends within the timeout.
 * 3. The number of reported queues is limited.
 */
import { messageOf } from '../base/errors.js'
import { systemRuntime as runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import type { Store } from '../kv/store.js'
import { listQueues } from '../queue/inspection.js'
import type { QueueSummary } from '../queue/types.js'

export interface QueueReport {
  /** Ordered by the age of the oldest waiting job, then by the number of failed jobs, and then by name. */
  readonly queues: readonly QueueSummary[]
  /** How many queues were omitted from `queues`. */
  readonly moreQueues: number
  /** The error that kept the queues from being counted, or null. */
  readonly queuesFailure: string | null
}

export const jobStates = ['waiting', 'delayed', 'running', 'failed'] as const

const maxQueues = 100
const timeoutMs = 2000
const maxAgeMs = 5000

export function failedReport(queuesFailure: string): QueueReport {
  return { queues: [], moreQueues: 0, queuesFailure }
}

export class QueueCounter {
  readonly #kv: Store
  #report: Promise<QueueReport> | undefined
  #expiresAtMs = 0

  constructor(kv: Store) {
    this.#kv = kv
  }

  read(): Promise<QueueReport> {
    if (this.#report === undefined || runtime.nowMs() >= this.#expiresAtMs) {
      this.#expiresAtMs = runtime.nowMs() + maxAgeMs
      this.#report = this.#count()
    }
    return this.#report
  }

  async #count(): Promise<QueueReport> {
    const reason = () => new Error(`The count did not finish within ${timeoutMs} ms`)
    const { signal, release } = linkSignals([], { runtime, timeoutMs, reason })
    try {
      const all = await listQueues(this.#kv, { signal })
      all.sort((one, other) => other.oldestWaitingMs - one.oldestWaitingMs || other.failed - one.failed)
      return { queues: all.slice(0, maxQueues), moreQueues: Math.max(all.length - maxQueues, 0), queuesFailure: null }
    } catch (error) {
      return failedReport(messageOf(error))
    } finally {
      release()
    }
  }
}
