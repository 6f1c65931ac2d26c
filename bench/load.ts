/**
 * A closed-loop load generator: each concurrent caller starts its next operation when the previous one completes, as
 * the callers of a library do. A cell is one measurement of one operation at one concurrency.
 *
 * 1. Operations that complete during the warm-up or after the deadline are not counted.
 * 2. Every counted latency is kept, so percentiles are exact.
 * 3. A failed operation aborts the measurement with its error, because a rate that includes failures is meaningless.
 */
import { randomBytes } from 'node:crypto'
import { performance } from 'node:perf_hooks'

export type OperationName = 'put' | 'get' | 'scan' | 'lock'

/** The operations that a system under test provides. */
export interface Operations {
  put(key: Uint8Array, value: Uint8Array): Promise<unknown>
  /** Performs a linearizable read and resolves to the value. */
  get(key: Uint8Array): Promise<Uint8Array | undefined>
  /** Reads up to `limit` entries starting at `from`, and resolves to their number. Optional for peers. */
  scan?(from: Uint8Array, limit: number): Promise<number>
  /** Acquires and releases the named lock. A peer whose waiters poll gives up at `untilMs`. Optional for peers. */
  lock?(name: Uint8Array, untilMs: number): Promise<unknown>
}

export interface CellTimes {
  readonly callers: number
  readonly warmUpMs: number
  readonly durationMs: number
}

export interface CellOptions extends CellTimes {
  readonly operation: OperationName
  /** The number of keys. Default: `keyCount`. */
  readonly keys?: number
  /** The value size of puts. Default: `valueBytes`. */
  readonly valueBytes?: number
}

/** One measured cell of the table. */
export interface CellResult {
  readonly operations: number
  readonly opsPerSecond: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly maxMs: number
  /** The longest interval in which no caller completed an operation. */
  readonly longestStallMs: number
}

export const keyCount = 100_000
export const valueBytes = 100
/** The number of entries per scan. */
const scanEntries = 100
/** The number of calls that are timed in a new process. */
const firstCalls = 2000

/** The eight-byte keys, which are the same for every system and are built before timing starts. */
const keys: readonly Uint8Array[] = Array.from({ length: keyCount }, (_, number) => makeKey(number))

function makeKey(number: number): Uint8Array {
  return Buffer.from(`k${String(number).padStart(7, '0')}`)
}

function keyOf(number: number): Uint8Array {
  return keys[number] ?? makeKey(number)
}

/** Values are slices of one random block, so that no store benefits from compression. */
const randomBlock = randomBytes(1 << 18)

function randomKey(count: number): Uint8Array {
  return keyOf(Math.floor(Math.random() * count))
}

function randomValue(bytes = valueBytes): Uint8Array {
  const start = Math.floor(Math.random() * (randomBlock.length - bytes))
  return randomBlock.subarray(start, start + bytes)
}

/** The latencies of a cell. The array grows by doubling, because the rate is not known in advance. */
class Samples {
  #values = new Float64Array(1 << 16)
  #count = 0
  readonly #startMs: number
  #lastCompletionMs: number
  #longestStallMs = 0

  constructor(startMs: number) {
    this.#startMs = this.#lastCompletionMs = startMs
  }

  add(startedMs: number, doneMs: number): void {
    if (this.#count === this.#values.length) {
      const larger = new Float64Array(this.#values.length * 2)
      larger.set(this.#values)
      this.#values = larger
    }
    this.#values[this.#count++] = doneMs - startedMs
    this.#longestStallMs = Math.max(this.#longestStallMs, doneMs - this.#lastCompletionMs)
    this.#lastCompletionMs = doneMs
  }

  summarize(durationMs: number): CellResult {
    if (this.#count === 0) throw new Error(`No operation completed in ${durationMs} ms`)
    const sorted = this.#values.subarray(0, this.#count).sort()
    const quantile = (fraction: number) => sorted[Math.min(sorted.length - 1, Math.floor(fraction * sorted.length))]!
    return {
      operations: sorted.length,
      opsPerSecond: sorted.length / (durationMs / 1000),
      p50Ms: quantile(0.5),
      p99Ms: quantile(0.99),
      maxMs: quantile(1),
      longestStallMs: Math.max(this.#longestStallMs, this.#startMs + durationMs - this.#lastCompletionMs),
    }
  }
}

/** Resolves to undefined if no operation of a cell completed. The cell may run in another process. */
export function unlessStalled<Result>(cell: Promise<Result>): Promise<Result | undefined> {
  return cell.catch((error: Error) =>
    error.message.includes('No operation completed') ? undefined : Promise.reject(error),
  )
}

/** Writes every key once, so that each get finds a value. */
export async function preload(operations: Operations, count = keyCount, callers = 256): Promise<void> {
  let next = 0
  const work = async () => {
    for (let number = next++; number < count; number = next++) await operations.put(keyOf(number), randomValue())
  }
  await Promise.all(Array.from({ length: callers }, work))
}

/** Writes `bytes` bytes as 2 KiB values under distinct keys. */
export async function fill(operations: Operations, bytes: number, callers = 64): Promise<void> {
  const size = 2048
  let next = 0
  const work = async () => {
    for (let number = next++; number * size < bytes; number = next++) {
      const start = (number * 7919) % (randomBlock.length - size)
      await operations.put(Buffer.from(`fill ${number}`), randomBlock.subarray(start, start + size))
    }
  }
  await Promise.all(Array.from({ length: callers }, work))
}

/** Runs one cell. The clock can be replaced, for tests. */
export function measure(
  operations: Operations,
  options: CellOptions,
  nowMs = () => performance.now(),
): Promise<CellResult> {
  const count = options.keys ?? keyCount
  let nextLock = 0
  const untilMs = performance.now() + options.warmUpMs + options.durationMs

  const each: Record<OperationName, () => Promise<unknown>> = {
    put: () => operations.put(randomKey(count), randomValue(options.valueBytes)),
    get: () => verifiedGet(operations, randomKey(count)),
    scan: async () => {
      const found = await operations.scan?.(randomKey(count - scanEntries), scanEntries)
      if (found !== scanEntries) throw new Error(`A scan returned ${found} entries, expected ${scanEntries}`)
    },
    // Names are used round-robin, so that locks are uncontended unless there are fewer keys than callers.
    lock: async () => {
      if (operations.lock === undefined) throw new Error('This system has no locks')
      await operations.lock(keyOf(nextLock++ % count), untilMs)
    },
  }
  return measureCalls(each[options.operation], options, nowMs)
}

/** Measures one caller's first puts, or its first gets, which read the keys of those puts. */
export function measureFirst(operations: Operations, operation: 'put' | 'get'): Promise<CellResult> {
  let next = 0
  const put = () => operations.put(keyOf(next++), randomValue())
  const get = () => verifiedGet(operations, keyOf(next++))
  return measureCount(operation === 'put' ? put : get, firstCalls, 1)
}

async function verifiedGet(operations: Operations, key: Uint8Array): Promise<void> {
  const value = await operations.get(key)
  if (value?.length !== valueBytes)
    throw new Error(`A get resolved to ${value?.length ?? 'no'} bytes, expected ${valueBytes}`)
}

/** Runs one cell of any operation. `allCalls` includes those of the warm-up, and those that ended too late. */
export async function measureCalls(
  once: () => Promise<unknown>,
  { callers, warmUpMs, durationMs }: CellTimes,
  nowMs = () => performance.now(),
): Promise<CellResult & { readonly allCalls: number }> {
  let allCalls = 0
  const countFromMs = nowMs() + warmUpMs
  const endMs = countFromMs + durationMs
  const samples = new Samples(countFromMs)
  const caller = async () => {
    for (let startedMs = nowMs(); startedMs < endMs; startedMs = nowMs()) {
      await once()
      allCalls++
      const doneMs = nowMs()
      if (doneMs >= countFromMs && doneMs <= endMs) samples.add(startedMs, doneMs)
    }
  }
  await Promise.all(Array.from({ length: callers }, caller))
  return { ...samples.summarize(durationMs), allCalls }
}

/** Measures a fixed number of operations, without a warm-up. */
export async function measureCount(once: () => Promise<unknown>, count: number, callers: number): Promise<CellResult> {
  const startMs = performance.now()
  const samples = new Samples(startMs)
  let started = 0
  const caller = async () => {
    while (started++ < count) {
      const startedMs = performance.now()
      await once()
      samples.add(startedMs, performance.now())
    }
  }
  await Promise.all(Array.from({ length: callers }, caller))
  return samples.summarize(performance.now() - startMs)
}
