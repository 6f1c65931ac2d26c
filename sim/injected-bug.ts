/**
 * Decides for both simulators whether a run has caught an injected bug, and searches for a seed that does.
 *
 * Invariant: a bug is caught only if the first violation of a run is of an invariant that the bug declares.
 */
import type { Invariant, Violation } from './violation.js'

export interface InjectedBug {
  readonly name: string
  /** Describes what goes wrong, with the code of the hazard if it was seen in real systems. */
  readonly description: string
  /** The invariant that the bug is meant to violate. List several only if each is its direct consequence. */
  readonly violates: readonly [Invariant, ...Invariant[]]
}

export interface MutationOutcome extends Pick<InjectedBug, 'name' | 'violates'> {
  /** The number of seeds needed to catch the bug, or null if no seed caught it. */
  readonly caughtAfterSeeds: number | null
  /** The violation that caught the bug. */
  readonly caughtBy: Violation | null
  /** The violations that ended other runs, and do not count. */
  readonly others: readonly Violation[]
}

/** Returns whether a violation counts as catching the bug. */
export function catches({ invariant }: Violation, { violates }: InjectedBug): boolean {
  return violates.some((declared) => declared === invariant)
}

/** Runs consecutive seeds, until one catches the bug or the budget is exhausted. */
export async function searchSeeds(
  bug: InjectedBug,
  firstSeed: number,
  budgetSeeds: number,
  run: (seed: number) => Promise<{ readonly violation: Violation | null }>,
): Promise<MutationOutcome> {
  const { name, violates } = bug
  const others: Violation[] = []
  for (let tried = 1; tried <= budgetSeeds; tried++) {
    const { violation } = await run(firstSeed + tried - 1)
    if (violation === null) continue
    if (catches(violation, bug)) return { name, violates, caughtAfterSeeds: tried, caughtBy: violation, others }
    others.push(violation)
  }
  return { name, violates, caughtAfterSeeds: null, caughtBy: null, others }
}

/** Describes the result of a search in one line, and adds a line for each other code that ended a run. */
export function describeOutcome({ violates, caughtAfterSeeds, caughtBy, others }: MutationOutcome): string {
  const lines = [
    caughtBy === null
      ? `NOT CAUGHT by ${violates.join(' or ')}`
      : `caught after ${caughtAfterSeeds} seeds (seed ${caughtBy.seed}) by ${caughtBy.invariant}`,
  ]
  for (const code of new Set(others.map(({ invariant }) => invariant))) {
    const runs = others.filter(({ invariant }) => invariant === code)
    const { seed, message } = runs[0]!
    lines.push(
      `  ${code} fired instead in ${runs.length} of the runs, first at seed ${seed}: ${message.split('\n')[0]}`,
    )
  }
  return lines.join('\n')
}
