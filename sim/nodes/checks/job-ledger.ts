/**
 * The job ledger holds what the queue's clients and handlers did, and compares it with the log. All keys of a job are
 * in one shard, so their revisions order everything that happened to it.
 *
 * - Q1: An acknowledged job is in the log, and a rejected or duplicate one is not. A transaction adds its job exactly
 *   if it commits. A job leaves the queue only because its handler returned, it was dead-lettered, or a client
 *   cancelled or replaced it. Its due time changes only for a retry, by the rules of its group, or because a client
 *   has moved it.
 * - Q3: A fenced write takes effect only between the claim of its attempt and the next change of the job.
 * - Q4: Each call of a handler has a claim of its own. A job that has left the queue returns only by `retry`, and an
 *   acknowledged cancellation or retry is in the log. Only the latest attempt records an outcome.
 * - Q5: Nothing is added while a job with the same id is in the queue, is dead-lettered or has its result kept,
 *   except by `replace`, which removes that job in the same write.
 * - Q6: `result` reports how a job with that id has ended, and returns the value of the attempt that completed it.
 * - Q7: A job is dead-lettered only after an UnrecoverableError, `maxAttempts` failures or `maxCrashes` interruptions
 *   in a row, and does not start again after them. Its final attempt runs beside no other suspect.
 * - Q8: At the end, the store holds no key of the queue except its settings.
 * - Q15: A deferral counts as no failure, so it never dead-letters a job.
 */
import type { CompletedStatus, JobRecord } from '../../../src/queue/records.js'
import { suspectCrashes } from '../../../src/queue/suspects.js'
import type { ViolationCode } from '../../violation.js'
import { type PlannedJob, type PlannedQueue, plannedJobOf } from '../queue-plan.js'
import type { SimulatedProcess } from '../world.js'
import type { NodeInvariants } from './checker.js'
import type { Effect } from './effects.js'
import { limitsPrefix, parseJobKey, queuePrefix, settingsPrefix } from './queue-keys.js'

/** Followed by a stored id, this is the key that a job's handler writes. It sorts before all workload keys. */
export const jobOutputPrefix = 'a-job/'
/** Followed by the number of a job, this is the key that the transaction writes which adds the job. */
export const jobReceiptPrefix = 'a-job-receipt/'
/** Followed by the name of a job, this is the key that its handler writes in `complete`. */
export const jobEffectPrefix = 'a-job-effect/'

/** Names a job. Its data is its number in the plan, except that all jobs of schedules have the same. */
export function jobName({ data, occurrence }: Pick<JobRecord<number>, 'data' | 'occurrence'>): string {
  return occurrence === undefined ? String(data) : `${occurrence.schedule}-${occurrence.atMs}`
}

/** Names an attempt. Handlers write and return this name. `retry` resets the number, but no revision repeats. */
export const attemptName = (job: string, attempt: number, revision: number) => `${job}/${attempt}@${revision}`

/** One call of a handler. */
export interface HandlerRun {
  /** `stopped` means that the handler threw because its signal had aborted. */
  ending?: 'return' | 'throw' | 'unrecoverable' | 'defer' | 'stopped'
  /** Whether the handler has called `complete`, which may commit before the handler ends, or although it fails. */
  isCompleting?: boolean
  process?: SimulatedProcess
  hasTimedOut?: boolean
  /** The attempts that were running in the same process when this one started, and whose signal had not aborted. */
  beside?: readonly string[]
}

/** What the clients did with one stored id. */
interface Calls {
  cancelsRequested: number
  cancelsAcknowledged: number
  movesRequested: number
  retriesRequested: number
  retriesAcknowledged: number
  /** The values that `result` returned, and the codes of its errors. */
  readonly results: string[]
}

/** A job that is in the queue at some revision. */
interface QueuedJob {
  readonly key: string
  readonly record: JobRecord<number>
  /** The revision of its claim, or null if no attempt has started since it was added or put back. */
  readonly claim: number | null
}

/** The writes of one revision to the keys of one id, by the part of the key that follows the queue's prefix. */
type Change = Partial<Record<'status' | 'cancelled' | 'failed' | 'output', Effect>> & { jobs: Effect[] }

export class JobLedger {
  /** By the name of the attempt. */
  readonly runs = new Map<string, HandlerRun>()
  /** By the number of the job: what its producer was told. */
  readonly adds = new Map<number, 'added' | 'rejected' | { duplicateOf: string }>()
  readonly #calls = new Map<string, Calls>()

  constructor(
    readonly checker: NodeInvariants,
    readonly options: PlannedQueue['options'],
    readonly jobs: readonly PlannedJob[],
  ) {}

  get maxCrashes(): number {
    return this.options.maxCrashes ?? 5
  }

  callsOf(id: string): Calls {
    if (!this.#calls.has(id))
      this.#calls.set(id, {
        cancelsRequested: 0,
        cancelsAcknowledged: 0,
        movesRequested: 0,
        retriesRequested: 0,
        retriesAcknowledged: 0,
        results: [],
      })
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
    for (const [job, told] of this.adds) {
      if (
        added.has(String(job)) !== (told === 'added') ||
        (typeof told === 'object' && !histories.has(told.duplicateOf))
      )
        checker.violation('Q1', `The producer of job ${job} was told ${JSON.stringify(told)}, but the log disagrees`)
      if (typeof told === 'object') checker.reach('job-duplicate')
    }
    for (const [job, { inTransaction }] of this.jobs.entries()) {
      if (inTransaction && added.has(String(job)) !== checker.writes.has(jobReceiptPrefix + job))
        checker.violation('Q1', `The transaction of job ${job} has taken effect in part`)
      if (inTransaction && added.has(String(job))) checker.reach('job-in-transaction')
    }
    const claimed = new Map([...histories.values()].flatMap(({ claimed }) => [...claimed]))
    for (const [name, { beside = [] }] of this.runs) {
      if (!claimed.has(name)) checker.violation('Q4', `Attempt ${name} ran without a claim`)
      for (const other of beside) {
        const crashes = [claimed.get(name)!, claimed.get(other)!]
        if (Math.min(...crashes) >= suspectCrashes && Math.max(...crashes) + 1 >= this.maxCrashes)
          checker.violation('Q7', `The suspects ${name} and ${other} ran together, in a final attempt`)
      }
    }
    const keys = this.keys().filter((key) => !key.startsWith(settingsPrefix) && !key.startsWith(limitsPrefix))
    if (keys.length > 0) checker.violation('Q8', `These keys of the queue remain: ${keys}`)
  }
}

const recordKey = new RegExp(`^${queuePrefix}(?:grouped/)?(status|cancelled|failed)/`)

function changesById(writes: ReadonlyMap<string, readonly Effect[]>): Map<string, Map<number, Change>> {
  const byId = new Map<string, Map<number, Change>>()
  for (const [key, effects] of writes) {
    const job = parseJobKey(key)
    const kind = job ? 'jobs' : key.startsWith(jobOutputPrefix) ? 'output' : recordKey.exec(key)?.[1]
    if (kind === undefined) continue
    const id = job?.id ?? key.slice(key.lastIndexOf('/') + 1)
    const changes = byId.get(id) ?? new Map<number, Change>()
    byId.set(id, changes)
    for (const effect of effects) {
      const change = changes.get(effect.revision) ?? { jobs: [] }
      changes.set(effect.revision, change)
      if (kind === 'jobs') change.jobs.push(effect)
      else change[kind as Exclude<keyof Change, 'jobs'>] = effect
    }
  }
  return byId
}

/** Replays the changes of one stored id. Several jobs can have that id, one after another. */
class JobHistory {
  /** The names of the jobs that were added, and for each claimed attempt, the interruptions in a row before it. */
  readonly added = new Set<string>()
  readonly claimed = new Map<string, number>()
  readonly #ledger: JobLedger
  readonly #id: string
  /** The values and error codes that `result` may report. */
  readonly #results = new Set<string>()
  #job: QueuedJob | null = null
  #hasStatus = false
  /** The name of the job that is dead-lettered. */
  #deadLetter: string | null = null
  #failures = 0
  #crashes = 0
  #moves = 0
  #cancellations = 0
  #retries = 0

  constructor(ledger: JobLedger, id: string) {
    this.#ledger = ledger
    this.#id = id
  }

  #fail(invariant: ViolationCode, message: string): never {
    return this.#ledger.checker.violation(invariant, `Job id ${this.#id}: ${message}`)
  }

  /** The name of the attempt that holds the job, or null. */
  get #attempt(): string | null {
    const job = this.#job
    return job?.claim ? attemptName(jobName(job.record), job.record.attempts, job.claim) : null
  }

  get #run(): HandlerRun {
    return this.#ledger.runs.get(this.#attempt ?? '') ?? {}
  }

  apply(revision: number, change: Change): void {
    const { jobs, status, failed, output } = change
    if (output !== undefined && output.value !== this.#attempt)
      this.#fail('Q3', `attempt ${output.value} wrote revision ${revision}, while the claim was ${this.#attempt}`)
    const put = jobs.find(({ value }) => value !== null)
    if (put !== undefined) this.#onPut(put, change)
    else if (jobs.length > 0) this.#onRemoved(change)
    else if (failed?.value || status?.value) this.#fail('Q4', `revision ${revision} records an outcome without a job`)
    if (status !== undefined) this.#hasStatus = status.value !== null
    if (failed !== undefined) this.#deadLetter = failed.value && jobName(JSON.parse(failed.value))
  }

  get #maxAttempts(): number {
    const { jobs, options } = this.#ledger
    return plannedJobOf(jobs, this.#job!.record.data).options.maxAttempts ?? options.maxAttempts
  }

  #onPut({ key, value, version, revision }: Effect, { jobs, failed, cancelled }: Change): void {
    const { checker, maxCrashes } = this.#ledger
    const record = JSON.parse(value!) as JobRecord<number>
    const name = jobName(record)
    const before = this.#job
    const isDeadLettered = this.#deadLetter !== null
    const isClaim = version > 1 && record.attempts > 0
    const leavesOldKey = before !== null && !jobs.some((effect) => effect.key === before.key)
    if (!this.added.has(name)) {
      const isInUse = before !== null || this.#hasStatus || isDeadLettered
      const leavesOldJob = leavesOldKey || (isDeadLettered && failed === undefined)
      if (plannedJobOf(this.#ledger.jobs, record.data).options.replace ? leavesOldJob : isInUse)
        this.#fail('Q5', `job ${name} was added at revision ${revision}, although the id was in use`)
      if (isInUse) checker.reach('job-replaced')
      this.added.add(name)
      this.#failures = this.#crashes = 0
    } else if (before === null && this.#deadLetter === name && failed?.value === null && record.attempts === 0) {
      this.#retries++
      this.#failures = this.#crashes = 0
      checker.reach('job-revived')
    } else if (
      before?.record.data !== record.data ||
      leavesOldKey ||
      record.attempts !== before.record.attempts + (isClaim ? 1 : 0)
    ) {
      this.#fail('Q4', `revision ${revision} writes ${value}, but the queue had ${JSON.stringify(before)}`)
    } else if (isClaim) {
      if (before.claim !== null) this.#onInterrupted()
      if (this.#crashes >= maxCrashes) this.#fail('Q7', `it starts again after ${this.#crashes} interruptions`)
      this.claimed.set(attemptName(name, record.attempts, revision), this.#crashes)
    } else if (before.claim === null || (record.crashes ?? 0) > this.#crashes) {
      if (before.claim !== null) this.#onInterrupted()
      this.#onMoved(before, { key, record, claim: null })
    } else if (record.excused !== before.record.excused) {
      const isDeferral = !cancelled?.value && this.#run.ending === 'defer' && record.crashes === undefined
      if (cancelled?.value) this.#retries++
      if (isDeferral) this.#crashes = 0
      checker.reach(cancelled?.value ? 'job-interrupted-by-retry' : isDeferral ? 'job-deferred' : 'job-released')
    } else {
      if (this.#run.ending === 'unrecoverable' && !this.#run.hasTimedOut)
        this.#fail('Q7', `attempt ${this.#attempt} is retried after an UnrecoverableError`)
      if (this.#onFailed() >= this.#maxAttempts) this.#fail('Q7', `it is retried after ${this.#failures} failures`)
      checker.reach('job-retried')
    }
    this.#job = { key, record, claim: isClaim ? revision : null }
  }

  #onMoved(before: QueuedJob, after: QueuedJob): void {
    const [from, to] = [parseJobKey(before.key)!, parseJobKey(after.key)!]
    // The group ledger judges these.
    if (from.isInBacklog !== to.isInBacklog || from.isThrottled || to.isThrottled) return
    if (from.dueMs !== to.dueMs) this.#moves++
    this.#ledger.checker.reach(from.dueMs === to.dueMs ? 'job-promoted' : 'job-moved')
  }

  #onInterrupted(): void {
    this.#crashes++
    this.#ledger.checker.reach('job-interrupted')
  }

  /** Counts a recorded failure, and returns their number. */
  #onFailed(): number {
    const { ending, hasTimedOut } = this.#run
    if (ending !== 'throw' && ending !== 'unrecoverable' && !hasTimedOut)
      this.#fail(
        ending === 'defer' ? 'Q15' : 'Q7',
        `attempt ${this.#attempt} is recorded as failed, but its ending was ${ending}`,
      )
    this.#crashes = 0
    return ++this.#failures
  }

  #onRemoved({ status, cancelled, failed }: Change): void {
    const { checker, maxCrashes } = this.#ledger
    const attempt = this.#attempt
    if (failed?.value) {
      const { attempts, error } = JSON.parse(failed.value) as JobRecord
      if (attempts !== this.#job!.record.attempts)
        this.#fail('Q4', `attempt ${attempts} dead-letters the job, while the claim was ${attempt}`)
      const hasCrashed = error?.includes('died')
      if (hasCrashed && attempt !== null) this.#onInterrupted()
      const isEarly = hasCrashed
        ? this.#crashes < maxCrashes
        : this.#onFailed() < this.#maxAttempts && this.#run.ending !== 'unrecoverable'
      if (isEarly)
        this.#fail(
          'Q7',
          `it is dead-lettered ("${error}") after ${this.#failures} failures and ${this.#crashes} crashes`,
        )
      this.#results.add('QUEUE_JOB_FAILED')
      checker.reach(hasCrashed ? 'job-dead-lettered-by-crashes' : 'job-dead-lettered')
    } else if (cancelled?.value || attempt === null) {
      this.#cancellations++
      this.#results.add('QUEUE_JOB_CANCELLED')
      checker.reach(attempt === null ? 'job-cancelled-waiting' : 'job-cancelled-running')
    } else {
      if (this.#run.ending !== 'return' && !this.#run.isCompleting)
        this.#fail('Q1', `it is completed, but attempt ${attempt} has not returned`)
      const kept = status?.value ? (JSON.parse(status.value) as CompletedStatus).result : undefined
      if (kept !== (this.#job!.record.tracking?.keepResultMs ? attempt : undefined))
        this.#fail('Q6', `attempt ${attempt} completed it, but the kept result is ${kept}`)
      this.#results.add(attempt)
      checker.reach('job-completed')
    }
    this.#job = null
  }

  checkCalls(): void {
    const calls = this.#ledger.callsOf(this.#id)
    const { cancelsRequested, cancelsAcknowledged, movesRequested, results } = calls
    if (this.#retries > calls.retriesRequested) this.#fail('Q4', 'a job was retried or interrupted without a call')
    if (this.#retries < calls.retriesAcknowledged) this.#fail('Q4', 'an acknowledged retry is not in the log')
    if (this.#moves > movesRequested) this.#fail('Q1', 'a due time has changed without a call')
    if (this.#cancellations > cancelsRequested) this.#fail('Q1', 'a job has disappeared without an outcome')
    if (this.#cancellations < cancelsAcknowledged) this.#fail('Q4', 'an acknowledged cancellation is not in the log')
    for (const result of results)
      if (!this.#results.has(result))
        this.#fail('Q6', `\`result\` reported ${result}, not one of ${[...this.#results]}`)
  }
}
