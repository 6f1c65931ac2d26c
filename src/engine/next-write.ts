/**
 * NextWrite: what the log is to write next, of all groups.
 *
 * Invariant: what a group produced since the last write is one piece of work: what was cut meanwhile is never written.
 */
import { mergeWork } from '../raft/persistence.js'
import type { PersistWork } from '../raft/types.js'
import type { GroupWork, LogBase } from './storage/log/log-store.js'

export class NextWrite {
  #works = new Map<number, PersistWork>()
  /** Where the logs of groups are to start. */
  readonly #compactions = new Map<number, LogBase>()

  get isEmpty(): boolean {
    return this.#works.size === 0 && this.#compactions.size === 0
  }

  add(group: number, work: PersistWork): void {
    const before = this.#works.get(group)
    this.#works.set(group, before === undefined ? work : mergeWork(before, work))
  }

  compact(group: number, compactTo: LogBase): void {
    this.#compactions.set(group, compactTo)
  }

  /** A group's replica is gone. */
  forget(group: number): void {
    this.#works.delete(group)
    this.#compactions.delete(group)
  }

  /** Takes out all that there is, each group once. */
  take(): GroupWork[] {
    const works = this.takeWork()
    if (this.#compactions.size === 0) return works
    for (const [group, compactTo] of this.#compactions) {
      const at = works.findIndex((other) => other.group === group)
      if (at < 0) works.push({ group, work: null, compactTo })
      else works[at] = { ...works[at]!, compactTo }
    }
    this.#compactions.clear()
    return works
  }

  /** Takes out what replicas have put out, and leaves what is to be compacted. */
  takeWork(): GroupWork[] {
    const works = Array.from(this.#works, ([group, work]) => ({ group, work }))
    this.#works = new Map()
    return works
  }
}
