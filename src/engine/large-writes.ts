/**
 * LargeWrites tells a disk that is busy with a large log write from one that has stalled. One entry cannot be written in
 * parts, and all groups wait for it. If that deposed their leaders each time, a shard move would restart without end.
 *
 * Invariant: a write gets extra time only if the last two large writes have both needed it. A quick disk
 * that hangs is therefore detected as soon as without this rule.
 */

/** The duration of a smaller write says more about the latency of the disk than about its speed. */
const largeBytes = 512 * 1024
const maxBusyMs = 60_000

export class LargeWrites {
  #msPerByte = 0
  #lastMsPerByte = 0
  #busyUntilMs = 0

  /** Records the start of a write, and returns the function that records its end. */
  start(bytes: number, startedMs: number, electionTimeoutMs: number): ((endedMs: number) => void) | undefined {
    if (bytes < largeBytes) return undefined
    this.#busyUntilMs = Math.max(this.#busyUntilMs, startedMs + Math.min(2 * bytes * this.#msPerByte, maxBusyMs))
    return (endedMs) => {
      const msPerByte = (endedMs - startedMs) / bytes
      this.#msPerByte = Math.min(msPerByte, this.#lastMsPerByte)
      this.#lastMsPerByte = msPerByte
      // The writes that have waited for this one start only now.
      this.#busyUntilMs = endedMs + electionTimeoutMs
    }
  }

  isBusy(nowMs: number): boolean {
    return nowMs < this.#busyUntilMs
  }
}
