/** The functions that the counting jobs share. They add up the values of each key. */
export const sum = {
  unordered: true,
  streamValues: true as const,
  combine: (left: number, right: number): number => left + right,
  reduce(_key: string, counts: Iterable<number>): number {
    let total = 0
    for (const count of counts) total += count
    return total
  },
}
