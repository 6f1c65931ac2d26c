/**
 * The seeds of randomized tests. They are fixed, so that a run repeats; `SEED=…` in the environment selects others, as
 * `npm run soak` does.
 */

export const firstSeed = Number(process.env['SEED'] ?? 1)
if (!Number.isSafeInteger(firstSeed) || firstSeed < 0)
  throw new RangeError(`SEED must be a non-negative integer, got "${process.env['SEED']}"`)

let nextSeed = firstSeed

/** Returns `firstSeed` on the first call in a test file, and the following integers on later calls. */
export function newSeed(): number {
  return nextSeed++
}

/** Consecutive seeds from `firstSeed` on, for a test that repeats a scenario. */
export function seedRange(count: number): number[] {
  return Array.from({ length: count }, (_, offset) => firstSeed + offset)
}
