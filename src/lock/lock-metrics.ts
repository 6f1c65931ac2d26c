/** LockMetrics counts how long the callers of one `Locks` object wait for locks, permits and elections. */
import { Histogram } from '../base/histogram.js'

/** A caller may wait for as long as another one works. */
const waitBoundsMs = [1, 5, 25, 100, 500, 2500, 10_000, 60_000, 300_000, 3600_000]

export class LockMetrics {
  /** The acquisitions in progress. */
  waiting = 0
  /** The acquisitions that have ended, by outcome. `busy` means that the lock was taken and the caller did not wait. */
  readonly waits = {
    acquired: new Histogram(waitBoundsMs),
    busy: new Histogram(waitBoundsMs),
    failed: new Histogram(waitBoundsMs),
  }
}
