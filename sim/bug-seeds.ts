/**
 * The seed that catches each injected bug, kept in `bug-seeds.json`. The tests run exactly that seed. A change to the
 * product or to a simulator can alter what a seed does; `npm run sim -- --mutations --record` then finds new ones.
 */
import { readFileSync, writeFileSync } from 'node:fs'

const file = new URL('../../sim/bug-seeds.json', import.meta.url)

/** Returns the recorded seeds, keyed by bug name. */
export function readBugSeeds(): Record<string, number> {
  return JSON.parse(readFileSync(file, 'utf8')) as Record<string, number>
}

export function recordBugSeed(name: string, seed: number): void {
  const entries = Object.entries({ ...readBugSeeds(), [name]: seed }).sort(([a], [b]) => (a < b ? -1 : 1))
  writeFileSync(file, `${JSON.stringify(Object.fromEntries(entries), null, 2)}\n`)
}
