/**
 * Turns the saved YCSB results in bench/results into the chart, the tables of the benchmark page and the README's
 * headline, each with the versions that were measured.
 *
 * Invariant: no figure has more than two significant digits, because rounds differ by more than a tenth.
 */
import { readFileSync } from 'node:fs'
import type { Versions } from '../versions.js'
import type { YcsbFigures, YcsbReport, YcsbRow } from './run.js'

export const projectUrl = new URL('../../../', import.meta.url)
const read = (path: string) => readFileSync(new URL(path, projectUrl), 'utf8')
const saved = (name: string): SavedResults => JSON.parse(read(`bench/results/${name}.json`))

/** The last line of `npm run bench -- --ycsb --json`. */
export type SavedResults = Pick<YcsbReport, 'rows'> & { readonly versions: Versions }

/** The chart and the headline show only YCSB's own workloads. */
const labels: Partial<Record<YcsbRow['workload'], string>> = {
  load: 'load in scattered order',
  A: 'A: half reads, half updates',
  B: 'B: 95 % reads',
  C: 'C: reads',
  D: 'D: reads of recent records',
  E: 'E: scans of 1 to 100 records',
  F: 'F: read, modify, write',
}

const coreRows = ({ rows }: SavedResults) => rows.filter(({ workload }) => workload in labels)
const versionList = ({ versions }: SavedResults) =>
  new Intl.ListFormat('en').format(Object.entries(versions).map((pair) => pair.join(' ')))
const rounded = (value: number) => value.toLocaleString('en', { maximumSignificantDigits: 2 })
const formatRatio = (ratio: number) => ratio.toFixed(ratio < 4.95 ? 1 : 0)

function details({ opsPerSecond, minOpsPerSecond, maxOpsPerSecond, p99Ms, cpuMicroseconds }: YcsbFigures): string[] {
  const range =
    minOpsPerSecond === maxOpsPerSecond ? '' : ` (${rounded(minOpsPerSecond)} … ${rounded(maxOpsPerSecond)})`
  return [rounded(opsPerSecond) + range, rounded(p99Ms), rounded(cpuMicroseconds)]
}

function tableRow({ workload, quorate, etcd, ratio }: YcsbRow): string {
  const peer = etcd === undefined ? [] : [...details(etcd), formatRatio(ratio!)]
  return `| ${[workload, ...details(quorate), ...peer].join(' | ')} |`
}

/** Replaces the text that a pattern matches. A page that has lost that text must not silently keep old figures. */
function replaced(page: string, pattern: RegExp, text: string): string {
  if (!pattern.test(page)) throw new Error(`Expected the page to match ${pattern}`)
  return page.replace(pattern, text)
}

/** Replaces the rows of the table whose second column starts with `column`, and the sentence below it. */
function withTable(page: string, column: string, results: SavedResults): string {
  const pattern = new RegExp(String.raw`(?<=^\| workload \| ${column}.*\n.*\n)(?:\|.*\n)+\nMeasured with .*`, 'm')
  return replaced(
    page,
    pattern,
    [...results.rows.map(tableRow), '', `Measured with ${versionList(results)}.`].join('\n'),
  )
}

/** Replaces the range of the ratios and the versions in the README's section on performance. */
function withHeadline(page: string, results: SavedResults): string {
  const ratios = coreRows(results).map(({ ratio }) => ratio!)
  const range = `${formatRatio(Math.min(...ratios))} to ${formatRatio(Math.max(...ratios))} times`
  const release = (product: string, parts: number) => results.versions[product]!.split('.', parts).join('.')
  const changes: [RegExp, string][] = [
    [/[\d.]+ to [\d.]+ times/, range],
    [/(?<=^## Performance.*\setcd\s)\d+\.\d+/ms, release('etcd', 2)],
    [/(?<=^## Performance.*\sNode\.js\s)\d+/ms, release('Node.js', 1)],
  ]
  return changes.reduce((text, change) => replaced(text, ...change), page)
}

function chart(results: SavedResults, largeResults: SavedResults): string {
  const [rows, large] = [coreRows(results), coreRows(largeResults)]
  const series = [
    { name: 'quorate', color: '#1f5fa8', figures: rows.map(({ quorate }) => quorate) },
    { name: 'etcd', color: '#d9822b', figures: rows.map(({ etcd }) => etcd!) },
    { name: 'quorate, ten times the data', color: '#9cc3e8', figures: large.map(({ quorate }) => quorate) },
  ]
  const [left, top, plotWidth, barHeight, rowHeight] = [205, 64, 490, 14, 54]
  const bottom = top + rows.length * rowHeight
  const highest = Math.max(...series.flatMap(({ figures }) => figures.map(({ maxOpsPerSecond }) => maxOpsPerSecond)))
  const xOf = (rate: number) => left + Math.round((plotWidth * rate) / highest)
  const text = (x: number, y: number, content: string) => `<text x="${x}" y="${y}">${content}</text>`
  const bar = (x: number, y: number, width: number, color: string) =>
    `<rect x="${x}" y="${y}" width="${width}" height="${barHeight - 1}" fill="${color}"/>`
  const shapes = series.flatMap(({ name, color, figures }, position) => [
    bar(left + 90 * position, 36, barHeight, color) + text(left + 90 * position + 20, 47, name),
    ...figures.map(({ opsPerSecond, minOpsPerSecond, maxOpsPerSecond }, row) => {
      const y = top + row * rowHeight + position * barHeight
      const range = `<path d="M${xOf(minOpsPerSecond)} ${y + 6.5}H${xOf(maxOpsPerSecond)}" stroke="#000"/>`
      const label = text(xOf(maxOpsPerSecond) + 5, y + 11, rounded(opsPerSecond))
      return bar(left, y, xOf(opsPerSecond) - left, color) + range + label
    }),
  ])
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="760" height="${bottom + 24}" font-family="sans-serif" font-size="12">`,
    '<title>YCSB throughput of quorate and etcd</title><rect width="100%" height="100%" fill="#fff"/>',
    text(12, 22, 'YCSB, operations per second. A bar is the median of the rounds, and a line is their range.'),
    ...rows.map(({ workload }, row) => text(12, top + row * rowHeight + 25, labels[workload]!)),
    ...shapes,
    text(
      12,
      bottom + 12,
      `Measured with ${versionList(results)}; ten times the data with ${versionList(largeResults)}.`,
    ),
    '</svg>\n',
  ].join('\n')
}

/** Returns the content that each file must have, by its path in the project. */
export function headlineFiles(results = saved('ycsb'), large = saved('ycsb-large')): Record<string, string> {
  return {
    'README.md': withHeadline(read('README.md'), results),
    'bench/README.md': withTable(withTable(read('bench/README.md'), 'quorate ops/s', results), 'ops/s', large),
    'bench/ycsb.svg': chart(results, large),
  }
}
