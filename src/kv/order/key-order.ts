/**
 * KeyOrder lets calls proceed in their order of arrival where they conflict, and side by side where they do not. It is
 * a fair read-write lock for each key, on which turns.ts, write-order.ts and commit-round.ts are built.
 *
 * Invariants:
 * 1. A call enters the lines of all its keys at once, so calls never wait for each other in a cycle.
 * 2. Entering and leaving take amortized constant time for each key, however many calls are waiting.
 */

export interface KeyAccess {
  readonly reads: readonly { readonly name: string }[]
  readonly writes: readonly { readonly name: string }[]
}

interface Waiter {
  /** The number of lines in which the call is not first. */
  blocked: number
  readonly onFirst: () => void
}

/** One writer of a key, or consecutive readers. */
interface Position {
  readonly isWrite: boolean
  readonly waiters: Set<Waiter>
  previous: Position | undefined
  next: Position | undefined
}

export class KeyOrder {
  /** The end of each key's line. */
  readonly #last = new Map<string, Position>()

  get isEmpty(): boolean {
    return this.#last.size === 0
  }

  has(name: string): boolean {
    return this.#last.has(name)
  }

  /**
   * Calls `onFirst` when the earlier conflicting calls have left, possibly at once. It must not enter or leave
   * synchronously. Returns an idempotent function with which the call leaves.
   */
  enter({ reads, writes }: KeyAccess, onFirst: () => void): () => void {
    const waiter: Waiter = { blocked: 0, onFirst }
    const positions = new Map<string, Position>()
    for (const { name } of writes) if (!positions.has(name)) positions.set(name, this.#append(name, waiter, true))
    for (const { name } of reads) if (!positions.has(name)) positions.set(name, this.#append(name, waiter, false))
    if (waiter.blocked === 0) onFirst()
    return () => {
      for (const [name, position] of positions) this.#remove(name, waiter, position)
      positions.clear()
    }
  }

  #append(name: string, waiter: Waiter, isWrite: boolean): Position {
    let position = this.#last.get(name)
    if (position === undefined || position.isWrite || isWrite) {
      position = { isWrite, waiters: new Set(), previous: position, next: undefined }
      if (position.previous !== undefined) position.previous.next = position
      this.#last.set(name, position)
    }
    position.waiters.add(waiter)
    if (position.previous !== undefined) waiter.blocked++
    return position
  }

  #remove(name: string, waiter: Waiter, { waiters, previous, next }: Position): void {
    waiters.delete(waiter)
    if (waiters.size > 0) return
    if (next !== undefined) next.previous = previous
    else if (previous !== undefined) this.#last.set(name, previous)
    else this.#last.delete(name)
    if (previous !== undefined) previous.next = next
    else for (const follower of next?.waiters ?? []) if (--follower.blocked === 0) follower.onFirst()
  }
}
