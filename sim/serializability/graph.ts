/**
 * The dependency graph of a history, and the search for a short cycle in it.
 *
 * The first nodes are the transactions. A *junction* is an extra node that stands for the edges from everything that
 * reaches it to everything that it reaches, which keeps the graph linear in the size of the history. Junctions form
 * no cycle among themselves, and never appear in a result. Nothing here recurses.
 */

export type EdgeKind = 'write-write' | 'write-read' | 'read-write' | 'real-time'

export interface Edge {
  readonly from: number
  readonly to: number
  readonly kind: EdgeKind
  /** Null for a real-time edge. */
  readonly key: string | null
}

/** Each start costs one search of the graph, and only makes the report shorter. */
const MAX_STARTS = 20

export class DependencyGraph {
  readonly #transactions: number
  readonly #edges: Edge[][]

  constructor(transactions: number) {
    this.#transactions = transactions
    this.#edges = Array.from({ length: transactions }, () => [])
  }

  addJunction(): number {
    return this.#edges.push([]) - 1
  }

  /** A transaction's dependencies on itself are dropped. */
  add(from: number, to: number, kind: EdgeKind, key: string | null): void {
    if (from !== to) this.#edges[from]!.push({ from, to, kind, key })
  }

  /** Returns a cycle that uses only edges of the given kinds, or null if there is none. */
  findCycle(kinds: readonly EdgeKind[]): Edge[] | null {
    const starts = this.#nodesOfAnyCycle(kinds).filter((node) => node < this.#transactions)
    const cycles = starts.slice(-MAX_STARTS).map((start) => this.#shortestCycleThrough(start, kinds))
    return cycles.sort((a, b) => a.length - b.length)[0] ?? null
  }

  /** A depth-first search. An edge to a node on the current path closes a cycle. */
  #nodesOfAnyCycle(kinds: readonly EdgeKind[]): number[] {
    const followed = new Uint32Array(this.#edges.length)
    const isOnPath = new Uint8Array(this.#edges.length)
    for (let root = 0; root < this.#edges.length; root++) {
      const path = [root]
      while (path.length > 0) {
        const node = path.at(-1)!
        const edge = this.#edges[node]![followed[node]!++]
        isOnPath[node] = edge === undefined ? 0 : 1
        if (edge === undefined) path.pop()
        else if (!kinds.includes(edge.kind)) continue
        else if (isOnPath[edge.to]) return path.slice(path.indexOf(edge.to))
        else path.push(edge.to)
      }
    }
    return []
  }

  /** A breadth-first search in which junctions have no length. `start` must lie on a cycle. */
  #shortestCycleThrough(start: number, kinds: readonly EdgeKind[]): Edge[] {
    const reachedBy = new Map<number, Edge>()
    const queue = [start]
    for (const from of queue) {
      const sources = [from]
      for (const source of sources) {
        for (const edge of this.#edges[source]!) {
          if (!kinds.includes(edge.kind) || reachedBy.has(edge.to)) continue
          reachedBy.set(edge.to, { ...edge, from })
          ;(edge.to < this.#transactions ? queue : sources).push(edge.to)
        }
      }
      if (reachedBy.has(start)) break
    }
    const cycle = [reachedBy.get(start)!]
    while (cycle[0]!.from !== start) cycle.unshift(reachedBy.get(cycle[0]!.from)!)
    return cycle
  }
}
