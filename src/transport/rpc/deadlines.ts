/**
 * Deadlines tracks many timeouts with few timers. Entries with the same duration form one list, ordered by expiry, with
 * one timer for its head, so adding and removing take constant time. This is the scheme with one list per interval from
 * Varghese and Lauck, "Hashed and hierarchical timing wheels", which Node's own timers also use.
 *
 * Invariants:
 * 1. Durations are rounded up to one of 16 steps per power of two, so that there are few lists.
 * 2. An entry is in at most one list.
 * 3. An entry expires once. It is never early, and is late by at most 1/16 of its duration plus the timer's resolution.
 */
import type { Cancel, Runtime } from '../../base/runtime.js'

class List {
  readonly durationMs: number
  head: Deadline | null = null
  tail: Deadline | null = null
  cancel: Cancel | null = null

  constructor(durationMs: number) {
    this.durationMs = durationMs
  }
}

/** The base class of entries that can expire. Only Deadlines may modify the fields. */
export abstract class Deadline {
  /** @internal */ expiresAtMs = 0
  /** @internal */ list: List | null = null
  /** @internal */ previousEntry: Deadline | null = null
  /** @internal */ nextEntry: Deadline | null = null
  /** Called once when the deadline has passed. */
  abstract expire(): void
}

/** The longest delay that a timer supports. */
const maxTimerMs = 2 ** 31 - 1

function roundUp(durationMs: number): number {
  const step = 2 ** Math.max(0, Math.floor(Math.log2(durationMs)) - 4)
  return Math.ceil(durationMs / step) * step
}

export class Deadlines {
  readonly #runtime: Runtime
  readonly #lists = new Map<number, List>()
  #lastDurationMs = -1
  #lastRoundedMs = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** Schedules the entry to expire after `durationMs`. With Infinity it never expires. */
  add(entry: Deadline, durationMs: number): void {
    if (durationMs === Number.POSITIVE_INFINITY) return
    if (durationMs !== this.#lastDurationMs) {
      this.#lastDurationMs = durationMs
      this.#lastRoundedMs = roundUp(Math.max(1, durationMs))
    }
    const rounded = this.#lastRoundedMs
    let list = this.#lists.get(rounded)
    if (list === undefined) {
      list = new List(rounded)
      this.#lists.set(rounded, list)
    }
    entry.list = list
    entry.expiresAtMs = this.#runtime.nowMs() + rounded
    entry.previousEntry = list.tail
    entry.nextEntry = null
    if (list.tail === null) list.head = entry
    else list.tail.nextEntry = entry
    list.tail = entry
    if (list.cancel === null) this.#arm(list, rounded)
  }

  remove(entry: Deadline): void {
    const list = entry.list
    if (list === null) return
    if (entry.previousEntry === null) list.head = entry.nextEntry
    else entry.previousEntry.nextEntry = entry.nextEntry
    if (entry.nextEntry === null) list.tail = entry.previousEntry
    else entry.nextEntry.previousEntry = entry.previousEntry
    entry.list = null
    entry.previousEntry = null
    entry.nextEntry = null
  }

  #arm(list: List, delayMs: number): void {
    list.cancel = this.#runtime.schedule(Math.min(delayMs, maxTimerMs), () => this.#fire(list))
  }

  #fire(list: List): void {
    list.cancel = null
    const nowMs = this.#runtime.nowMs()
    for (let entry = list.head; entry !== null && entry.expiresAtMs <= nowMs; entry = list.head) {
      this.remove(entry)
      entry.expire()
    }
    // expire() may have added an entry to this list and started its timer.
    if (list.cancel !== null) return
    if (list.head === null) this.#lists.delete(list.durationMs)
    else this.#arm(list, Math.max(1, list.head.expiresAtMs - nowMs))
  }

  /** Removes all entries and cancels all timers. */
  clear(): void {
    for (const list of this.#lists.values()) {
      list.cancel?.()
      for (let entry = list.head; entry !== null; entry = list.head) this.remove(entry)
    }
    this.#lists.clear()
  }
}
