/** Helpers that build logs for tests. */
import { type Entry, EntryKind, type TermRun } from '../../../src/raft/types.js'

/** The term runs of consecutive entries. */
export function entriesAsRuns(entries: readonly Entry[]): TermRun[] {
  const runs: TermRun[] = []
  for (const { term, index } of entries) {
    if (runs[runs.length - 1]?.term !== term) runs.push({ term, firstIndex: index })
  }
  return runs
}

/** Builds entries with these terms, starting at `firstIndex`. Each entry's data is its term and index. */
export function logOf(terms: readonly number[], firstIndex = 1): Entry[] {
  return terms.map((term, position) => {
    const index = firstIndex + position
    return { term, index, kind: EntryKind.command, data: new TextEncoder().encode(`${term}:${index}`) }
  })
}
