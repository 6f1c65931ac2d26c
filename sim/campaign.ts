type Counts = Readonly<Record<string, number>>

interface RunCounts {
  /** The number of events that were run. */
  readonly steps: number
  readonly elections: number
  readonly committed: number
  readonly operations: Counts
  /** How often each kind of fault happened. */
  readonly faults: Counts
  /** How often each state of interest was reached. */
  readonly reached: Counts
}

export interface CampaignTotals<Violation> extends RunCounts {
  readonly seeds: number
  readonly simulatedSeconds: number
  readonly realSeconds: number
  readonly violations: readonly Violation[]
}

export class Tally<Violation> {
  readonly #startedMs = performance.now()
  readonly #sums = { seeds: 0, steps: 0, simulatedUs: 0, elections: 0, committed: 0 }
  readonly #counts = { operations: {}, faults: {}, reached: {} }
  readonly #violations: Violation[] = []

  add(run: RunCounts & { readonly simulatedUs: number; readonly violation: Violation | null }): void {
    this.#sums.seeds++
    for (const name of ['steps', 'simulatedUs', 'elections', 'committed'] as const) this.#sums[name] += run[name]
    for (const name of ['operations', 'faults', 'reached'] as const) addCounts(this.#counts[name], run[name])
    if (run.violation !== null) this.#violations.push(run.violation)
  }

  totals(): CampaignTotals<Violation> {
    const { simulatedUs, ...sums } = this.#sums
    return {
      ...sums,
      simulatedSeconds: Math.round(simulatedUs / 1e3) / 1e3,
      realSeconds: Math.round(performance.now() - this.#startedMs) / 1e3,
      operations: sorted(this.#counts.operations),
      faults: sorted(this.#counts.faults),
      reached: sorted(this.#counts.reached),
      violations: this.#violations,
    }
  }
}

function addCounts(sums: Record<string, number>, counts: Counts): void {
  for (const [kind, count] of Object.entries(counts)) sums[kind] = (sums[kind] ?? 0) + count
}

/** Returns the same counters, sorted by name. */
function sorted(counts: Counts): Record<string, number> {
  return Object.fromEntries(Object.entries(counts).sort(([a], [b]) => (a < b ? -1 : 1)))
}
