/**
 * Bounds a wait for work that a hung disk would block forever.
 *
 * Invariants:
 * 1. The limit is on the time without progress, so a disk that is only slow never reaches it.
 * 2. Time is counted in polls, so a pause of the process does not count.
 * 3. At most one check is in flight, because a check may hang too.
 */
import { QuorateError } from './errors.js'
import type { Runtime } from './runtime.js'

/** With the other steps of closing, this stays within the 30 seconds that Kubernetes allows after SIGTERM. */
export const maxStallMs = 10_000
const pollMs = 500

export interface DiskWait {
  readonly runtime: Runtime
  /** The data directory, for the error message. */
  readonly location: string
  /** Resolves to whether there was progress since the previous check. A rejection is a response, and counts too. */
  readonly checkProgress: () => Promise<boolean>
  /** For how long the disk has been stalled before the wait. It counts for up to half of the limit. */
  readonly stalledForMs?: number
}

/** Settles as `work` does, or rejects with `DISK_STALLED` after `maxStallMs` without progress. The work continues. */
export function unlessStalled(work: Promise<unknown>, wait: DiskWait): Promise<void> {
  const { runtime, location, checkProgress } = wait
  let stalledMs = Math.min(wait.stalledForMs ?? 0, maxStallMs / 2)
  let isChecking = false
  const onChecked = (hasProgressed: boolean) => {
    isChecking = false
    if (hasProgressed) stalledMs = 0
  }
  return new Promise((resolve, reject) => {
    const poll = () => {
      stalledMs += pollMs
      if (stalledMs > maxStallMs) return reject(stallError(location))
      cancel = runtime.schedule(pollMs, poll)
      if (isChecking) return
      isChecking = true
      checkProgress().then(onChecked, () => onChecked(true))
    }
    let cancel = runtime.schedule(pollMs, poll)
    work.finally(() => cancel()).then(() => resolve(), reject)
  })
}

function stallError(location: string): QuorateError {
  return new QuorateError(
    'DISK_STALLED',
    `Closing has stopped waiting for the disk of ${location}, which made no progress for ${maxStallMs} ms. The directory stays locked until the disk responds: repair the disk, or end the process with SIGKILL`,
    false,
  )
}
