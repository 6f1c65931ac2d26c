/** Finds the sets of calls that have to share a commit queue, because conflicts connect them. */
import { getOrCreate } from '../../base/get-or-create.js'
import type { KeyAccess } from './key-order.js'

/**
 * Divides calls into sets that have no conflict with each other, not even through one of the `earlier` calls. Each set
 * keeps the order of `calls`. A key that is only read connects nothing.
 */
export function relatedCalls<Call extends { readonly footprint: KeyAccess }>(
  calls: readonly Call[],
  earlier: readonly KeyAccess[],
): Call[][] {
  const accesses = [...calls.map(({ footprint }) => footprint), ...earlier]
  const writerOf = new Map<string, number>()
  for (const [at, { writes }] of accesses.entries()) for (const { name } of writes) writerOf.set(name, at)
  // A disjoint-set forest over the positions in `accesses`, with path halving.
  const parents = accesses.map((_, at) => at)
  const rootOf = (start: number) => {
    let at = start
    for (; parents[at] !== at; at = parents[at]!) parents[at] = parents[parents[at]!]!
    return at
  }
  for (const [at, { reads, writes }] of accesses.entries())
    for (const { name } of [...reads, ...writes]) parents[rootOf(at)] = rootOf(writerOf.get(name) ?? at)
  const sets = new Map<number, Call[]>()
  for (const [at, call] of calls.entries()) getOrCreate(sets, rootOf(at), () => []).push(call)
  return [...sets.values()]
}
