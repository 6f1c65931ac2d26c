/** What the tests of a queue's limits share. */

/** Returns the highest number of the ascending times that fall into any period. */
export function mostWithin(timesMs: readonly number[], periodMs: number): number {
  let [most, first] = [0, 0]
  for (const [last, timeMs] of timesMs.entries()) {
    while (timeMs - timesMs[first]! >= periodMs) first++
    most = Math.max(most, last - first + 1)
  }
  return most
}
