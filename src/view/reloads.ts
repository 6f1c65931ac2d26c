/** Reloads warns when a follower or a mirror keeps loading its range again, because it cannot catch up. */
import { CompactedError, messageOf, QuorateError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { warnOnce } from '../base/warn-once.js'

/** A copy that has followed its range for this long after a load has caught up. */
const caughtUpMs = 10 * 60_000

/** The errors that report a reverted store. They say nothing about the speed of the copy. */
export const revertErrors = new WeakSet<Error>()

export class Reloads {
  readonly #runtime: Runtime
  readonly #subject: string
  #hasFallenBehind = false
  #loadedAtMs: number | null = null

  constructor(runtime: Runtime, call: 'follow' | 'mirror', prefix: string) {
    this.#runtime = runtime
    this.#subject = `${call}() of the view ${JSON.stringify(prefix)}`
  }

  onLoaded(): void {
    this.#loadedAtMs = this.#runtime.nowMs()
  }

  /** One such error may come from an old cursor or an outage, so only the second in a row causes the warning. */
  onFailure(error: unknown): void {
    if (!(error instanceof CompactedError || (error instanceof QuorateError && error.code === 'SNAPSHOT_LOST'))) return
    if (revertErrors.has(error)) return
    const hadCaughtUp = this.#loadedAtMs !== null && this.#runtime.nowMs() - this.#loadedAtMs > caughtUpMs
    if (this.#hasFallenBehind && !hadCaughtUp)
      warnOnce(
        'QUORATE_FALLING_BEHIND',
        `${this.#subject} cannot catch up with the writers, and keeps starting over: do less work for each entry, choose a smaller range, or raise tuning.historyBytes and tuning.oldVersionBytes`,
        messageOf(error),
      )
    this.#hasFallenBehind = true
    this.#loadedAtMs = null
  }
}
