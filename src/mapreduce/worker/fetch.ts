/**
 * Fetches the input of tasks: splits from the coordinator, key ranges from the store, and the runs of a reduce from the
 * nodes that hold them.
 *
 * Invariants:
 * 1. All input is pulled in pieces, with a bounded number of requests in flight.
 * 2. The runs of a reduce are kept in memory up to `memoryBytes`, and in a file beyond that.
 * 3. If a run is unavailable, the error names its map, so that the map can run again.
 */
import { type FileHandle, open } from 'node:fs/promises'
import { join } from 'node:path'
import PQueue from 'p-queue'
import { InvalidArgumentError, messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import { backoff, isTransient } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import { bytesToValue, valueToText } from '../../base/values/value-codec.js'
import { pause } from '../../base/waiting.js'
import { limits } from '../api/limits.js'
import type { JobMessenger } from '../api/runner-context.js'
import { decodeBlock } from '../output/blocks.js'
import { scanLocalReplicas } from '../plan/local-scan.js'
import { type StoreWithPlacement, scannerOf } from '../plan/placement.js'
import type { KeyRange, RangeSplit } from '../plan/splits.js'
import { Method } from '../protocol/methods.js'
import { inputRequest, type ReadItem, type RunReference, readRequest } from '../protocol/task-messages.js'
import type { ReduceRun } from '../task/task.js'
import type { TaskOutputs } from './task-outputs.js'

const maxRequestsInFlight = 4
/** How often a request for bytes is tried. The delay between tries grows fourfold. */
const maxTries = 3
const firstRetryDelayMs = 100
const pieceTimeoutMs = 10_000

/** The output of a map is unavailable, so the map may have to run again. */
export class LostMapError extends QuorateError {
  readonly map: number
  readonly attempt: number
  /** True if the node responded that it does not have the output, and false if it merely did not respond. */
  readonly gone: boolean

  constructor(run: RunReference, cause: unknown) {
    super('MAP_OUTPUT_LOST', `The output of map ${run.map} is unavailable: ${messageOf(cause)}`, true, { cause })
    this.map = run.map
    this.attempt = run.attempt
    this.gone = cause instanceof QuorateError && cause.code === 'NO_OUTPUT'
  }
}

export interface FetchContext {
  readonly messenger: JobMessenger
  readonly runtime: Runtime
  readonly signal: AbortSignal
}

/** Requests exactly `expected` bytes, and retries if the peer is unreachable or overloaded. */
export async function requestBytes(
  context: FetchContext,
  address: string,
  method: string,
  payload: Uint8Array,
  expected: number,
): Promise<Uint8Array> {
  for (let tries = 1; ; tries++) {
    try {
      const reply = await context.messenger.request(address, method, payload, {
        lane: 'bulk',
        timeoutMs: pieceTimeoutMs,
        signal: context.signal,
      })
      if (reply.length !== expected)
        throw new QuorateError('NO_OUTPUT', `Received ${reply.length} bytes instead of ${expected}`, false)
      return reply
    } catch (error) {
      context.signal.throwIfAborted()
      if (!isTransient(error, { idempotent: false }) || tries >= maxTries) throw error
      await pause(context.runtime, backoff(tries - 1, firstRetryDelayMs, Number.POSITIVE_INFINITY, 4), context.signal)
    }
  }
}

/** Fetches the bytes of a split from the coordinator. */
export async function fetchSplit(
  context: FetchContext,
  coordinator: string,
  split: { readonly jobId: string; readonly taskId: number; readonly length: number },
): Promise<Uint8Array<ArrayBuffer>> {
  const bytes = new Uint8Array(new ArrayBuffer(split.length))
  const queue = new PQueue({ concurrency: maxRequestsInFlight })
  const pieces: Promise<void>[] = []
  for (let offset = 0; offset < split.length; offset += limits.maxPieceBytes) {
    const length = Math.min(limits.maxPieceBytes, split.length - offset)
    pieces.push(
      queue.add(async () => {
        const payload = inputRequest.encode({ jobId: split.jobId, taskId: split.taskId, offset, length })
        bytes.set(await requestBytes(context, coordinator, Method.input, payload, length), offset)
      }),
    )
  }
  try {
    await Promise.all(pieces)
  } catch (error) {
    queue.clear()
    throw error
  }
  return bytes
}

/**
 * Reads the keys and values of a range as encoded entries. It stops after `maxBytes`, and then returns the next key.
 */
export async function scanRange(
  store: StoreWithPlacement,
  range: KeyRange & Pick<RangeSplit, 'maxBytes' | 'prefixBytes' | 'shard'>,
  signal: AbortSignal,
): Promise<{ bytes: Uint8Array<ArrayBuffer>; next: Uint8Array | undefined }> {
  const builder = new ByteBuilder(64 * 1024)
  // The store has no empty key, so an empty lower bound means no bound.
  const { prefixBytes } = range
  const scanOptions = { gte: range.from.length === 0 ? undefined : range.from, lt: range.to }
  const scanner = scannerOf(store, range.shard)
  // A snapshot is read from this node's replicas anyway.
  const entries = store.snapshot
    ? scanner.scan({ ...scanOptions, signal })
    : scanLocalReplicas(scanner, scanOptions, signal)
  const add = (key: Uint8Array, value: Uint8Array): void => {
    builder.varint(key.length)
    builder.raw(key)
    builder.varint(0)
    builder.varint(value.length)
    builder.raw(value)
  }
  for await (const { key: fullKey, value: stored } of entries) {
    if (range.maxBytes !== undefined && builder.length >= range.maxBytes)
      return { bytes: builder.take(), next: fullKey }
    if (prefixBytes === undefined) add(fullKey, stored)
    else
      for (const { key, value } of decodeBlock(fullKey.subarray(prefixBytes), stored))
        add(key, valueToText(bytesToValue(value), key))
    if (builder.length > limits.maxSplitBytes)
      throw new InvalidArgumentError(
        `A range of keys has grown too large while the job was running (over ${limits.maxSplitBytes} bytes): run the job again`,
        'INPUT_CHANGED',
      )
  }
  return { bytes: builder.take(), next: undefined }
}

/** The pieces of runs that one request fetches from one node. */
interface Batch {
  readonly node: number
  readonly items: { readonly run: RunReference; readonly item: ReadItem; readonly target: number }[]
  bytes: number
}

export interface FetchRunsOptions {
  readonly jobId: string
  readonly part: number
  readonly runs: readonly RunReference[]
  /** The address for each node index. It is undefined for a node that is not among this node's peers. */
  readonly addresses: readonly (string | undefined)[]
  /** The index of this node, or -1 if it holds none of the runs. */
  readonly localNode: number
  readonly outputs: TaskOutputs
  readonly memoryBytes: number
  readonly fileName: string
}

export interface FetchedRuns {
  readonly runs: readonly ReduceRun[]
  /** The number of bytes that came from other nodes. */
  readonly fetchedBytes: number
}

/**
 * Gathers all runs of a partition. Runs in local files are used in place, and the others are fetched.
 * @throws LostMapError if a run is unavailable
 */
export async function fetchRuns(context: FetchContext, options: FetchRunsOptions): Promise<FetchedRuns> {
  const { jobId, part, outputs, localNode } = options
  const localRuns: (ReduceRun | undefined)[] = []
  const batches: Batch[] = []
  const open: (Batch | undefined)[] = []
  const targets: number[] = []
  let total = 0
  let fetchedBytes = 0
  for (const [position, run] of options.runs.entries()) {
    const wholeRun: ReadItem = {
      kind: 'map',
      taskId: run.map,
      attempt: run.attempt,
      segment: run.segment,
      part,
      offset: 0,
      length: run.length,
    }
    if (run.node === localNode) {
      const file = locate(outputs, run, wholeRun)
      if (file !== undefined) {
        localRuns[position] = { map: run.map, length: run.length, checksum: run.checksum, ...file }
        continue
      }
    } else {
      fetchedBytes += run.length
    }
    targets[position] = total
    for (let offset = 0; offset < run.length;) {
      let batch = open[run.node]
      if (batch === undefined || batch.bytes >= limits.maxPieceBytes || batch.items.length >= 1000) {
        batch = { node: run.node, items: [], bytes: 0 }
        open[run.node] = batch
        batches.push(batch)
      }
      const length = Math.min(run.length - offset, limits.maxPieceBytes - batch.bytes)
      batch.items.push({ run, item: { ...wholeRun, offset, length }, target: total + offset })
      batch.bytes += length
      offset += length
    }
    total += run.length
  }
  const target =
    total <= options.memoryBytes ? new MemoryTarget(total) : await FileTarget.make(outputs, options.fileName)
  try {
    await fetchBatches(context, options, jobId, batches, target)
    const runs = options.runs.map(
      (run, position) => localRuns[position] ?? target.runAt(run, targets[position] as number),
    )
    return { runs, fetchedBytes }
  } finally {
    await target.close()
  }
}

function locate(
  outputs: TaskOutputs,
  run: RunReference,
  wholeRun: ReadItem,
): { path: string; offset: number } | undefined {
  try {
    return outputs.locate(wholeRun)
  } catch (error) {
    throw new LostMapError(run, error)
  }
}

async function fetchBatches(
  context: FetchContext,
  options: FetchRunsOptions,
  jobId: string,
  batches: readonly Batch[],
  target: Target,
): Promise<void> {
  const queue = new PQueue({ concurrency: maxRequestsInFlight })
  const fetchBatch = async (batch: Batch): Promise<void> => {
    const items = batch.items.map(({ item }) => item)
    let bytes: Uint8Array
    try {
      if (batch.node === options.localNode) bytes = await options.outputs.read(items)
      else {
        const address = options.addresses[batch.node]
        if (address === undefined)
          throw new UnavailableError('The node that holds it is not among the peers of this node')
        bytes = await requestBytes(context, address, Method.read, readRequest.encode({ jobId, items }), batch.bytes)
      }
    } catch (error) {
      context.signal.throwIfAborted()
      const lost = new LostMapError((batch.items[0] as Batch['items'][0]).run, error)
      if (!lost.gone || batch.items.length === 1) throw lost
      // At least one run of the batch is gone. Bisect the batch to find out which.
      const middle = batch.items.length >> 1
      for (const half of [batch.items.slice(0, middle), batch.items.slice(middle)]) {
        await fetchBatch({ node: batch.node, items: half, bytes: half.reduce((sum, { item }) => sum + item.length, 0) })
      }
      return
    }
    let at = 0
    for (const { item, target: position } of batch.items) {
      await target.write(bytes.subarray(at, at + item.length), position)
      at += item.length
    }
  }
  try {
    await Promise.all(batches.map((batch) => queue.add(() => fetchBatch(batch))))
  } catch (error) {
    queue.clear()
    // Requests in flight still write to the target, so they must end before it is closed.
    await queue.onIdle()
    throw error
  }
}

interface Target {
  write(bytes: Uint8Array, position: number): Promise<void>
  runAt(run: RunReference, position: number): ReduceRun
  close(): Promise<void>
}

class MemoryTarget implements Target {
  readonly #bytes: Uint8Array<ArrayBuffer>

  constructor(length: number) {
    this.#bytes = new Uint8Array(new ArrayBuffer(length))
  }

  async write(bytes: Uint8Array, position: number): Promise<void> {
    this.#bytes.set(bytes, position)
  }

  runAt({ map, length, checksum }: RunReference, position: number): ReduceRun {
    return { map, length, checksum, bytes: this.#bytes.subarray(position, position + length) }
  }

  async close(): Promise<void> {}
}

class FileTarget implements Target {
  readonly #file: FileHandle
  readonly #path: string

  private constructor(file: FileHandle, path: string) {
    this.#file = file
    this.#path = path
  }

  static async make(outputs: TaskOutputs, name: string): Promise<FileTarget> {
    await outputs.ensureDirectory()
    const path = join(outputs.directory, `${name}-fetched`)
    return new FileTarget(await open(path, 'wx'), path)
  }

  async write(bytes: Uint8Array, position: number): Promise<void> {
    for (let done = 0; done < bytes.length;) {
      done += (await this.#file.write(bytes, done, bytes.length - done, position + done)).bytesWritten
    }
  }

  runAt({ map, length, checksum }: RunReference, position: number): ReduceRun {
    return { map, length, checksum, path: this.#path, offset: position }
  }

  async close(): Promise<void> {
    await this.#file.close()
  }
}
