/**
 * Background writers that each overwrite one key continuously and time every write. They measure how long writes stall
 * when a leader dies, and detect an acknowledged write that was lost or applied twice.
 *
 * 1. Each writer has one write in flight at a time.
 * 2. No one else writes its key, so the returned version must equal the number of its writes. A lower version means a
 *    lost write, and a higher one a duplicate.
 */
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import type { KV } from 'quorate'

/**
 * The pause between one writer's writes: short enough to detect a stall of a few tens of milliseconds, and long enough
 * to leave the disk to the jobs.
 */
const pauseMs = 10

export interface ProbeSummary {
  readonly writes: number
  /** The highest latency of a write that completed before the kill. */
  readonly baselineMs: number
  /** The highest latency of a write that completed after the kill, which is how long its key was unavailable. */
  readonly stallMs: number
}

export class WriteProbe {
  readonly #kv: KV
  readonly #keys: readonly string[]
  readonly #stop = new AbortController()
  #running: Promise<void>[] = []
  #writes = 0
  #killedAtMs = Number.POSITIVE_INFINITY
  #baselineMs = 0
  #stallMs = 0
  #failure: unknown

  /** Each writer has its own key. The keys hash to different shards, so together the writers reach every group. */
  constructor(kv: KV, writers: number) {
    this.#kv = kv
    this.#keys = Array.from({ length: writers }, (_, number) => `probe/${number}`)
  }

  start(): void {
    this.#running = this.#keys.map((key) =>
      this.#write(key).catch((error: unknown) => {
        this.#failure ??= error
      }),
    )
  }

  /** Records the time of the kill. Call it immediately before sending the signal. */
  markKill(): void {
    this.#killedAtMs = performance.now()
  }

  /** Stops the writers. Rejects if any of them saw an error or an unexpected version. */
  async stop(): Promise<ProbeSummary> {
    this.#stop.abort()
    await Promise.all(this.#running)
    if (this.#failure !== undefined) throw this.#failure
    return { writes: this.#writes, baselineMs: this.#baselineMs, stallMs: this.#stallMs }
  }

  async #write(key: string): Promise<void> {
    for (let count = 1; !this.#stop.signal.aborted; count++) {
      const startedMs = performance.now()
      const { version } = await this.#kv.put(key, String(count), { timeoutMs: 30_000 })
      const endedMs = performance.now()
      if (version !== count)
        throw new Error(
          `Write ${count} of ${key} returned version ${version}: a write was ${version < count ? 'lost' : 'applied twice'}`,
        )
      this.#writes += 1
      if (endedMs < this.#killedAtMs) this.#baselineMs = Math.max(this.#baselineMs, endedMs - startedMs)
      else this.#stallMs = Math.max(this.#stallMs, endedMs - startedMs)
      await sleep(pauseMs)
    }
  }
}
