/**
 * Writes the Prometheus text format. Metric names follow the Prometheus conventions: the prefix `quorate_`, base units,
 * and the suffix `_total` for counters.
 *
 * Invariant: label values are escaped, so no name of a node or a queue can end its label or its line.
 */
import type { Durations } from '../base/histogram.js'

type Labels = Readonly<Record<string, string | number>>
export type Sample<Value = number> = readonly [labels: Labels, value: Value]

export const metricsType = 'text/plain; version=0.0.4; charset=utf-8'

/** Returns one sample without labels, or none if there is no value. */
export function single<Value>(value: Value | undefined): Sample<Value>[] {
  return value === undefined ? [] : [[{}, value]]
}

export function family(name: string, type: 'gauge' | 'counter', help: string, samples: readonly Sample[]): string {
  return head(name, type, help) + samples.map(([labels, value]) => line(name, labels, value)).join('')
}

/** Writes durations as a histogram in seconds. */
export function histogram(name: string, help: string, samples: readonly Sample<Durations>[]): string {
  const lines = samples.flatMap(([labels, { boundsMs, counts, sumMs }]) => {
    let total = 0
    const buckets = counts.map((count, index) => {
      total += count
      return line(
        `${name}_bucket`,
        { ...labels, le: index < boundsMs.length ? boundsMs[index]! / 1000 : '+Inf' },
        total,
      )
    })
    return [...buckets, line(`${name}_sum`, labels, sumMs / 1000), line(`${name}_count`, labels, total)]
  })
  return head(name, 'histogram', help) + lines.join('')
}

function head(name: string, type: string, help: string): string {
  return `# HELP quorate_${name} ${help}\n# TYPE quorate_${name} ${type}\n`
}

function line(name: string, labels: Labels, value: number): string {
  const pairs = Object.entries(labels).map(([label, text]) => `${label}="${escapeLabel(`${text}`)}"`)
  return `quorate_${name}${pairs.length === 0 ? '' : `{${pairs.join(',')}}`} ${value}\n`
}

function escapeLabel(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('"', '\\"').replaceAll('\n', '\\n')
}
