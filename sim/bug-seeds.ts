/**
 * The seed that catches each injected bug and the invariant that it violates, kept in `bug-seeds.json`. The tests run
 * exactly that seed. A change to the product or to a simulator can alter what a seed does;
 * `npm run sim -- --mutations --record` then finds new ones.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import type { MutationOutcome } from './injected-bug.js'
import type { Violation } from './violation.js'

const seedsFile = new URL('../../sim/bug-seeds.json', import.meta.url)

type BugSeeds = Record<string, Pick<Violation, 'seed' | 'invariant'>>

/** Returns the recorded seeds, keyed by bug name. */
export function readBugSeeds(file: URL | string = seedsFile): BugSeeds {
  return JSON.parse(readFileSync(file, 'utf8')) as BugSeeds
}

/** Records the seed that caught a bug, if any did. Each bug has one line, so that a diff names it. */
export function recordBugSeed({ name, caughtBy }: MutationOutcome, file: URL | string = seedsFile): void {
  if (caughtBy === null) return
  const lines = Object.entries({ ...readBugSeeds(file), [name]: caughtBy })
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([bug, { seed, invariant }]) => `  "${bug}": { "seed": ${seed}, "invariant": "${invariant}" }`)
  writeFileSync(file, `{\n${lines.join(',\n')}\n}\n`)
}
