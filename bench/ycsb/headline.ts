/**
 * Turns the saved YCSB results in bench/results into the chart, the tables of the benchmark page and the README's ratios.
 *
 * Invariant: no figure has more than two significant digits, because rounds differ by more than a tenth.
 */
import { readFileSync } from 'node:fs'
import type { YcsbFigures, YcsbReport, YcsbRow } from './run.js'

export const projectUrl = new URL('../../../', import.meta.url)
const read = (path: string) => readFileSync(new URL(path, projectUrl), 'utf8')
const rowsOf = (name: string) => (JSON.parse(read(`bench/results/${name}.json`)) as YcsbReport).rows

const labels = {
  load: 'load in scattered order',
  A: 'A: half reads, half updates',
  B: 'B: 95 % reads',
  C: 'C: reads',
  D: 'D: reads of recent records',
  E: 'E: scans of 1 to 100 records',
  F: 'F: read, modify, write',
}

const rounded = (value: number) => value.toLocaleString('en', { maximumSignificantDigits: 2 })
const formatRatio = (ratio: number) => ratio.toFixed(ratio < 4.95 ? 1 : 0)

function details({ opsPerSecond, minOpsPerSecond, maxOpsPerSecond, p99Ms, cpuMicroseconds }: YcsbFigures): string[] {
  const range =
    minOpsPerSecond === maxOpsPerSecond ? '' : ` (${rounded(minOpsPerSecond)} … ${rounded(maxOpsPerSecond)})`
  return [rounded(opsPerSecond) + range, rounded(p99Ms), rounded(cpuMicroseconds)]
}

/** Replaces the rows of the table whose header starts with the given text. */
function withRows(page: string, header: string, rows: readonly string[][]): string {
  const lines = page.split('\n')
  const at = lines.findIndex((line) => line.startsWith(header))
  if (at < 0) throw new Error(`No table starts with "${header}"`)
  lines.splice(at + 2, lines.indexOf('', at) - at - 2, ...rows.map((cells) => `| ${cells.join(' | ')} |`))
  return lines.join('\n')
}

function chart(rows: readonly YcsbRow[], large: readonly YcsbRow[]): string {
  const series = [
    { name: 'quorate', color: '#1f5fa8', figures: rows.map(({ quorate }) => quorate) },
    { name: 'etcd', color: '#d9822b', figures: rows.map(({ etcd }) => etcd!) },
    { name: 'quorate, ten times the data', color: '#9cc3e8', figures: large.map(({ quorate }) => quorate) },
  ]
  const [left, top, plotWidth, barHeight, rowHeight] = [205, 64, 490, 14, 54]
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
    `<svg xmlns="http://www.w3.org/2000/svg" width="760" height="${top + rows.length * rowHeight}" font-family="sans-serif" font-size="12">`,
    '<title>YCSB throughput of quorate and etcd</title><rect width="100%" height="100%" fill="#fff"/>',
    text(12, 22, 'YCSB, operations per second. A bar is the median of the rounds, and a line is their range.'),
    ...rows.map(({ workload }, row) => text(12, top + row * rowHeight + 25, labels[workload])),
    ...shapes,
    '</svg>\n',
  ].join('\n')
}

/** Returns the content that each file must have, by its path in the project. */
export function headlineFiles(): Record<string, string> {
  const [rows, large] = [rowsOf('ycsb'), rowsOf('ycsb-large')]
  const ratios = rows.map(({ ratio }) => ratio!)
  const range = `${formatRatio(Math.min(...ratios))} to ${formatRatio(Math.max(...ratios))} times`
  const detailed = ({ workload, quorate, etcd, ratio }: YcsbRow) => [
    workload,
    ...details(quorate),
    ...(etcd === undefined ? [] : [...details(etcd), formatRatio(ratio!)]),
  ]
  const page = withRows(read('bench/README.md'), '| workload | quorate ops/s', rows.map(detailed))
  return {
    'README.md': read('README.md').replace(/[\d.]+ to [\d.]+ times/, range),
    'bench/README.md': withRows(page, '| workload | ops/s', large.map(detailed)),
    'bench/ycsb.svg': chart(rows, large),
  }
}
