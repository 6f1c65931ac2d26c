/**
 * LogActivity decides when the Raft log is quiet, and may delete its spare segments. Creating them again costs as much
 * as filling them, so a pause between two bursts must not count.
 *
 * Invariant: where space is wanted, because it is low or data has just been deleted, a few seconds are enough.
 */

/** The log is busy while its recent writes exceed this size. */
const busyBytes = 64 * 1024
const patienceSeconds = 300

export class LogActivity {
  /** The bytes written, halved every second. */
  #recentBytes = 0
  #secondsSinceBusy = Number.POSITIVE_INFINITY
  #secondsSinceShrunk = Number.POSITIVE_INFINITY

  onWrite(bytes: number): void {
    this.#recentBytes += bytes
  }

  /** Called when most of a group's state has been deleted. */
  onShrunk(): void {
    this.#secondsSinceShrunk = 0
  }

  /** Called once a second. */
  isQuietAfterSecond(isSpaceLow: boolean): boolean {
    this.#secondsSinceBusy = this.#recentBytes < busyBytes ? this.#secondsSinceBusy + 1 : 0
    this.#recentBytes /= 2
    const wantsSpace = this.#secondsSinceShrunk++ < patienceSeconds || isSpaceLow
    return this.#secondsSinceBusy > (wantsSpace ? 0 : patienceSeconds)
  }
}
