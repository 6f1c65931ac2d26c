/** What jobs that count have in common: a key's values are added up. */
export const sum = {
  unordered: true,
  combine: (left: number, right: number): number => left + right,
  reduce(_key: string, counts: Iterable<number>): number {
    let total = 0
    for (const count of counts) total += count
    return total
  },
}
