/**
 * Background work is work that no caller awaits. Node.js ends the process on an unhandled rejection, so a failure of
 * such work must be reported in another way. `test/unheld-promises.test.ts` finds the promises that need this.
 */

import { messageOf } from './errors.js'
import { oneLine, printableLines } from './printable.js'

/** The code of the process warning that reports a failure of background work. */
export const backgroundWarningCode = 'QUORATE_BACKGROUND'

/** Lets work continue without a caller. If it fails, the error becomes a process warning. */
export function inBackground(work: PromiseLike<unknown> | undefined): void {
  work?.then(undefined, warnOfFailure)
}

/** Calls a callback of the application. An exception or a rejection from it becomes a process warning. */
export function notify(callback: () => unknown): void {
  inBackground((async () => callback())())
}

/** Reports a failure of background work as a process warning. */
export function warnOfFailure(error: unknown): void {
  const message = oneLine(messageOf(error))
  let detail = ''
  try {
    detail = printableLines(String((error as Error | null)?.stack ?? ''))
  } catch {
    // An application's callback can throw anything, including an object that has no string form.
  }
  process.emitWarning(`quorate: background work failed: ${message}`, { code: backgroundWarningCode, detail })
}
