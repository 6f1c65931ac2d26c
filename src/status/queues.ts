/** QueueCounter counts the cluster's queues for one status handler. The number of reported queues is limited. */
import { listQueues } from '../queue/counting.js'
import type { QueueSummary } from '../queue/types.js'
import type { Store } from '../view/store.js'
import { CachedCount } from './cached-count.js'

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

export function failedReport(queuesFailure: string): QueueReport {
  return { queues: [], moreQueues: 0, queuesFailure }
}

export class QueueCounter extends CachedCount<QueueReport> {
  constructor(kv: Store) {
    super(kv.context.runtime, (wait) => listQueues(kv, wait).then(reportOf), failedReport)
  }
}

function reportOf(all: QueueSummary[]): QueueReport {
  // The jobs of a paused queue are meant to wait, so they must not displace a queue that is stuck.
  const ageOf = (queue: QueueSummary) => Math.max(queue.paused ? 0 : queue.oldestWaitingMs, queue.oldestRunningMs)
  all.sort((one, other) => ageOf(other) - ageOf(one) || other.failed - one.failed)
  return { queues: all.slice(0, maxQueues), moreQueues: Math.max(all.length - maxQueues, 0), queuesFailure: null }
}
