/**
 * Reads the output that a job wrote to the store.
 *
 * Invariant: only a committed generation is ever read.
 */

import { toBytes } from '../../base/bytes.js'
import { UnavailableError } from '../../base/errors.js'
import { bytes, store } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkSurplus, noOptions } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import { bytesToValue } from '../../base/values/value-codec.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { KeyLike, KV, ReadOptions, ScanOptions } from '../../kv/kv.js'
import { kvShapes } from '../../kv/option-shapes.js'
import type { JobKey } from '../api/job.js'
import { decodeBlock, findInBlock } from './blocks.js'
import { blockPrefix } from './generations.js'
import { type Committed, outputReplaced, readManifest } from './manifest.js'

/** The options of `OutputReader.scan`. They work like those of `KV.scan`, on the keys that the job emitted. */
export interface OutputScanOptions extends ReadOptions {
  /** Includes only keys that start with this prefix. */
  readonly prefix?: KeyLike
  /** Includes only keys greater than this one. */
  readonly gt?: KeyLike | undefined
  /** Includes only keys greater than or equal to this one. */
  readonly gte?: KeyLike | undefined
  /** Includes only keys less than this one. */
  readonly lt?: KeyLike | undefined
  /** Includes only keys less than or equal to this one. */
  readonly lte?: KeyLike | undefined
  /** Returns the pairs in descending key order. Default: false. */
  readonly reverse?: boolean | undefined
  /** The maximum number of pairs to return. Default: no limit. */
  readonly limit?: number | undefined
  /** The number of blocks of pairs to request from each group at a time. Default: as for `KV.scan`. */
  readonly pageEntries?: number | undefined
}

/** Reads the committed output of a job at a prefix in the store. `openOutput` creates it. */
export class OutputReader<Value = unknown> {
  readonly #kv: KV
  readonly #prefix: KeyLike
  #committed: Committed

  /** @internal */
  constructor(kv: KV, prefix: KeyLike, committed: Committed) {
    checkSurplus('new OutputReader', 3, arguments)
    this.#kv = kv
    this.#prefix = prefix
    this.#committed = committed
  }

  /** The id of the generation that is being read. */
  get generation(): string {
    return this.#committed.generation
  }

  /**
   * The fencing token of the job that wrote the output. It is greater than that of every earlier job at this prefix.
   */
  get fence(): number {
    return this.#committed.fence
  }

  /** The number of pairs in the output. */
  get pairs(): number {
    return this.#committed.pairs
  }

  /** The name of the job that wrote the output. */
  get job(): string {
    return this.#committed.job
  }

  /**
   * Returns the value of a key, or undefined if the output has no such key. If a newer output has replaced the one that
   * was opened, the reader switches to it.
   *
   * @example
   * const count = await counts.get('whale')
   */
  async get(key: JobKey, rawOptions?: ReadOptions): Promise<Value | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    checkArgument('key', key, bytes)
    const wanted = toBytes(key)
    for (;;) {
      const committed = this.#committed
      for await (const [lastKey, block] of this.#blocks(committed, wanted, undefined, { ...options, limit: 1 })) {
        const found = findInBlock(lastKey, block, wanted)
        if (found !== undefined) return bytesToValue(found) as Value
      }
      // The key either does not exist or was removed because there is a newer generation.
      const { current } = (await readManifest(this.#kv, this.#prefix, options.signal, options)).manifest
      if (current === undefined || isSameOutput(current, committed)) return undefined
      this.#committed = current
    }
  }

  /**
   * Iterates over the pairs in byte order of their keys.
   *
   * @throws UnavailableError `OUTPUT_REPLACED` if a newer output replaced this one during the scan. Scan again.
   * @example
   * for await (const [word, count] of counts.scan({ prefix: 'wh', limit: 10 })) console.log(word, count)
   */
  async *scan(options?: OutputScanOptions): AsyncGenerator<readonly [JobKey, Value]> {
    const { prefix, gt, gte, lt, lte, ...rest } = checkOptions(kvShapes.viewScan, options)
    const committed = this.#committed
    const { gte: from, lt: end } = rangeOf({ prefix: prefix ?? '', gt, gte, lt, lte })
    const to = end ?? undefined
    let remaining = rest.limit ?? Number.POSITIVE_INFINITY
    for await (const [lastKey, block] of this.#blocksOfRange(committed, from, to, rest)) {
      const pairs = decodeBlock(lastKey, block)
      for (const { key, value } of rest.reverse ? pairs.reverse() : pairs) {
        if (remaining === 0) break
        if (Buffer.compare(key, from) < 0 || (to !== undefined && Buffer.compare(key, to) >= 0)) continue
        remaining--
        yield [committed.keys === 'text' ? key.toString('utf8') : new Uint8Array(key), bytesToValue(value) as Value]
      }
      if (remaining === 0) break
    }
    const { current } = (await readManifest(this.#kv, this.#prefix, rest.signal, rest)).manifest
    if (current !== undefined && isSameOutput(current, committed)) return
    if (current !== undefined) this.#committed = current
    throw outputReplaced()
  }

  /** Yields the blocks that end within a range, and the next one, which may begin within it. */
  async *#blocksOfRange(committed: Committed, from: Uint8Array, to: Uint8Array | undefined, options: ScanOptions) {
    const next =
      to === undefined ? [] : this.#blocks(committed, to, undefined, { ...options, reverse: false, limit: 1 })
    if (options.reverse) yield* next
    yield* this.#blocks(committed, from, to, options)
    if (!options.reverse) yield* next
  }

  /** Yields each block whose last key lies within a range, with that key. */
  async *#blocks(
    committed: Committed,
    from: Uint8Array,
    to: Uint8Array | undefined,
    options: ScanOptions,
  ): AsyncGenerator<readonly [lastKey: Uint8Array, block: Uint8Array]> {
    const prefix = blockPrefix(this.#prefix, committed)
    const bounds = { gte: Buffer.concat([prefix, from]), lt: to && Buffer.concat([prefix, to]) }
    for await (const { key, value } of this.#kv.scan({ ...options, prefix, ...bounds }))
      yield [key.subarray(prefix.length), value]
  }
}

const isSameOutput = (left: Committed, right: Committed): boolean =>
  left.generation === right.generation && left.fence === right.fence

publicMethods(OutputReader.prototype, { only: ['scan'] })

/**
 * Opens the output that a job with `output: toKv({ prefix })` has committed.
 *
 * @throws UnavailableError `NO_OUTPUT` if no job has committed an output at this prefix yet.
 * @example
 * await store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toKv({ prefix: 'words/' }) }).result()
 * const counts = await openOutput<number>(store.kv, 'words/')
 * console.log(await counts.get('whale')) // 1
 */
export async function openOutput<Value = unknown>(
  kv: KV,
  prefix: KeyLike,
  rawOptions: ReadOptions = noOptions,
): Promise<OutputReader<Value>> {
  checkSurplus('openOutput', 3, arguments)
  checkArgument('kv', kv, store)
  checkArgument('prefix', prefix, bytes)
  const options = checkOptions(kvShapes.read, rawOptions)
  const { current } = (await readManifest(kv, prefix, options.signal, options)).manifest
  if (current === undefined) throw new UnavailableError('No job has committed an output at this prefix', 'NO_OUTPUT')
  return new OutputReader<Value>(kv, prefix, current)
}
