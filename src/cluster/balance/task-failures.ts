/**
 * TaskFailures reports the unexpected failures of a control loop's tasks, such as I/O errors. The loop repeats a failed
 * task in a later pass, so a failure never stops the loop and never reaches the application as a rejection.
 *
 * Invariant: a failure that persists is reported once per `repeatAfterMs`.
 */

import { warnOfFailure } from '../../base/background.js'
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'

export interface TaskFailuresOptions {
  readonly runtime: Runtime
  /** Passes a warning to the node's logger and status. */
  readonly onWarning?: (text: string) => void
}

const repeatAfterMs = 60_000

/** Whether an error is the normal result of an unreachable node or group. Invalid data is not, and may never pass. */
export function isExpected(error: unknown): boolean {
  return error instanceof QuorateError && !(error instanceof CorruptionError)
}

export class TaskFailures {
  readonly #activity: string
  readonly #options: TaskFailuresOptions
  #quietUntilMs = Number.NEGATIVE_INFINITY

  /** `activity` is the subject of the warning, such as "moving a shard". */
  constructor(activity: string, options: TaskFailuresOptions) {
    this.#activity = activity
    this.#options = options
  }

  /** Reports an error, unless it is expected. */
  report(error: unknown): void {
    const { runtime, onWarning } = this.#options
    if (isExpected(error) || runtime.nowMs() < this.#quietUntilMs) return
    this.#quietUntilMs = runtime.nowMs() + repeatAfterMs
    warnOfFailure(error)
    onWarning?.(`${this.#activity} failed and will be retried: ${messageOf(error)}`)
  }
}
