/**
 * Computes the expected results in a single loop over the files in memory. It shares no code with the jobs or the
 * library, so that a bug there cannot affect both sides of the comparison.
 *
 * As in the jobs (../jobs), a word is a lowercased run of letters of any alphabet. The jobs match the words, whereas
 * this file splits at non-letters.
 */
import type { Document } from './corpus.js'

/** The number of occurrences of each word, and the sorted keys of the documents that contain it. */
export interface Results {
  readonly counts: ReadonlyMap<string, number>
  readonly index: ReadonlyMap<string, readonly string[]>
}

export function countSequentially(documents: readonly Document[], keyPrefix: string): Results {
  const counts = new Map<string, number>()
  const keysOf = new Map<string, Set<string>>()
  for (const { key, value } of documents) {
    for (const word of Buffer.from(value)
      .toString('utf8')
      .toLowerCase()
      .split(/\P{L}+/u)) {
      if (word === '') continue
      counts.set(word, (counts.get(word) ?? 0) + 1)
      const keys = keysOf.get(word)
      if (keys === undefined) keysOf.set(word, new Set([keyPrefix + key]))
      else keys.add(keyPrefix + key)
    }
  }
  const index = new Map(Array.from(keysOf, ([word, keys]) => [word, [...keys].sort()] as const))
  return { counts, index }
}

/** Describes the differences, one per line, with at most `limit` lines each for the counts and the index. */
export function differences(actual: Results, expected: Results, limit = 10): string[] {
  const lines: string[] = []
  for (const kind of ['counts', 'index'] as const) {
    const words = new Set([...actual[kind].keys(), ...expected[kind].keys()])
    let found = 0
    for (const word of words) {
      const [got, want] = [JSON.stringify(actual[kind].get(word)), JSON.stringify(expected[kind].get(word))]
      if (got === want) continue
      if (++found <= limit) lines.push(`${kind}, ${JSON.stringify(word)}: got ${got}, expected ${want}`)
    }
    if (found > limit) lines.push(`${kind}: and ${found - limit} more`)
  }
  return lines
}
