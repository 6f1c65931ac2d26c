/**
 * TotalsCounter reads the state of all totals of a store, and measures their lags, for one status handler.
 *
 * Invariants:
 * 1. A measurement opens a watch, so a count makes a limited number of them. The totals take turns, and keep their last
 *    lag in between. Those that lag most are measured each time, so that their recovery shows at once.
 * 2. A measurement that fails hides neither a state nor the last lag.
 * 3. The size of a report is limited.
 */
import type { KV, WaitOptions } from '../kv/kv.js'
import { maxLag, stateOfTotals, statusOfTotals } from '../totals/status.js'
import type { TotalsStatus } from '../totals/types.js'
import { isBuilt, listTotals, parseTotalsRecord, type TotalsRecord } from '../view/stored-totals.js'
import { CachedCount } from './cached-count.js'

/** `lag` is undefined until it has been measured. */
export type CountedTotals = Omit<TotalsStatus, 'lag'> & { readonly lag: number | null | undefined }

export interface TotalsReport {
  /** First the stopped totals, then those that are being built, and then the others by their lag. */
  readonly totals: readonly CountedTotals[]
  /** How many were omitted from `totals`. */
  readonly moreTotals: number
  /** The figures of all totals, or null if there is a failure. */
  readonly totalsSummary: {
    readonly states: Readonly<Record<TotalsStatus['state'], number>>
    readonly maxLag: number
    /** The number of totals whose position the store's history no longer reaches. */
    readonly beyondHistory: number
  } | null
  /** Why the totals could not be listed, or null. */
  readonly totalsFailure: string | null
}

const maxShownTotals = 20
const measurements = { perCount: 50, ofLagging: 20, atOnce: 5 }
const stateOrder = ['stopped', 'building', 'ready'] as const

export function failedTotalsReport(totalsFailure: string): TotalsReport {
  return { totals: [], moreTotals: 0, totalsSummary: null, totalsFailure }
}

/** Returns undefined during a build, which has no lag. */
export function describeLag({ state, lag }: CountedTotals): string | undefined {
  if (state === 'building') return undefined
  if (lag === undefined) return 'not measured yet'
  if (lag === null) return 'beyond the history'
  return `${lag}${lag < maxLag ? '' : ' or more'} write${lag === 1 ? '' : 's'}`
}

export class TotalsCounter extends CachedCount<TotalsReport> {
  constructor(kv: KV) {
    const lags = new Lags(kv)
    super(kv.context.runtime, (wait) => count(kv, lags, wait), failedTotalsReport)
  }
}

async function count(kv: KV, lags: Lags, wait: WaitOptions): Promise<TotalsReport> {
  const records: TotalsRecord[] = []
  for await (const { entry } of listTotals(kv, '', wait))
    if (entry !== undefined) records.push(parseTotalsRecord(entry)!)
  await lags.measureSome(records.filter(isBuilt), wait)
  const all = records.map((record) => ({ ...stateOfTotals(record), lag: isBuilt(record) ? lags.of(record) : null }))
  const rankOf = ({ state }: CountedTotals) => stateOrder.indexOf(state)
  // Idle totals fall out of the history too, so they must not displace those that are known to lag.
  const distanceOf = ({ lag }: CountedTotals) => (lag === null ? 0.5 : (lag ?? -1))
  all.sort((one, other) => rankOf(one) - rankOf(other) || distanceOf(other) - distanceOf(one))
  const { building = [], ready = [], stopped = [] } = Object.groupBy(all, ({ state }) => state)
  return {
    totals: all.slice(0, maxShownTotals),
    moreTotals: Math.max(all.length - maxShownTotals, 0),
    totalsSummary: {
      states: { building: building.length, ready: ready.length, stopped: stopped.length },
      maxLag: all.reduce((largest, { lag }) => Math.max(largest, lag ?? 0), 0),
      beyondHistory: [...ready, ...stopped].filter(({ lag }) => lag === null).length,
    },
    totalsFailure: null,
  }
}

class Lags {
  readonly #kv: KV
  /** The last lag of each generation, and the number of the count that has last tried to measure it. */
  readonly #last = new Map<string, { readonly lag: CountedTotals['lag']; readonly turn: number }>()
  #turn = 0

  constructor(kv: KV) {
    this.#kv = kv
  }

  of({ generation }: TotalsRecord): CountedTotals['lag'] {
    return this.#last.get(generation)?.lag
  }

  /** Also forgets the totals that are not among `records`. */
  async measureSome(records: readonly TotalsRecord[], wait: WaitOptions): Promise<void> {
    const existing = new Set(records.map(({ generation }) => generation))
    for (const generation of this.#last.keys()) if (!existing.has(generation)) this.#last.delete(generation)
    const turnOf = ({ generation }: TotalsRecord) => this.#last.get(generation)?.turn ?? 0
    const lagging = records.filter((record) => this.of(record)).sort((one, other) => this.of(other)! - this.of(one)!)
    const byTurn = records.toSorted((one, other) => turnOf(one) - turnOf(other))
    const chosen = new Set([...lagging.slice(0, measurements.ofLagging), ...byTurn])
      .values()
      .take(measurements.perCount)
    const turn = ++this.#turn
    const measureRest = async () => {
      for (const record of chosen) {
        const { lag } = await statusOfTotals(this.#kv, record, wait).catch(() => ({ lag: this.of(record) }))
        this.#last.set(record.generation, { lag, turn })
      }
    }
    await Promise.all(Array.from({ length: measurements.atOnce }, measureRest))
  }
}
