/**
 * Detects stray work: a timer, request or callback that a job's functions left pending when they returned. A pair that
 * stray work emits is lost, and an error that it throws ends the thread, possibly during another job. A task therefore
 * waits briefly for stray work, and fails if it emits.
 *
 * Invariant: a task that leaves nothing pending does not wait.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { systemRuntime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'

/** The longest wait. A connection that is kept open for later tasks costs this much time, once in each thread. */
const maxWaitMs = 1000
const pollMs = 20

export const lateEmitMessage =
  'emit was called after the function had returned: make the function `async` and await its work, or return a promise'

/** Warns of an `emit` that comes too late to fail its task. */
export function warnOfLateEmit(): void {
  process.emitWarning(`${lateEmitMessage}. The pair is lost`, { code: 'LATE_EMIT' })
}

export class StrayWork {
  readonly #before = process.getActiveResourcesInfo()

  /** Returns the types of the resources that became active after construction and still are. */
  #running(): string[] {
    const before = [...this.#before]
    return process.getActiveResourcesInfo().filter((kind) => {
      const known = before.indexOf(kind)
      if (known >= 0) before.splice(known, 1)
      return known < 0
    })
  }

  /**
   * Waits until all work that started after construction has ended. Returns a warning if the wait times out.
   * @throws InvalidArgumentError `LATE_EMIT`
   */
  async settle(wasLate: () => boolean): Promise<string | undefined> {
    let running = this.#running()
    for (let waitedMs = 0; running.length > 0 && !wasLate() && waitedMs < maxWaitMs; waitedMs += pollMs) {
      await pause(systemRuntime, pollMs)
      running = this.#running()
    }
    if (wasLate()) throw new InvalidArgumentError(lateEmitMessage, 'LATE_EMIT')
    if (running.length === 0) return undefined
    const kinds = [...new Set(running)].join(', ')
    return `Work that was not awaited (${kinds}) outlived the job's functions: anything it emits is lost`
  }
}
