/**
 * Counts the attempts that the workers of one store have ended, and logs those that failed.
 *
 * Invariants:
 * 1. A line contains no job data, and no character that could forge a line or control a terminal.
 * 2. Each queue has one allowance of lines for failed attempts, and another for dead letters. A failure beyond the
 *    allowance is included in a count, which is logged when the interval ends or a worker closes.
 * 3. A timer is set only while such a count is pending.
 * 4. Memory and the number of metric series are limited, however many queues there are.
 */
import { oneLine, printable } from '../base/printable.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import type { Store } from '../view/store.js'
import { describeJob } from './errors.js'

/**
 * How an attempt has ended. A `failed` job will be retried, a `deferred` one has thrown `RetryLater`, and an
 * `interrupted` one was cancelled, lost its claim or was released.
 */
export type AttemptOutcome = 'completed' | 'failed' | 'dead-lettered' | 'deferred' | 'interrupted'

export interface EndedAttempt {
  readonly queue: string
  /** The job's public id. */
  readonly id: string
  readonly attempt: number
  readonly outcome: AttemptOutcome
  readonly error?: string | undefined
  readonly retryInMs?: number | undefined
}

const linesPerInterval = 10
const intervalMs = 10_000
const maxQueues = 500
/** Stands for all queues beyond `maxQueues`. No queue has braces in its name. */
const otherQueues = '{other}'

/** Limits the lines of one kind, and reports how many it has refused. */
class Allowance {
  readonly #reportSuppressed: (count: number) => void
  #endMs = Number.NEGATIVE_INFINITY
  #lines = 0
  #suppressed = 0
  #cancelTimer: Cancel | undefined

  constructor(reportSuppressed: (count: number) => void) {
    this.#reportSuppressed = reportSuppressed
  }

  /** Returns whether one more line may be logged. */
  take(runtime: Runtime): boolean {
    const nowMs = runtime.nowMs()
    if (nowMs >= this.#endMs) {
      this.flush()
      this.#endMs = nowMs + intervalMs
      this.#lines = 0
    }
    if (++this.#lines <= linesPerInterval) return true
    if (this.#suppressed++ === 0) this.#cancelTimer = runtime.schedule(this.#endMs - nowMs, () => this.flush())
    return false
  }

  flush(): void {
    const count = this.#suppressed
    if (count === 0) return
    this.#suppressed = 0
    this.#cancelTimer?.()
    this.#reportSuppressed(count)
  }
}

interface QueueLog {
  readonly counts: Record<AttemptOutcome, number>
  readonly failures: Allowance
  readonly deadLetters: Allowance
}

const logsOf = (kv: Store) => kv.context.caches.of('attempt logs', () => new Map<string, QueueLog>())

function logOf(kv: Store, queue: string): QueueLog {
  const byQueue = logsOf(kv)
  const known = byQueue.get(queue)
  if (known !== undefined) return known
  const name = byQueue.size < maxQueues ? queue : otherQueues
  return byQueue.getOrInsertComputed(name, () => createLog(kv, name))
}

function createLog(kv: Store, queue: string): QueueLog {
  const subject = queue === otherQueues ? 'other queues' : printable(`queue ${JSON.stringify(queue)}`)
  const allowance = (level: 'warn' | 'error', noun: string) =>
    new Allowance((suppressed) => {
      const text = `${suppressed} more ${noun}${suppressed === 1 ? '' : 's'} of ${subject} went unlogged`
      kv.context.work.report(level, text, { code: 'QUEUE_LINES_SUPPRESSED', queue: printable(queue), suppressed })
    })
  return {
    counts: { completed: 0, failed: 0, 'dead-lettered': 0, deferred: 0, interrupted: 0 },
    failures: allowance('warn', 'failed attempt'),
    deadLetters: allowance('error', 'dead letter'),
  }
}

/**
 * Call it when a worker starts. The queue's counters then exist before their first increase, which Prometheus would
 * otherwise miss. Call the result when the worker has ended, because the process may exit before the interval ends.
 */
export function openAttemptLog(kv: Store, queue: string): () => void {
  const { failures, deadLetters } = logOf(kv, queue)
  return () => {
    failures.flush()
    deadLetters.flush()
  }
}

/** Counts an attempt that has ended, and logs it if it has failed. It never throws. */
export function logAttempt(kv: Store, runtime: Runtime, ended: EndedAttempt): void {
  const { queue, id, attempt, outcome, error, retryInMs } = ended
  const { counts, failures, deadLetters } = logOf(kv, queue)
  counts[outcome]++
  if (outcome !== 'failed' && outcome !== 'dead-lettered') return
  const isDead = outcome === 'dead-lettered'
  if (!(isDead ? deadLetters : failures).take(runtime)) return
  const delay = retryInMs === undefined ? '' : ` in ${Math.round(retryInMs)} ms`
  const next = isDead ? 'is now a dead letter' : `will be retried${delay}`
  const reason = error ? `: ${oneLine(error)}` : ''
  const text = `${describeJob(queue, id)} failed in attempt ${attempt}, and ${next}${reason}`
  const fields = { queue: printable(queue), job: printable(id), attempt }
  if (isDead) kv.context.work.report('error', text, { code: 'QUEUE_DEAD_LETTER', ...fields })
  else kv.context.work.report('warn', text, { code: 'QUEUE_ATTEMPT_FAILED', ...fields })
}

/** The attempts that have ended since the store was opened, by the name of the queue. */
export function attemptCounts(kv: Store): [queue: string, counts: Readonly<Record<AttemptOutcome, number>>][] {
  return [...logsOf(kv)].map(([queue, { counts }]) => [queue, counts])
}
