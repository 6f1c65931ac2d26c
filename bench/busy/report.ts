/** Formats the results of `npm run bench -- --busy` as Markdown tables, with the two thread modes side by side. */
import { markdownTable, median } from '../report.js'
import { type BusyReport, type BusyRow, callers, workCallers } from './run.js'

/** Maps the heading of each column to a function that summarizes the cells of all rounds. */
type Columns<Cell> = Readonly<Record<string, (cells: readonly Cell[]) => string>>

const format = (value: number, digits: number) =>
  value.toLocaleString('en-US', { minimumFractionDigits: digits, maximumFractionDigits: digits })

const rate = (cells: readonly { readonly opsPerSecond: number }[]) =>
  format(median(cells.map(({ opsPerSecond }) => opsPerSecond)), 0)
const p99 = (cells: readonly { readonly p99Ms: number }[]) => format(median(cells.map(({ p99Ms }) => p99Ms)), 1)
const longest = (cells: readonly { readonly maxMs: number }[]) =>
  format(Math.max(...cells.map(({ maxMs }) => maxMs)), 1)
const megabytes = (bytes: readonly number[]) => format(median(bytes) / 2 ** 20, 0)

function section<Cell>(
  title: string,
  subject: string,
  rows: readonly BusyRow<Cell>[] | undefined,
  columns: Columns<Cell>,
): string[] {
  if (rows === undefined) return []
  const modes = [true, false]
  const header = modes.flatMap((thread) =>
    Object.keys(columns).map((heading, at) => (at === 0 ? `\`thread: ${thread}\`, ${heading}` : heading)),
  )
  const body = [...new Set(rows.map(({ name }) => name))].map((name) => [
    name,
    ...modes.flatMap((thread) => {
      const { cells } = rows.find((row) => row.name === name && row.thread === thread)!
      return Object.values(columns).map((summarize) => summarize(cells))
    }),
  ])
  return [[title, '', ...markdownTable([[subject, ...header], ...body])].join('\n')]
}

/** Rates and percentiles are medians over the rounds, maximums cover all rounds, and new terms are added up. */
export function formatBusy({ work, delay, embedded, memory }: BusyReport): string {
  return [
    ...section(`Puts by ${workCallers} callers in an idle client process:`, 'the applications', work, {
      'puts/s': rate,
      '% of idle': (cells) => format(100 * median(cells.map(({ shareOfIdle }) => shareOfIdle)), 0),
      'p99 ms': p99,
      'longest stall ms': (cells) => format(Math.max(...cells.map(({ longestStallMs }) => longestStallMs)), 0),
      'new terms': (cells) => `${cells.reduce((sum, { newTerms }) => sum + newTerms, 0)}`,
    }),
    ...section(
      `Event loop delay of the worst application, including the timer's 1 ms, with ${callers} callers in a client process:`,
      'workload',
      delay,
      { 'p99 ms': p99, 'max ms': longest, 'ops/s': rate },
    ),
    ...section(`${callers} callers inside a node:`, 'operation', embedded, { 'ops/s': rate, 'p99 ms': p99 }),
    ...section('Memory of a process that hosts an empty node (median of three):', 'node', memory, {
      'resident MiB': (cells) => megabytes(cells.map(({ rss }) => rss)),
      'without mapped files': (cells) => megabytes(cells.map(({ rss, mappedFiles }) => rss - mappedFiles)),
    }),
  ].join('\n\n')
}
