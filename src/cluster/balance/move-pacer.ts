/**
 * MovePacer decides how fast a node copies and purges shards. Both go through the groups' logs in parts, and callers
 * wait behind each part.
 *
 * Invariants:
 * 1. Parts are large only while callers leave the node headroom, and while the receiving group commits them quickly.
 * 2. After each part, the callers get their share of the node's time (engine/caller-load.ts).
 * 3. The handover of a shard, during which it cannot be written, does not queue behind this node's parts. Neither waits
 *    for the other longer than `maxWaitMs`, so an unresponsive group cannot stop the moves to other groups.
 */

import type { Runtime } from '../../base/runtime.js'
import { pause, Waiters } from '../../base/waiting.js'
import type { CallerLoad } from '../../engine/caller-load.js'

export const minPartBytes = 32 * 1024
const maxPartBytes = 256 * 1024
/** Parts grow until they take about this long, which keeps them far from the timeout of a step on a slow link. */
const targetPartMs = 250
const maxWaitMs = 2 * targetPartMs

const clampPart = (bytes: number): number => Math.min(Math.max(bytes, minPartBytes), maxPartBytes)

export class MovePacer {
  readonly #runtime: Runtime
  readonly #load: Pick<CallerLoad, 'headroom' | 'pauseMsAfter'>
  readonly #signal: AbortSignal
  /** By group: the size of the next part for its log, as far as its speed is concerned. */
  readonly #partBytes = new Map<number, number>()
  readonly #parts: Activity
  readonly #handovers: Activity

  constructor(runtime: Runtime, load: Pick<CallerLoad, 'headroom' | 'pauseMsAfter'>, signal: AbortSignal) {
    this.#runtime = runtime
    this.#load = load
    this.#signal = signal
    this.#parts = new Activity(runtime)
    this.#handovers = new Activity(runtime)
  }

  /** Returns the size of the next part for a group's log. */
  partBytes(group: number): number {
    return clampPart(Math.min(this.#partBytes.get(group) ?? 0, maxPartBytes * this.#load.headroom ** 2))
  }

  /** Commits one part of `bytes` in a group's log, and resolves when the next part may follow. */
  async part(group: number, bytes: number, commit: () => Promise<unknown>): Promise<void> {
    await this.#handovers.waitUntilIdle()
    const startedMs = this.#runtime.nowMs()
    try {
      await this.#parts.run(commit)
    } catch (error) {
      this.#partBytes.delete(group)
      throw error
    }
    const durationMs = this.#runtime.nowMs() - startedMs
    const before = this.#partBytes.get(group) ?? minPartBytes
    // A small part that was quick does not show that a larger one would be.
    const next =
      durationMs > targetPartMs ? before / 2 : Math.max(before, bytes * Math.min(2, targetPartMs / durationMs))
    this.#partBytes.set(group, clampPart(next))
    const pauseMs = this.#load.pauseMsAfter(durationMs)
    if (pauseMs > 0) await pause(this.#runtime, pauseMs, this.#signal)
  }

  /** Runs the last steps of a move once the parts in flight have committed, and holds back further parts meanwhile. */
  handOver(steps: () => Promise<void>): Promise<void> {
    return this.#handovers.run(async () => {
      await this.#parts.waitUntilIdle()
      await steps()
    })
  }
}

/** Counts the running tasks of one kind. */
class Activity {
  readonly #runtime: Runtime
  readonly #waiters = new Waiters()
  #running = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  async run(task: () => Promise<unknown>): Promise<void> {
    this.#running++
    try {
      await task()
    } finally {
      if (--this.#running === 0) this.#waiters.wakeAll()
    }
  }

  /** Resolves when no task is running, or after `maxWaitMs`. */
  async waitUntilIdle(): Promise<void> {
    if (this.#running > 0) await this.#waiters.wait(this.#runtime, maxWaitMs)
  }
}
