/**
 * The client side of the benchmark of reads at one point in time. One round measures each cost next to its baseline.
 *
 * Invariant: a scan that misses a key aborts the benchmark.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Store } from '../../src/index.js'
import { type CellTimes, measureCalls } from '../load.js'
import type { EtcdConnection } from '../peers/etcd-client.js'
import { median } from '../report.js'

export interface ReportStore {
  put(key: Uint8Array, value: Uint8Array): Promise<unknown>
  /** Reads all entries, and resolves to their number. */
  scan(): Promise<number>
  snapshot(): Promise<{ scan(): Promise<number>; close(): Promise<void> }>
}

const prefix = 'bookings/'
const keyCount = 50_000
const keyOf = (number: number) => Buffer.from(`${prefix}${number}`)
const value = Buffer.alloc(100, 'v')

export function quorateReports(kv: Store): ReportStore {
  const scan = async (source: Pick<Store, 'scan'>) => {
    let count = 0
    for await (const _ of source.scan({ prefix })) count++
    return count
  }
  return {
    put: (key, bytes) => kv.put(key, bytes),
    scan: () => scan(kv),
    snapshot: async () => {
      const snapshot = await kv.snapshot()
      return { scan: () => scan(snapshot), close: () => snapshot.close() }
    },
  }
}

/** etcd keeps all versions until they are compacted, so its snapshot is the revision of a linearizable read. */
export function etcdReports(connection: EtcdConnection): ReportStore {
  const scan = async (revision = 0) => {
    for (let [count, gte] = [0, Buffer.from(prefix)]; ;) {
      // etcd walks its index to the end of the range for each page, so large pages suit it best.
      const page = await connection.range(gte, Buffer.from(`${prefix}~`), 10_000, revision)
      if (page.length === 0) return count
      count += page.length
      gte = Buffer.concat([page.at(-1)!.key, Buffer.of(0)])
    }
  }
  return {
    put: (key, bytes) => connection.put(key, bytes),
    scan,
    snapshot: async () => {
      const revision = await connection.revision()
      return { scan: () => scan(revision), close: async () => {} }
    },
  }
}

export async function loadReports(store: ReportStore, count = keyCount): Promise<void> {
  let next = 0
  const work = async () => {
    while (next < count) await store.put(keyOf((next++ * keyCount) / count), value)
  }
  await Promise.all(Array.from({ length: 256 }, work))
}

/** By the name of a figure: its value, and that of its baseline. */
export type ReportRound = Record<string, readonly [measured: number, baseline: number]>

export async function measureReportRound(
  store: ReportStore,
  { round, ...times }: CellTimes & { readonly round: number },
): Promise<ReportRound> {
  const put = () => store.put(keyOf(Math.floor(Math.random() * keyCount)), value)
  const timed = async <Result>(into: number[], call: () => Promise<Result>) => {
    const startMs = performance.now()
    const result = await call()
    into.push(performance.now() - startMs)
    return result
  }
  const scanRates = async (snapshot: Pick<ReportStore, 'scan'>) => {
    const durations: [number[], number[]] = [[], []]
    for (let scan = 0; scan < 6; scan++)
      if ((await timed(durations[scan % 2]!, scan % 2 === 0 ? snapshot.scan : store.scan)) !== keyCount)
        throw new Error('A scan has missed keys')
    return durations.map((own) => (1000 * keyCount) / median(own)) as [number, number]
  }
  const [putMs, takeMs]: [number[], number[]] = [[], []]
  while (putMs.length < 50) {
    await sleep(20)
    await timed(putMs, put)
    await sleep(20)
    await (await timed(takeMs, store.snapshot)).close()
  }
  const quiet = await store.snapshot()
  await loadReports(store, keyCount / 100)
  const fewChanged = await scanRates(quiet)
  await loadReports(store)
  const allChanged = await scanRates(quiet)
  await quiet.close()
  const loadedMs: number[] = []
  const withNone = () => measureCalls(put, times)
  const withOne = async () => {
    const open = await store.snapshot()
    return withNone().finally(open.close)
  }
  const withMany = () => {
    const taken: Promise<void>[] = []
    const timer = setInterval(() => taken.push(timed(loadedMs, store.snapshot).then((each) => each.close())), 100)
    return withNone().finally(() => {
      clearInterval(timer)
      return Promise.all(taken)
    })
  }
  // The order rotates, because a flush or a compaction falls into the same part of every round.
  const cells = new Map<unknown, Awaited<ReturnType<typeof withNone>>>()
  for (const at of [round, round + 1, round + 2]) {
    const measure = [withNone, withOne, withMany][at % 3]!
    cells.set(measure, await measure())
  }
  const alone = cells.get(withNone)!.opsPerSecond
  const besideOne = cells.get(withOne)!.opsPerSecond
  const besideMany = cells.get(withMany)!
  return {
    'ms to take one, against a put': [median(takeMs), median(putMs)],
    'the same under full load': [median(loadedMs), besideMany.p50Ms],
    'puts/s with one open': [besideOne, alone],
    'puts/s while 10 a second are taken': [besideMany.opsPerSecond, alone],
    'scanned keys/s, 1 % changed': fewChanged,
    'scanned keys/s, all changed': allChanged,
  }
}
