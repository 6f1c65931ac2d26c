/** Computes the figures of the fault benchmark from the recorded calls, and formats its tables. */
import { markdownTable, median } from '../report.js'

export interface Call {
  readonly startMs: number
  readonly endMs: number
  readonly isOk: boolean
}

/** One fault. Each time is that of the slowest process. */
export interface Outage {
  readonly system: string
  readonly fault: string
  readonly isLong: boolean
  readonly durationMs: number
  readonly withoutCommitMs: number
  /** Null if there was no election during the fault. */
  readonly afterElectionMs: number | null
  readonly afterHealingMs: number
}

export interface SlowRun {
  readonly system: string
  readonly condition: string
  readonly elections: number
  readonly putsPerSecond: number
  readonly failedPuts: number
  readonly clientBytesPerPut: number
  readonly bytesPerPut: number
}

export interface FaultReport {
  readonly outages: Outage[]
  readonly slowRuns: SlowRun[]
}

/** Returns the longest part of an interval in which no call succeeded. */
export function longestGapMs(calls: readonly Call[], fromMs: number, toMs: number): number {
  const commits = calls.filter(({ isOk, endMs }) => isOk && endMs > fromMs && endMs < toMs).map(({ endMs }) => endMs)
  const times = [fromMs, ...commits.sort((a, b) => a - b), toMs]
  return Math.max(...times.slice(1).map((timeMs, at) => timeMs - times[at]!))
}

/** Returns how long after `atMs` the last of the calls that were waiting then has ended. */
export function drainMs(calls: readonly Call[], atMs: number): number {
  return Math.max(0, ...calls.filter(({ startMs }) => startMs <= atMs).map(({ endMs }) => endMs - atMs))
}

function seconds(valuesMs: readonly number[]): string {
  if (valuesMs.length === 0) return 'no election'
  const [middle, least, most] = [median(valuesMs), Math.min(...valuesMs), Math.max(...valuesMs)].map((ms) =>
    (ms / 1000).toFixed(2),
  )
  return valuesMs.length === 1 ? middle! : `${middle} (${least}–${most})`
}

/** Makes a row for each label, and a column for each figure and system. */
function compare<Run extends { readonly system: string }>(
  title: string,
  runs: readonly Run[],
  labelOf: (run: Run) => string,
  figures: Record<string, (runs: Run[]) => string>,
): string {
  if (runs.length === 0) return ''
  const systems = [...new Set(runs.map(({ system }) => system))]
  const header = Object.keys(figures).flatMap((figure) => [`${figure}: ${systems[0]}`, ...systems.slice(1)])
  const rows = [...new Set(runs.map(labelOf))].map((label) => [
    label,
    ...Object.values(figures).flatMap((format) =>
      systems.map((system) => format(runs.filter((run) => run.system === system && labelOf(run) === label))),
    ),
  ])
  return markdownTable([[title, ...header], ...rows]).join('\n')
}

export function formatFaults({ outages, slowRuns }: FaultReport): string {
  // The replies that were in flight still arrive at the start of a fault.
  const isStalled = ({ withoutCommitMs, durationMs }: Outage) => withoutCommitMs > 0.95 * durationMs
  const outageTable = compare('seconds', outages, ({ fault, isLong }) => `${fault}, ${isLong ? 'long' : 'short'}`, {
    'without a commit': (runs) =>
      runs.every(isStalled) ? 'the whole fault' : seconds(runs.map((run) => run.withoutCommitMs)),
    'after the election': (runs) => seconds(runs.flatMap((run) => run.afterElectionMs ?? [])),
    'after healing': (runs) => seconds(runs.map((run) => run.afterHealingMs)),
  })
  const slowTable = compare('condition', slowRuns, ({ condition }) => condition, {
    elections: ([run]) => String(run!.elections),
    'puts/s': ([run]) => run!.putsPerSecond.toFixed(1) + (run!.failedPuts > 0 ? ` (${run!.failedPuts} failed)` : ''),
    'kB per put from the client': ([run]) => (run!.clientBytesPerPut / 1000).toFixed(2),
    'from all hosts': ([run]) => (run!.bytesPerPut / 1000).toFixed(1),
  })
  return `${outageTable}\n\n${slowTable}`.trim()
}
