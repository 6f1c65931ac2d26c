/**
 * CompletionLedger checks the transactions that handlers run with `complete`.
 *
 * - Q15: The writes of `complete` and its follow-up job are committed once, and in the same commit in which their
 *   attempt completes its job. A job whose handler calls `complete` is not completed without them. The call succeeds
 *   only if they were committed, and fails with a definite error only if they were not.
 */
import { followUpOf, type PlannedJob, parentOf, plannedJobOf } from '../queue-plan.js'
import { jobEffectPrefix } from './job-ledger.js'
import { keyOfJob } from './queue-keys.js'
import type { QueueCheckEnvironment, QueueCommit, QueueLog } from './queue-log.js'

export class CompletionLedger {
  readonly #environment: QueueCheckEnvironment
  readonly #jobs: readonly PlannedJob[]
  /** By the name of the job, the attempt whose writes were committed. */
  readonly #committed = new Map<string, string>()
  /** The attempts whose call has failed with a definite error. */
  readonly #refused = new Set<string>()

  constructor(environment: QueueCheckEnvironment, jobs: readonly PlannedJob[], log: QueueLog) {
    this.#environment = environment
    this.#jobs = jobs
    log.onCommit((commit) => this.#onCommit(commit))
  }

  /** Checks a call of `complete` whose outcome is known. */
  onEnded(job: string, attempt: string, hasSucceeded: boolean): void {
    const { checker, violation } = this.#environment
    if (hasSucceeded !== (this.#committed.get(job) === attempt))
      violation('Q15', `\`complete\` of ${attempt} has ${hasSucceeded ? 'succeeded' : 'failed'}, but the log disagrees`)
    if (!hasSucceeded) this.#refused.add(attempt)
    checker.reach(hasSucceeded ? 'job-transaction-committed' : 'job-transaction-refused')
  }

  #onCommit({ writes, transitions, added }: QueueCommit): void {
    const { checker, violation } = this.#environment
    const completed = transitions.flatMap(({ before, after }) => {
      if (after !== undefined || before?.claim === undefined) return []
      return writes.get(keyOfJob('failed', before.id)) || writes.get(keyOfJob('cancelled', before.id)) ? [] : [before]
    })
    for (const [key, attempt] of writes) {
      if (!key.startsWith(jobEffectPrefix)) continue
      const name = key.slice(jobEffectPrefix.length)
      if (this.#committed.has(name) || this.#refused.has(attempt!))
        violation('Q15', `The writes of ${attempt} follow those of another attempt, or the failure of their call`)
      if (!completed.some(({ claim }) => claim!.attempt === attempt))
        violation('Q15', `The writes of ${attempt} are committed, but it does not complete its job`)
      this.#committed.set(name, attempt!)
    }
    for (const { name, record } of completed) {
      const { completes, followUp } = plannedJobOf(this.#jobs, record.data)
      const hasFollowUp = added.some((job) => job.record.data === followUpOf(record.data))
      if ((completes && !writes.has(jobEffectPrefix + name)) || (followUp && !hasFollowUp))
        violation('Q15', `Job ${name} is completed without the writes of its transaction`)
    }
    for (const { record, group } of added) {
      const parent = parentOf(record.data)
      if (parent === undefined) continue
      const job = completed.find((each) => each.record.data === parent)
      if (job === undefined) violation('Q15', `The follow-up of job ${parent} is added without completing that job`)
      checker.reach(group !== undefined && group === job?.group ? 'job-followed-in-group' : 'job-followed')
    }
  }
}
