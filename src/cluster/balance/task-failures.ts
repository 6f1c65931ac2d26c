/**
 * TaskFailures reports the unexpected failures of a control loop's tasks, such as I/O errors. The loop repeats a failed
 * task in a later pass, so a failure never stops the loop and never reaches the application as a rejection.
 *
 * Invariant: a failure that persists is reported once per `repeatAfterMs`.
 */

import { warnOfFailure } from '../../base/background.js'
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import { failureFields } from '../../base/notice-fields.js'
import type { MemberContext } from '../member-context.js'

const repeatAfterMs = 60_000

/** Whether an error is the normal result of an unreachable node or group. Invalid data is not, and may never pass. */
export function isExpected(error: unknown): boolean {
  return error instanceof QuorateError && !(error instanceof CorruptionError)
}

type TaskFailuresOptions = Pick<MemberContext, 'runtime' | 'onNotice'>

export class TaskFailures {
  readonly #activity: string
  readonly #context: TaskFailuresOptions
  #quietUntilMs = Number.NEGATIVE_INFINITY

  /** `activity` is the subject of the warning, such as "moving a shard". */
  constructor(activity: string, context: TaskFailuresOptions) {
    this.#activity = activity
    this.#context = context
  }

  /** Reports an error, unless it is expected. */
  report(error: unknown): void {
    const { runtime, onNotice } = this.#context
    if (isExpected(error) || runtime.nowMs() < this.#quietUntilMs) return
    this.#quietUntilMs = runtime.nowMs() + repeatAfterMs
    warnOfFailure(error)
    onNotice(
      'warn',
      `${this.#activity} failed and will be retried: ${messageOf(error)}`,
      failureFields('BACKGROUND_FAILURE', error),
    )
  }
}
