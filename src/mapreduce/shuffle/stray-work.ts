/**
 * Detects stray work: a timer, request or callback that a job's functions left pending when they returned. A pair that
 * stray work emits is lost, and an error that it throws ends the thread, possibly during another job. A task therefore
 * waits briefly for stray work, and fails if that emits or does not end.
 *
 * Invariant: a task that leaves nothing pending does not wait.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { keepProcessAlive, systemRuntime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'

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
   * Waits until all work that started after construction has ended.
   * @throws InvalidArgumentError `LATE_EMIT`
   */
  async settle(wasLate: () => boolean): Promise<void> {
    let running = this.#running()
    for (let waitedMs = 0; running.length > 0 && !wasLate() && waitedMs < maxWaitMs; waitedMs += pollMs) {
      await pause(systemRuntime, pollMs).finally(keepProcessAlive())
      running = this.#running()
    }
    if (wasLate()) throw new InvalidArgumentError(lateEmitMessage, 'LATE_EMIT')
    if (running.length === 0) return
    throw new InvalidArgumentError(
      `work that was not awaited (${[...new Set(running)].join(', ')}) is still running, so anything that it emits ` +
        'would be lost: await it. If it is a connection that stays open, open it when the module loads, or unref() it',
      'LATE_EMIT',
    )
  }
}
