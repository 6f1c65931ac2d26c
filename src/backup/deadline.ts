/** When a backup or a restore must end: by the caller's signal, or after a time. */
import { UnavailableError } from '../base/errors.js'
import type { Cancel, Runtime } from '../base/runtime.js'

export interface Ending {
  /** Ends the call; the writable of a backup is destroyed then. */
  readonly signal?: AbortSignal | undefined
  /** Ends the call after so long. Default: never. */
  readonly timeoutMs?: number | undefined
}

/** One signal for both. `what` was not done by then. */
export function endingOf(
  { signal, timeoutMs }: Ending,
  runtime: Runtime,
  what: string,
): { readonly signal: AbortSignal; readonly cancel: Cancel } {
  const late = new AbortController()
  const cancel =
    timeoutMs === undefined
      ? () => {}
      : runtime.schedule(timeoutMs, () => late.abort(new UnavailableError(`${what} within ${timeoutMs} ms`, 'TIMEOUT')))
  return { signal: signal === undefined ? late.signal : AbortSignal.any([signal, late.signal]), cancel }
}
