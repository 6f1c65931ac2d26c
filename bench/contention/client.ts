/**
 * The client side of the benchmarks of contention, overload and processor time.
 *
 * Invariant: an open loop starts calls by the clock, however many are pending, and reports how many it could start.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Node } from '../../src/node/node.js'
import { type CellTimes, measureCalls } from '../load.js'

export type CallName = keyof ReturnType<typeof callsOf>

export interface OpenLoop {
  readonly name: CallName
  readonly callsPerSecond: number
  readonly timeoutMs: number
  readonly warmUpMs: number
  readonly durationMs: number
}

/** Calls per second. */
export interface OpenLoopResult {
  readonly started: number
  readonly succeeded: number
}

const numberOf = (entry?: { value: Uint8Array }) => Number(Buffer.from(entry?.value ?? []).toString())
const pick = () => Math.floor(Math.random() * 100_000)
const value = Buffer.alloc(100)

/** The calls of a cell that write a key and a counter, and the runs of their functions, including the warm-up. */
export interface RunCounts {
  calls: number
  runs: number
}

function callsOf({ kv, locks }: Node, timeoutMs: number, counts: RunCounts = { calls: 0, runs: 0 }) {
  const options = { timeoutMs }
  const countWith = (add: 'increment' | 'sum') => {
    const key = `own/${pick()}`
    counts.calls++
    return kv.transaction((tx) => [counts.runs++, tx.put(key, value), tx[add]('counter', 1)], options)
  }
  return {
    put: () => kv.put(`key/${pick()}`, value, options),
    lock: async () => (await locks.acquire(`lock/${pick()}`, options)).release(),
    'put and delete': async (key = `once/${pick()}`) => {
      await kv.put(key, value, options)
      await kv.delete(key, options)
    },
    // It has more permits than any benchmark has callers.
    semaphore: async () => (await locks.semaphore('wide', 1000).acquire(options)).release(),
    'hot transaction': () =>
      kv.transaction(async (tx) => tx.put('hot', `${numberOf(await tx.get('hot')) + 1}`), options),
    'hot update': () => kv.update('hot', (entry) => `${numberOf(entry) + 1}`, options),
    'hot increment': () => countWith('increment'),
    'hot sum': () => countWith('sum'),
    transfer: (from = `account/${pick()}`, to = `account/${pick()}`) =>
      kv.transaction((tx) => Promise.all([tx.increment(from, -1), tx.increment(to, 1)]), options),
    'count, then insert': (prefix = `orders/${pick()}/`) =>
      kv.transaction(async (tx) => tx.put(prefix + (await tx.count({ prefix })), 'new'), options),
  }
}

export function contentionHandlers(node: Node) {
  return {
    'closed-loop': async (cell: CellTimes & { name: CallName }) => {
      const counts = { calls: 0, runs: 0 }
      return { ...(await measureCalls(callsOf(node, 60_000, counts)[cell.name], cell)), ...counts }
    },
    'open-loop': (loop: OpenLoop) => runOpenLoop(callsOf(node, loop.timeoutMs)[loop.name], loop),
  }
}

async function runOpenLoop(call: () => Promise<unknown>, loop: OpenLoop): Promise<OpenLoopResult> {
  const countFromMs = performance.now() + loop.warmUpMs
  const endMs = countFromMs + loop.durationMs
  const weight = (nowMs: number) => (nowMs >= countFromMs && nowMs < endMs ? 1000 / loop.durationMs : 0)
  const result = { started: 0, succeeded: 0 }
  let pending = 0
  const onFailure = () => pending--
  const onSuccess = () => {
    pending--
    result.succeeded += weight(performance.now())
  }
  for (let due = 0, lastMs = performance.now(); lastMs < endMs; await sleep(1)) {
    const nowMs = performance.now()
    // A process that cannot keep up would otherwise make each tick longer than the last.
    for (due += (Math.min(nowMs - lastMs, 100) * loop.callsPerSecond) / 1000; due >= 1; due--) {
      pending++
      result.started += weight(nowMs)
      call().then(onSuccess, onFailure)
    }
    lastMs = nowMs
  }
  while (pending > 0) await sleep(10)
  return result
}
