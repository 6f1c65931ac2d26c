/**
 * The job ledger holds what the queue's clients and handlers did, and compares it with the log. All keys of a job are
 * in one shard, so their revisions order everything that happened to it.
 *
 * - Q1: An acknowledged job is in the log, and a rejected one is not. A job leaves the queue only because its handler
 *   returned, it was dead-lettered, or a client cancelled it.
 * - Q3: A fenced write takes effect only between the claim of its attempt and the next change of the job.
 * - Q4: Each call of a handler has a claim of its own. A job that has left the queue never returns, and an acknowledged
 *   cancellation is in the log. Only the latest attempt records an outcome.
 * - Q5: Nothing is added while a job with the same id is in the queue, is dead-lettered or has its result kept.
 * - Q6: `result` reports how a job with that id has ended, and returns the value of the attempt that completed it.
 * - Q7: A job is dead-lettered only after an UnrecoverableError, or after `maxAttempts` attempts that failed or were
 *   interrupted while they ran alone. It is not retried after that many recorded failures.
 * - Q8: At the end, the store holds no key of the queue.
 */
import type { CompletedStatus, JobRecord } from '../../../src/queue/records.js'
import type { NodeInvariants } from './checker.js'
import type { Effect } from './effects.js'

export const queueName = 'work'
export const queuePrefix = `queues/${queueName}/`
/** Followed by a stored id, this is the key that a job's handler writes. It sorts before all workload keys. */
export const jobOutputPrefix = 'a-job/'

/** Names an attempt. Handlers write and return this name. The data of a job is its number in the plan. */
export const attemptName = (job: number, attempt: number) => `${job}/${attempt}`

/** One call of a handler. */
export interface HandlerRun {
  /** `stopped` means that the handler threw because its signal had aborted. */
  ending?: 'return' | 'throw' | 'unrecoverable' | 'stopped'
  hasTimedOut?: boolean
  /** Whether another handler ran in the same process, while neither signal had aborted. */
  wasShared?: boolean
}

/** What the clients did with one stored id. */
interface Calls {
  cancelsRequested: number
  cancelsAcknowledged: number
  /** The values that `result` returned, and the codes of its errors. */
  readonly results: string[]
}

/** A job that is in the queue at some revision. */
interface QueuedJob {
  readonly key: string
  readonly record: JobRecord<number>
  /** The revision of its claim, or null if no attempt has started since it was added or put back. */
  readonly claim: number | null
  /** Whether the current attempt follows an interrupted one. */
  readonly isSuspect: boolean
}

/** The writes of one revision to the keys of one id, by the part of the key that follows the queue's prefix. */
type Change = Partial<Record<'status' | 'alone' | 'cancelled' | 'failed' | 'output', Effect>> & { jobs: Effect[] }

export class JobLedger {
  /** By the name of the attempt. */
  readonly runs = new Map<string, HandlerRun>()
  /** By the number of the job: the stored id of each acknowledged one, and null for each rejected one. */
  readonly adds = new Map<number, string | null>()
  readonly #calls = new Map<string, Calls>()

  constructor(
    readonly checker: NodeInvariants,
    readonly maxAttempts: number,
  ) {}

  callsOf(id: string): Calls {
    if (!this.#calls.has(id)) this.#calls.set(id, { cancelsRequested: 0, cancelsAcknowledged: 0, results: [] })
    return this.#calls.get(id)!
  }

  /** Returns the keys of the queue that exist now. */
  keys(): string[] {
    return [...this.checker.groups].flatMap(([, { reference }]) =>
      [...reference.values.keys()].filter((key) => key.startsWith(queuePrefix)),
    )
  }

  /** Checks the queue at the end of a run, after all TTLs have expired. */
  check(): void {
    const { checker } = this
    const histories = new Map<string, JobHistory>()
    for (const [id, changes] of changesById(checker.writes)) {
      const history = new JobHistory(this, id)
      for (const [revision, change] of [...changes].sort(([one], [other]) => one - other))
        history.apply(revision, change)
      history.checkCalls()
      histories.set(id, history)
    }
    const added = new Set([...histories.values()].flatMap(({ added }) => [...added]))
    for (const [job, id] of this.adds) {
      if (id === null && added.has(job)) checker.violation('Q1', `Job ${job} was rejected, but is in the log`)
      if (id === null || added.has(job)) continue
      // Only a job with an id of the caller's can be a duplicate.
      if (!histories.has(id)) checker.violation('Q1', `Job ${job} was acknowledged as ${id}, but is not in the log`)
      checker.reach('job-duplicate')
    }
    const claimed = new Set([...histories.values()].flatMap(({ claimed }) => [...claimed]))
    for (const name of this.runs.keys())
      if (!claimed.has(name)) checker.violation('Q4', `Attempt ${name} ran without a claim`)
    const keys = this.keys()
    if (keys.length > 0) checker.violation('Q8', `These keys of the queue remain: ${keys}`)
  }
}

function changesById(writes: ReadonlyMap<string, readonly Effect[]>): Map<string, Map<number, Change>> {
  const byId = new Map<string, Map<number, Change>>()
  for (const [key, effects] of writes) {
    const isOutput = key.startsWith(jobOutputPrefix)
    if (!isOutput && !key.startsWith(queuePrefix)) continue
    const kind = isOutput ? 'output' : key.split('/')[2]!
    if (kind === 'taken') continue
    const id = key.slice(key.lastIndexOf('/') + 1)
    const changes = byId.get(id) ?? new Map<number, Change>()
    byId.set(id, changes)
    for (const effect of effects) {
      const change = changes.get(effect.revision) ?? { jobs: [] }
      changes.set(effect.revision, change)
      if (kind === 'ready' || kind === 'jobs') change.jobs.push(effect)
      else change[kind as Exclude<keyof Change, 'jobs'>] = effect
    }
  }
  return byId
}

/** Replays the changes of one stored id. Several jobs can have that id, one after another. */
class JobHistory {
  /** The numbers of the jobs that were added, and the names of the attempts that were claimed. */
  readonly added = new Set<number>()
  readonly claimed = new Set<string>()
  readonly #ledger: JobLedger
  readonly #id: string
  /** The values and error codes that `result` may report. */
  readonly #results = new Set<string>()
  #job: QueuedJob | null = null
  #hasStatus = false
  #isDeadLettered = false
  /** The revision of the claim that was last marked as running alone. */
  #aloneClaim: number | null = null
  /** The attempts of the current job that may count against `maxAttempts`, and those that must. */
  #countable = 0
  #failures = 0
  #cancellations = 0

  constructor(ledger: JobLedger, id: string) {
    this.#ledger = ledger
    this.#id = id
  }

  #fail(invariant: string, message: string): never {
    return this.#ledger.checker.violation(invariant, `Job id ${this.#id}: ${message}`)
  }

  /** The name of the attempt that holds the job, or null. */
  get #attempt(): string | null {
    const job = this.#job
    return job?.claim ? attemptName(job.record.data, job.record.attempts) : null
  }

  get #run(): HandlerRun {
    return this.#ledger.runs.get(this.#attempt ?? '') ?? {}
  }

  apply(revision: number, change: Change): void {
    const { jobs, status, alone, failed, output } = change
    if (output !== undefined && output.value !== this.#attempt)
      this.#fail('Q3', `attempt ${output.value} wrote revision ${revision}, while the claim was ${this.#attempt}`)
    const put = jobs.find(({ value }) => value !== null)
    if (put !== undefined) this.#onPut(put, jobs)
    else if (jobs.length > 0) this.#onRemoved(change)
    else if (failed?.value || status?.value) this.#fail('Q4', `revision ${revision} records an outcome without a job`)
    if (status !== undefined) this.#hasStatus = status.value !== null
    if (failed !== undefined) this.#isDeadLettered = failed.value !== null
    if (alone?.value) this.#aloneClaim = Number(alone.value)
  }

  #onPut({ key, value, version, revision }: Effect, jobs: readonly Effect[]): void {
    const { checker, maxAttempts } = this.#ledger
    const record = JSON.parse(value!) as JobRecord<number>
    const before = this.#job
    const isClaim = version > 1 && record.attempts > 0
    if (record.attempts === 0) {
      if (before !== null || this.#hasStatus || this.#isDeadLettered || this.added.has(record.data))
        this.#fail('Q5', `job ${record.data} was added at revision ${revision}, although the id was in use`)
      this.added.add(record.data)
      this.#countable = this.#failures = 0
    } else if (
      before?.record.data !== record.data ||
      !jobs.some((effect) => effect.key === before.key) ||
      record.attempts !== before.record.attempts + (isClaim ? 1 : 0)
    ) {
      this.#fail('Q4', `revision ${revision} writes ${value}, but the queue had ${JSON.stringify(before)}`)
    } else if (isClaim) {
      this.claimed.add(attemptName(record.data, record.attempts))
      if (before.claim !== null) checker.reach('job-interrupted')
      this.#endAttempt()
    } else if (record.excused !== before.record.excused) {
      checker.reach('job-released')
    } else {
      if (this.#run.ending === 'unrecoverable' && !this.#run.hasTimedOut)
        this.#fail('Q7', `attempt ${this.#attempt} is retried after an UnrecoverableError`)
      if (++this.#failures >= maxAttempts) this.#fail('Q7', `it is retried after ${this.#failures} failures`)
      checker.reach('job-retried')
      this.#endAttempt()
    }
    this.#job = { key, record, claim: isClaim ? revision : null, isSuspect: isClaim && before?.claim !== null }
  }

  /** Counts the current attempt, if there is one and the queue may hold it against the job. */
  #endAttempt(): void {
    const { claim, isSuspect } = this.#job!
    if (claim === null) return
    const { ending, hasTimedOut, wasShared } = this.#run
    // A handler that stops is recorded as failed, even if the write of the marker did not succeed.
    const wasAlone = isSuspect && !wasShared && (this.#aloneClaim === claim || ending === 'stopped')
    if (ending === 'throw' || ending === 'unrecoverable' || hasTimedOut || wasAlone) this.#countable++
  }

  #onRemoved({ status, cancelled, failed }: Change): void {
    const { checker, maxAttempts } = this.#ledger
    const attempt = this.#attempt
    if (failed?.value) {
      const { attempts, error } = JSON.parse(failed.value) as JobRecord
      if (attempts !== this.#job!.record.attempts)
        this.#fail('Q4', `attempt ${attempts} dead-letters the job, while the claim was ${attempt}`)
      this.#endAttempt()
      if (this.#countable < maxAttempts && this.#run.ending !== 'unrecoverable')
        this.#fail('Q7', `it is dead-lettered ("${error}"), but only ${this.#countable} of ${attempts} attempts count`)
      this.#results.add('QUEUE_JOB_FAILED')
      checker.reach(error?.includes('died') ? 'job-dead-lettered-by-crashes' : 'job-dead-lettered')
    } else if (cancelled?.value || attempt === null) {
      this.#cancellations++
      this.#results.add('QUEUE_JOB_CANCELLED')
      checker.reach(attempt === null ? 'job-cancelled-waiting' : 'job-cancelled-running')
    } else {
      if (this.#run.ending !== 'return') this.#fail('Q1', `it is completed, but attempt ${attempt} has not returned`)
      const kept = status?.value ? (JSON.parse(status.value) as CompletedStatus).result : undefined
      if (kept !== (this.#job!.record.tracking?.keepResultMs ? attempt : undefined))
        this.#fail('Q6', `attempt ${attempt} completed it, but the kept result is ${kept}`)
      this.#results.add(attempt)
      checker.reach('job-completed')
    }
    this.#job = null
  }

  checkCalls(): void {
    const { cancelsRequested, cancelsAcknowledged, results } = this.#ledger.callsOf(this.#id)
    if (this.#cancellations > cancelsRequested) this.#fail('Q1', 'a job has disappeared without an outcome')
    if (this.#cancellations < cancelsAcknowledged) this.#fail('Q4', 'an acknowledged cancellation is not in the log')
    for (const result of results)
      if (!this.#results.has(result))
        this.#fail('Q6', `\`result\` reported ${result}, not one of ${[...this.#results]}`)
  }
}
