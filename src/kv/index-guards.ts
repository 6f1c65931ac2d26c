/**
 * An index guard makes a store refuse the puts under a view's prefix that do not maintain the view's indexes
 * (docs/internals/indexes.md). This file has what the replicas and their clients share. Keys are Latin-1 strings.
 *
 * Invariants:
 * 1. A guard is only a hint, and the view's catalog decides (views/guards.ts). One guard too many is therefore safe.
 * 2. A guard is lifted only up to a revision of the catalog, so a late request cannot lift that of a later build.
 */
import { lowerBound } from '../base/sorted-keys.js'
import type { WaitOptions } from './kv.js'

/** The protocol version from which replicas keep guards, and clients have their puts checked. */
export const guardProtocolVersion = 5

export interface IndexGuard {
  /** The prefix of the view. */
  readonly prefix: string
  /** The highest revision of the view's catalog for which the guard has been set. */
  readonly revision: number
}

/** The name of a store's getter for its `GuardBackend`. */
export const guardBackend = Symbol('guard backend')

/** Sets or lifts a guard in every shard that can hold keys of its view. */
export type GuardBackend = (guard: IndexGuard, isSet: boolean, wait: WaitOptions) => Promise<unknown>

/** Returns undefined while the store's cluster is below `guardProtocolVersion`. */
export const guardsOf = (store: object): GuardBackend | undefined =>
  (store as { readonly [guardBackend]?: GuardBackend })[guardBackend]

interface Node<Guard> {
  guard: Guard
  /** The longest guard whose prefix starts this one's. */
  parent: Node<Guard> | undefined
}

const prefixOf = ({ guard }: Node<IndexGuard>): string => guard.prefix

/** A set of guards in which a key is looked up with one binary search, however many there are. */
export class GuardSet<Guard extends IndexGuard = IndexGuard> {
  readonly #nodes: Node<Guard>[] = []

  get size(): number {
    return this.#nodes.length
  }

  get all(): Guard[] {
    return this.#nodes.map(({ guard }) => guard)
  }

  /** Returns a guard that a put bypasses. It maintains the indexes of the view whose prefix has `viewLength`, if any. */
  findBypassed(name: string, viewLength = 0): Guard | undefined {
    const node = this.#enclosing(name)
    return (node?.guard.prefix.length === viewLength ? node.parent : node)?.guard
  }

  /** Every prefix of a name is also a prefix of the last guard before that name. */
  #enclosing(name: string): Node<Guard> | undefined {
    const at = lowerBound(this.#nodes, name, prefixOf)
    let node = this.#nodes[at]?.guard.prefix === name ? this.#nodes[at] : at > 0 ? this.#nodes[at - 1] : undefined
    while (node !== undefined && !name.startsWith(node.guard.prefix)) node = node.parent
    return node
  }

  /** Returns whether the set has changed. */
  set(guard: Guard): boolean {
    const parent = this.#enclosing(guard.prefix)
    if (parent?.guard.prefix === guard.prefix) {
      if (parent.guard.revision >= guard.revision) return false
      parent.guard = guard
      return true
    }
    const node = { guard, parent }
    const at = lowerBound(this.#nodes, guard.prefix, prefixOf)
    this.#reparent(at, guard.prefix, parent, node)
    this.#nodes.splice(at, 0, node)
    return true
  }

  /** Returns whether the set has changed. */
  lift({ prefix, revision }: IndexGuard): boolean {
    const at = lowerBound(this.#nodes, prefix, prefixOf)
    const node = this.#nodes[at]
    if (node?.guard.prefix !== prefix || node.guard.revision > revision) return false
    this.#nodes.splice(at, 1)
    this.#reparent(at, prefix, node, node.parent)
    return true
  }

  #reparent(from: number, prefix: string, before: Node<Guard> | undefined, after: Node<Guard> | undefined): void {
    for (let at = from; this.#nodes[at]?.guard.prefix.startsWith(prefix); at++)
      if (this.#nodes[at]!.parent === before) this.#nodes[at]!.parent = after
  }
}
