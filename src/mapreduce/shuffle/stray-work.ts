/**
 * What a job's functions have left running when they have returned: a timer, a request, a callback that is still to
 * come. A pair that it emits is lost, and an error that it throws ends the thread, maybe under another job. So a task
 * waits a moment for it, and fails when it emits after all.
 *
 * Invariant: a task that leaves nothing running waits for nothing.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { pause } from '../../base/pacer.js'
import { systemRuntime } from '../../base/runtime.js'

/** A connection that is kept open for the next task costs this much, once in each thread. */
const patienceMs = 1000
const pollMs = 20

export const lateEmit =
  'emit was called after the function had returned: it must be `async` and await what it does, or return a promise'

/** For an `emit` that comes so late that its task cannot fail any more. */
export function warnOfLateEmit(): void {
  process.emitWarning(`${lateEmit}. The pair is lost`, { code: 'LATE_EMIT' })
}

export class StrayWork {
  readonly #before = process.getActiveResourcesInfo()

  /** The kinds of what began since and still goes on. */
  #running(): string[] {
    const before = [...this.#before]
    return process.getActiveResourcesInfo().filter((kind) => {
      const known = before.indexOf(kind)
      if (known >= 0) before.splice(known, 1)
      return known < 0
    })
  }

  /**
   * Waits until all has ended that began since this was made. Gives a warning when that takes too long.
   * @throws InvalidArgumentError `LATE_EMIT`
   */
  async settle(wasLate: () => boolean): Promise<string | undefined> {
    let running = this.#running()
    for (let waitedMs = 0; running.length > 0 && !wasLate() && waitedMs < patienceMs; waitedMs += pollMs) {
      await pause(systemRuntime, pollMs)
      running = this.#running()
    }
    if (wasLate()) throw new InvalidArgumentError(lateEmit, 'LATE_EMIT')
    if (running.length === 0) return undefined
    const kinds = [...new Set(running)].join(', ')
    return `something that was not awaited (${kinds}) went on when the functions had returned: what it emits is lost`
  }
}
