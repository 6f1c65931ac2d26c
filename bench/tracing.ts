/**
 * `node dist/bench/tracing.js [CHECKOUT]`: measures the processor time of the cheapest calls, those of a local store,
 * with and without tracing. The path of another built checkout adds a row for it. The rows take turns.
 */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { alignColumns, median } from './report.js'
import { reportNode } from './versions.js'

const rounds = 7
const plain = 'const request = (work) => work()'
const sdk = `
  import { trace } from '@opentelemetry/api'
  import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node'
  new NodeTracerProvider().register()
  const request = (work) => trace.getTracer('bench').startActiveSpan('request', work)`
const rows: { readonly name: string; readonly setup: string; readonly cwd?: string }[] = [
  ...process.argv.slice(2).map((cwd) => ({ name: cwd, setup: plain, cwd })),
  { name: 'no OpenTelemetry', setup: plain },
  { name: 'the SDK, without enableTracing', setup: sdk },
  { name: 'the SDK, with enableTracing', setup: `${sdk};(await import('quorate/opentelemetry')).enableTracing()` },
]

const program = `
  const view = (await (await import('quorate')).openLocal({ location })).kv.view('items/')
  const calls = [
    [300, (key) => view.put(key, key)],
    [2000, (key) => view.get(key)],
    [10, async () => { for await (const _ of view.scan()); }],
  ]
  const microseconds = []
  for (const [count, call] of [...calls, ...calls]) {
    const before = process.cpuUsage()
    const caller = (_, key) => request(async () => { for (let done = 0; done < count; done++) await call(String(key)) })
    await Promise.all(Array.from({ length: 64 }, caller))
    const { user, system } = process.cpuUsage(before)
    microseconds.push((user + system) / count / 64)
  }
  console.log(JSON.stringify(microseconds.slice(calls.length)))
  process.exit()`

function measure({ setup, cwd }: (typeof rows)[number]): number[] {
  const location = mkdtempSync(join(tmpdir(), 'quorate-tracing-'))
  const input = `const location = ${JSON.stringify(location)}\n${setup}\n${program}`
  try {
    const options = { input, cwd: cwd ?? new URL('.', import.meta.url), encoding: 'utf8' } as const
    return JSON.parse(execFileSync(process.execPath, ['--input-type=module'], options))
  } finally {
    rmSync(location, { recursive: true })
  }
}

reportNode()
const results = Array.from({ length: rounds }, () => rows.map(measure))
const columns = ['put', 'get', 'scan of 64 entries']
const lines = rows.map(({ name }, row) => [
  name,
  ...columns.map((_, column) => {
    const times = results.map((round) => round[row]![column]!)
    return `${median(times).toFixed(1)} (${Math.min(...times).toFixed(1)} … ${Math.max(...times).toFixed(1)})`
  }),
])
console.log(alignColumns([['CPU µs', ...columns], ...lines]).join('\n'))
