/**
 * An index guard makes a store refuse the puts under a view's prefix that do not maintain the view's indexes
 * (docs/internals/indexes.md). This file has what the replicas and their clients share. Keys are Latin-1 strings.
 *
 * Invariants:
 * 1. A guard is only a hint, and the view's catalog decides (view/indexes/guards.ts). One guard too many is therefore
 *    safe.
 * 2. A guard is lifted only up to a revision of the catalog, so a late request cannot lift that of a later build.
 */

export interface IndexGuard {
  /** The prefix of the view. */
  readonly prefix: string
  /** The highest revision of the view's catalog for which the guard has been set. */
  readonly revision: number
}

/** A set of guards in which the time to look up a key does not depend on their number. */
export class GuardSet<Guard extends IndexGuard = IndexGuard> {
  readonly #guards = new Map<string, Guard>()
  /** For each length, how many prefixes end in each character. Most end in a separator, of which a key has few. */
  readonly #endings = new Map<number, Map<number, number>>()

  get size(): number {
    return this.#guards.size
  }

  get all(): Guard[] {
    return [...this.#guards.values()]
  }

  /**
   * Returns the longest guard that a put bypasses. The put maintains the indexes of the view whose prefix has
   * `viewLength`, if any.
   */
  findBypassed(name: string, viewLength = 0): Guard | undefined {
    let found: Guard | undefined
    for (const [length, endings] of this.#endings) {
      if (length > name.length || length === viewLength || !endings.has(name.charCodeAt(length - 1))) continue
      if (length > (found?.prefix.length ?? 0)) found = this.#guards.get(name.slice(0, length)) ?? found
    }
    return found
  }

  /** Returns whether the set has changed. */
  set(guard: Guard): boolean {
    const before = this.#guards.get(guard.prefix)
    if (before !== undefined && before.revision >= guard.revision) return false
    if (before === undefined) this.#count(guard.prefix, 1)
    this.#guards.set(guard.prefix, guard)
    return true
  }

  /** Returns whether the set has changed. */
  lift({ prefix, revision }: IndexGuard): boolean {
    const before = this.#guards.get(prefix)
    if (before === undefined || before.revision > revision) return false
    this.#count(prefix, -1)
    return this.#guards.delete(prefix)
  }

  #count(prefix: string, change: number): void {
    const endings = this.#endings.getOrInsertComputed(prefix.length, () => new Map<number, number>())
    const last = prefix.charCodeAt(prefix.length - 1)
    const count = (endings.get(last) ?? 0) + change
    if (count > 0) endings.set(last, count)
    else endings.delete(last)
    if (endings.size === 0) this.#endings.delete(prefix.length)
  }
}
