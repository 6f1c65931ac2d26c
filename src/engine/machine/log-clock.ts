/**
 * LogClock provides the timestamps that a leader puts on its entries. A state machine's only time is the highest
 * timestamp that it has applied. Time is therefore the same on every replica, and nothing expires until an entry shows
 * that its deadline has passed.
 *
 * Invariants:
 * 1. The log time between two entries never exceeds the real time between their stamping, as measured by the leaders'
 *    clocks. Expiry is therefore never early, despite leader changes, clock jumps and event loop stalls (hazards L4,
 *    D9.63, t1, p6, p10). It may be late, because log time stands still while there is no leader.
 * 2. In each term, a leader starts from the state machine's time. Time that passed under other leaders, or without one,
 *    is not counted.
 * 3. A long gap between two reads counts only up to a limit. It means that the event loop was stalled, and messages
 *    from that period are still waiting in the sockets.
 *
 * Invariant 1 holds because everything in a new leader's log was stamped before its election, and its clock starts from
 * one of those timestamps. The clock is thus never ahead of a timestamp plus the real time since.
 */

/** The most that a gap between two reads counts for. Code that waits for a deadline must read the clock more often. */
export const maxGapMs = 1000

export class LogClock {
  #term = -1
  #timeMs = 0
  #lastReadMs = 0

  /**
   * Returns the timestamp for a new entry, in integer milliseconds. The leader passes its term, its state machine's
   * time, and the time of its monotonic clock.
   */
  read(term: number, machineTimeMs: number, nowMs: number): number {
    if (term === this.#term) {
      this.#timeMs = Math.max(this.#timeMs + Math.min(Math.max(nowMs - this.#lastReadMs, 0), maxGapMs), machineTimeMs)
    } else {
      this.#term = term
      this.#timeMs = machineTimeMs
    }
    this.#lastReadMs = nowMs
    return Math.floor(this.#timeMs)
  }
}
