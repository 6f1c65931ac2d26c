/**
 * NextWrite collects the work of all groups for the next log write.
 *
 * Invariant: everything that a group produced since the last write is merged into one piece of work, so entries that
 * were truncated in the meantime are never written.
 */
import { entryBytes } from '../raft/log.js'
import { mergeWork } from '../raft/persistence.js'
import type { Entry, PersistWork } from '../raft/types.js'
import type { GroupWork, LogBase } from './storage/log/log-store.js'

export const bytesOf = (entries: readonly Entry[]): number => entries.reduce((sum, each) => sum + entryBytes(each), 0)

export class NextWrite {
  #works = new Map<number, PersistWork>()
  /** The new log base of each group that is to be compacted. */
  readonly #compactions = new Map<number, LogBase>()
  /** The size of the entries that were added since the work was last taken. */
  bytes = 0

  get isEmpty(): boolean {
    return this.#works.size === 0 && this.#compactions.size === 0
  }

  add(group: number, work: PersistWork): void {
    for (const entry of work.entries) this.bytes += entryBytes(entry)
    const before = this.#works.get(group)
    this.#works.set(group, before === undefined ? work : mergeWork(before, work))
  }

  /** The size of a group's entries. */
  bytesOf(group: number): number {
    return bytesOf(this.#works.get(group)?.entries ?? [])
  }

  compact(group: number, compactTo: LogBase): void {
    this.#compactions.set(group, compactTo)
  }

  /** Discards the work of a group whose replica was removed. */
  forget(group: number): void {
    this.#works.delete(group)
    this.#compactions.delete(group)
    if (this.#works.size === 0) this.bytes = 0
  }

  /** Removes and returns all work and compactions, with one item per group. */
  take(): GroupWork[] {
    return this.#withCompactions(this.takeWork())
  }

  /** Like `take`, but it leaves the persist work of the groups that `passes` refuses. */
  takeSome(passes: (group: number, bytes: number) => boolean): GroupWork[] {
    const works: GroupWork[] = []
    for (const [group, work] of this.#works) {
      const bytes = bytesOf(work.entries)
      if (!passes(group, bytes)) continue
      works.push({ group, work })
      this.#works.delete(group)
      this.bytes = this.#works.size === 0 ? 0 : this.bytes - bytes
    }
    return this.#withCompactions(works)
  }

  #withCompactions(works: GroupWork[]): GroupWork[] {
    if (this.#compactions.size === 0) return works
    for (const [group, compactTo] of this.#compactions) {
      const at = works.findIndex((other) => other.group === group)
      if (at < 0) works.push({ group, work: null, compactTo })
      else works[at] = { ...works[at]!, compactTo }
    }
    this.#compactions.clear()
    return works
  }

  /** Removes and returns the persist work, and leaves the compactions. */
  takeWork(): GroupWork[] {
    // `Array.from` calls into V8's runtime, which costs about 1% of a small write.
    const works: GroupWork[] = []
    for (const [group, work] of this.#works) works.push({ group, work })
    this.#works = new Map()
    this.bytes = 0
    return works
  }
}
