/**
 * Measures write latency while a shard moves back and forth between two groups on three nodes. Half of the callers
 * write continuously to the moving shard, and half to all shards. Each move is compared with a preceding interval of
 * similar length in which nothing moves.
 */
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { MoveReport } from '../src/cluster/balance/move-report.js'
import { forkLoad, memberNames } from './systems.js'

/** Latencies of the writes that completed in an interval, including those that began before it. */
export interface WaitTimes {
  readonly writes: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly longestMs: number
}

export interface MeasuredMove {
  readonly bytes: number
  readonly durationMs: number
  /** How long writes to the shard were blocked. */
  readonly heldMs: number
  /** Writes to the moving shard. `others` has the other writes, and `quiet…` has both before the move. */
  readonly own: WaitTimes
  readonly others: WaitTimes
  readonly quietOwn: WaitTimes
  readonly quietOthers: WaitTimes
}

export interface MovesBenchOptions {
  readonly megabytes: number
  readonly callers: number
  readonly rounds: number
  readonly progress: (line: string) => void
}

const recordBytes = 4096
const valueBytes = 100
/** The pause after a move, in which the source deletes its copy of the shard. */
const cooldownMs = 5000

class Latencies {
  #values: number[] = []

  async time(write: () => Promise<unknown>): Promise<void> {
    const startMs = performance.now()
    await write()
    this.#values.push(performance.now() - startMs)
  }

  /** Summarizes and clears the latencies recorded since the previous call. */
  take(): WaitTimes {
    const sorted = Float64Array.from(this.#values).sort()
    this.#values = []
    const at = (part: number) => sorted[Math.min(Math.floor(sorted.length * part), sorted.length - 1)] ?? 0
    return { writes: sorted.length, p50Ms: at(0.5), p99Ms: at(0.99), longestMs: at(1) }
  }
}

/** Runs the benchmark. A failed write aborts it with that error. */
export async function measureMoves(workspace: Workspace, options: MovesBenchOptions): Promise<MeasuredMove[]> {
  const { megabytes, callers, rounds, progress } = options
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  const start = (id: string) =>
    forkLoad(workspace, id, { system: 'quorate-node', id, location: `${workspace.directory}/${id}`, nodes, groups: 2 })
  const members = await Promise.all(memberNames.map(start))
  const client = await openNode({ role: 'client', transport: tcp(), seeds: addresses })
  const { kv, cluster } = client
  const block = crypto.getRandomValues(new Uint8Array(1 << 16))
  const window = (bytes: number) => {
    const from = Math.floor(Math.random() * (block.length - bytes))
    return block.subarray(from, from + bytes)
  }
  progress(`writing ${megabytes} MiB into one shard`)
  let next = 0
  const records = (megabytes * 2 ** 20) / recordBytes
  await Promise.all(
    Array.from({ length: 64 }, async () => {
      while (next < records) await kv.put(`{moved}${next++}`, window(recordBytes))
    }),
  )
  const [own, others] = [new Latencies(), new Latencies()]
  let isStopped = false
  const call = async (caller: number) => {
    const isOwn = caller % 2 === 0
    const number = () => Math.floor(Math.random() * 10_000)
    while (!isStopped)
      await (isOwn ? own : others).time(() =>
        kv.put(isOwn ? `{moved}own ${number()}` : `other ${number()}`, window(valueBytes)),
      )
  }
  const calling = Promise.all(Array.from({ length: callers }, (_, caller) => call(caller)))
  const moves: MeasuredMove[] = []
  const run = async () => {
    let quietMs = 20_000
    const move = async (key: string) => {
      const { shard, group } = await cluster.explain(key)
      await cluster.moveShard(shard, 3 - group)
    }
    // These moves warm up the JIT compiler.
    for (let count = 0; count < 6; count++) await move('{warm}')
    for (let round = 0; round < rounds; round++) {
      await sleep(cooldownMs)
      own.take()
      others.take()
      await sleep(quietMs)
      const quiet = { quietOwn: own.take(), quietOthers: others.take() }
      await move('{moved}')
      const moved = { own: own.take(), others: others.take() }
      // The cluster map shows the move slightly before its report has the duration.
      let report: MoveReport | undefined
      while (report?.durationMs === undefined)
        report = (await cluster.moves()).findLast(({ outcome }) => outcome === 'moved')
      const { bytes = 0, durationMs, heldMs = 0 } = report
      quietMs = Math.min(durationMs, 20_000)
      moves.push({ bytes, durationMs, heldMs, ...moved, ...quiet })
      progress(`move ${round + 1}: ${(durationMs / 1000).toFixed(1)} s, held for ${heldMs.toFixed(1)} ms`)
    }
  }
  try {
    await Promise.race([run(), calling])
  } finally {
    isStopped = true
  }
  await calling
  await client.close()
  await Promise.all(members.map((member) => member.stop()))
  return moves
}

const describe = ({ p50Ms, p99Ms, longestMs }: WaitTimes): string =>
  `p50 ${p50Ms.toFixed(1)} ms, p99 ${p99Ms.toFixed(1)} ms, longest ${longestMs.toFixed(0)} ms`

export function describeMove({ bytes, durationMs, heldMs, ...times }: MeasuredMove): string {
  return [
    `${(bytes / 2 ** 20).toFixed(0)} MiB in ${(durationMs / 1000).toFixed(1)} s, held for ${heldMs.toFixed(1)} ms`,
    `  writes to the shard: ${describe(times.own)}; before: ${describe(times.quietOwn)}`,
    `  writes to others:    ${describe(times.others)}; before: ${describe(times.quietOthers)}`,
  ].join('\n')
}
