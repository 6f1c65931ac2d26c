/**
 * Measures how soon deleted data gives its space back. It fills a store with random values, deletes nine tenths of
 * them, and watches the size of the directory and the latency of calls. The peer is plain classic-level.
 *
 * Usage: node dist/bench/reclaim.js [--system local|node|classic-level] [--megabytes 1000] [--value-bytes 10000]
 *   [--seconds 60] [--scattered] [--puts] [--restart]
 */
import { randomBytes, randomInt } from 'node:crypto'
import { mkdtemp, readdir, rm, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { ClassicLevel } from 'classic-level'
import { openLocal, openNode } from '../src/index.js'
import { tcp } from '../src/transport/tcp.js'
import { reportNode } from './versions.js'

reportNode()
const { values: flags } = parseArgs({
  options: {
    system: { type: 'string', default: 'local' },
    megabytes: { type: 'string', default: '1000' },
    'value-bytes': { type: 'string', default: '10000' },
    seconds: { type: 'string', default: '60' },
    /** Deletes nine of every ten keys one by one, instead of clearing a range. */
    scattered: { type: 'boolean', default: false },
    /** Probes the latency with puts instead of gets. */
    puts: { type: 'boolean', default: false },
    /** Reopens the store right after the deletes. */
    restart: { type: 'boolean', default: false },
  },
})

interface Subject {
  readonly kv: {
    put(key: string, value: Uint8Array): Promise<unknown>
    get(key: string): Promise<unknown>
    delete(key: string): Promise<unknown>
    clear(range: { gte: string; lt: string }): Promise<unknown>
  }
  close(): Promise<void>
}

async function open(location: string): Promise<Subject> {
  if (flags.system === 'local') return openLocal({ location })
  if (flags.system === 'node')
    return openNode({ id: 'a', location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true })
  if (flags.system !== 'classic-level') throw new Error('--system must be local, node or classic-level')
  const kv = new ClassicLevel<string, Uint8Array>(location, { valueEncoding: 'view' })
  return { kv: Object.assign(kv, { delete: (key: string) => kv.del(key) }), close: () => kv.close() }
}

const valueBytes = Number(flags['value-bytes'])
const keys = Math.round((Number(flags.megabytes) * 1e6) / valueBytes / 10) * 10
const keyOf = (index: number) => `key/${String(index).padStart(10, '0')}`
const keptKey = () => keyOf(randomInt(keys / 10) * (flags.scattered ? 10 : 1))
const secondsSince = (startMs: number) => Math.round((performance.now() - startMs) / 100) / 10

async function forEachKey(run: (index: number) => unknown): Promise<void> {
  let next = 0
  const caller = async () => {
    while (next < keys) await run(next++)
  }
  await Promise.all(Array.from({ length: Math.min(1000, Math.ceil(2e6 / valueBytes)) }, caller))
}

async function megabytesIn(directory: string): Promise<number> {
  let bytes = 0
  for (const name of await readdir(directory, { recursive: true }))
    bytes += 512 * ((await stat(join(directory, name)).catch(() => undefined))?.blocks ?? 0)
  return Math.round(bytes / 1e6)
}

/** Makes a call every few milliseconds for a second, and returns the latencies. */
async function probe({ kv }: Subject): Promise<number[]> {
  const latenciesMs: number[] = []
  for (const endMs = performance.now() + 1000; performance.now() < endMs; await sleep(5)) {
    const startMs = performance.now()
    await (flags.puts ? kv.put('probe', randomBytes(100)) : kv.get(keptKey()))
    latenciesMs.push(performance.now() - startMs)
  }
  return latenciesMs
}

function summarize(seconds: readonly { latenciesMs: number[] }[]) {
  const sorted = seconds.flatMap(({ latenciesMs }) => latenciesMs).sort((one, other) => one - other)
  const at = (share: number) => Number(sorted[Math.floor(share * (sorted.length - 1))]?.toFixed(2))
  return { p50: at(0.5), p99: at(0.99), max: at(1) }
}

const location = await mkdtemp(join(tmpdir(), 'quorate-reclaim-'))
let subject = await open(location)
try {
  await forEachKey((index) => subject.kv.put(keyOf(index), randomBytes(valueBytes)))
  const fullMb = await megabytesIn(location)
  const deleteStartMs = performance.now()
  if (flags.scattered) await forEachKey((index) => index % 10 > 0 && subject.kv.delete(keyOf(index)))
  else await subject.kv.clear({ gte: keyOf(keys / 10), lt: keyOf(keys) })
  const deleteSeconds = secondsSince(deleteStartMs)
  const startMs = performance.now()
  if (flags.restart) {
    await subject.close()
    subject = await open(location)
  }
  const timeline = [{ latenciesMs: [] as number[], mb: await megabytesIn(location), seconds: 0 }]
  while (secondsSince(startMs) < Number(flags.seconds))
    timeline.push({
      latenciesMs: await probe(subject),
      mb: await megabytesIn(location),
      seconds: secondsSince(startMs),
    })
  const changing = timeline.filter(({ mb }, at) => at > 0 && Math.abs(mb - timeline[at - 1]!.mb) > 1)
  const result = {
    fullMb,
    deleteSeconds,
    halfAfterSeconds: timeline.find(({ mb }) => mb <= fullMb / 2)?.seconds ?? null,
    finalMb: timeline.at(-1)!.mb,
    compactingMs: summarize(changing),
    otherwiseMs: summarize(timeline.filter((second) => !changing.includes(second))),
    timeline: changing.map(({ seconds, mb }) => `${seconds} s: ${mb}`).join(', '),
  }
  console.log(JSON.stringify({ ...flags, ...result }))
} finally {
  await subject.close()
  await rm(location, { recursive: true })
}
