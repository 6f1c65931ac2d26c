/**
 * Plans the splits of keys in the store. The store cannot report how many keys a range has, so the key space is probed
 * as a trie, with one single-entry scan for each branch. A task whose range turns out to be too large stops early, and
 * the remainder becomes one or more new ranges. A small range is not divided at all.
 *
 * If nodes hold only some of the shards, each shard is divided separately. Some node then has all the data that a task
 * reads, however the shards have moved by the time it runs.
 *
 * Invariants:
 * 1. The ranges (of each shard, if they are planned by shard) are disjoint and in order, and cover exactly the
 *    requested range.
 * 2. The same keys produce the same ranges.
 * 3. Once a task has ended a range early, that range is fixed: any later attempt scans the same keys.
 */

import { crc32 } from 'node:zlib'
import PQueue from 'p-queue'
import { commonLength, prefixEnd } from '../../base/bytes.js'
import { retry } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { copyBytes } from '../../base/values/byte-builder.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import { isSnapshotLost } from '../../kv/snapshots/source.js'
import { limits } from '../api/limits.js'
import type { Placement } from '../api/runner-context.js'
import { storeRetry } from '../util/store-retry.js'
import { type Scanner, scannerOf } from './placement.js'
import { type InputPlan, type KeyRange, type PlanOptions, type RangeSplit, shardOf } from './splits.js'

/** The initial number of ranges: enough for a dozen nodes, with some to spare for load balancing. */
const initialRanges = 48
const rangesPerSlot = 6
/** The number of ranges into which the remainder of a range is divided. */
const furtherRanges = 4
/**
 * Each range ends with a task that is not full, so most remainders stay whole. Their first key decides, because a rule
 * that depends on timing could change the result of `combine` from run to run.
 */
const remaindersPerDivision = 4
/** Planning may scan this many times for each range that is wanted. */
const probesPerRange = 4

/** A range up to this size is not divided, because further tasks and processes would cost more than they save. */
const smallRangeBytes = 1024 * 1024

const shardConcurrency = 16

export interface KeyPlanOptions extends PlanOptions {
  readonly runtime: Runtime
  readonly placement?: Placement | undefined
  readonly snapshot?: string | undefined
  /** An estimate of how many tasks run at a time. Fewer ranges cost less, and give `combine` more to merge. */
  readonly slots?: number
  /** The ranges that an earlier coordinator of the job planned. They are reused, because the keys may have changed. */
  readonly earlier?: readonly RangeSplit[] | undefined
}

export async function planKeys(
  kv: ExtendedKV,
  sources: readonly KeyRange[],
  options: KeyPlanOptions,
): Promise<InputPlan> {
  const { runtime, signal, placement, snapshot } = options
  const maxBytes = Math.min(options.splitBytes, limits.maxSplitBytes)
  const wantedRanges = Math.min(initialRanges, rangesPerSlot * (options.slots ?? initialRanges))
  const onTransient = (error: unknown) => {
    if (isSnapshotLost(error)) throw error
  }
  const plan = async (range: KeyRange, wanted: number, shard?: number): Promise<RangeSplit[]> => {
    const ranges = await retry({ ...storeRetry, runtime, signal, onTransient }, async () => {
      const scanner = scannerOf({ kv, placement, snapshot }, shard)
      // Measuring a shard would bring its data across the network, which planning by shard is meant to avoid.
      const isSmall = shard === undefined && (await fitsIn(Math.min(maxBytes, smallRangeBytes), scanner, range, signal))
      return divideRange(scanner, range, isSmall ? 1 : wanted, signal)
    })
    return ranges.map((part) => ({ kind: 'range', range: part, maxBytes, shard }))
  }
  const planShards = async (whole: KeyRange, shards: readonly (number | undefined)[], wanted: number) => {
    const queue = new PQueue({ concurrency: shardConcurrency })
    const planned = queue.addAll(shards.map((shard) => () => plan(whole, wanted, shard)))
    return (await planned.finally(() => queue.clear())).flat() as RangeSplit[]
  }
  const planAll = async (whole: KeyRange): Promise<RangeSplit[]> => {
    if (!options.byShards || placement === undefined) return plan(whole, wantedRanges)
    const nonEmpty = await planShards(whole, [...Array(placement.shards).keys()], 1)
    // Keys with a `{tag}` may be concentrated in a few shards, which are then divided further.
    const wanted = Math.floor(wantedRanges / nonEmpty.length)
    return wanted > 1 ? planShards(whole, nonEmpty.map(shardOf), wanted) : nonEmpty
  }
  return {
    splits: options.earlier ?? (await Promise.all(sources.map(planAll))).flat(),
    divide: async (range, shard) =>
      crc32(range.from) % remaindersPerDivision === 0
        ? plan(range, furtherRanges, shard)
        : [{ kind: 'range', range, maxBytes, shard }],
    close: async () => {},
  }
}

/** Whether the keys and values of a range have at most this many bytes. */
async function fitsIn(bytes: number, kv: Scanner, { from, to }: KeyRange, signal: AbortSignal): Promise<boolean> {
  let remaining = bytes
  for await (const { key, value } of kv.scan({ gte: from.length === 0 ? undefined : from, lt: to, signal })) {
    remaining -= key.length + value.length
    if (remaining < 0) return false
  }
  return true
}

/** A subtree of the key trie, with its first key. */
interface Branch {
  readonly prefix: Uint8Array
  readonly first: Uint8Array
}

/** Divides a range into at most about `wanted` non-empty ranges. Returns none if the range has no keys. */
export async function divideRange(
  kv: Scanner,
  range: KeyRange,
  wanted: number,
  signal: AbortSignal,
): Promise<KeyRange[]> {
  const search = new BoundarySearch(kv, range, wanted, signal)
  const boundaries = await search.run()
  return boundaries === undefined ? [] : splitAt(range, boundaries, wanted)
}

/** Searches the trie of a range's keys breadth first, until it has enough boundaries or has used up its probes. */
class BoundarySearch {
  readonly #kv: Scanner
  readonly #range: KeyRange
  readonly #wanted: number
  readonly #signal: AbortSignal
  readonly #boundaries: Uint8Array[] = []
  /** The branches that have not been expanded yet. */
  readonly #queue: Branch[] = []
  #probesLeft: number

  constructor(kv: Scanner, range: KeyRange, wanted: number, signal: AbortSignal) {
    this.#kv = kv
    this.#range = range
    this.#wanted = wanted
    this.#signal = signal
    this.#probesLeft = wanted * probesPerRange
  }

  /** Resolves to the boundaries in key order, or to undefined if the range has no keys. */
  async run(): Promise<Uint8Array[] | undefined> {
    const first = await this.#probe(this.#range, 'first')
    if (first === undefined) return undefined
    this.#queue.push({ prefix: new Uint8Array(0), first })
    while (this.#queue.length > 0 && this.#boundaries.length + 1 < this.#wanted && this.#probesLeft > 0)
      await this.#expand(this.#queue.shift()!)
    return this.#boundaries.sort(Buffer.compare)
  }

  /** Finds the byte at which the keys of a branch fork, and adds a boundary before each child but the first. */
  async #expand(branch: Branch): Promise<void> {
    const { from, to } = withPrefix(this.#range, branch.prefix)
    const last = await this.#probe({ from, to }, 'last')
    if (last === undefined || Buffer.compare(last, branch.first) === 0) return
    const depth = commonLength(branch.first, last)
    let child: Uint8Array | undefined = branch.first
    while (child !== undefined && this.#probesLeft > 0) {
      const prefix = copyBytes(child, 0, depth + 1)
      if (Buffer.compare(child, branch.first) > 0) this.#boundaries.push(prefix)
      // A key that ends at the fork is a prefix of its siblings, so only that one key is skipped.
      const isLeaf = child.length <= depth
      if (!isLeaf) this.#queue.push({ prefix, first: child })
      const after = isLeaf ? Buffer.concat([child, Buffer.of(0)]) : prefixEnd(prefix)
      if (after === undefined || !isBefore(after, to)) return
      child = await this.#probe({ from: after, to }, 'first')
    }
  }

  /** Resolves to the first or the last key of a range. */
  async #probe({ from, to }: KeyRange, end: 'first' | 'last'): Promise<Uint8Array | undefined> {
    this.#probesLeft--
    // The store has no empty key, so an empty lower bound is the same as no bound.
    const gte = from.length === 0 ? undefined : from
    const options = { gte, lt: to, limit: 1, keysOnly: true, reverse: end === 'last', signal: this.#signal }
    for await (const { key } of this.#kv.scan(options)) return key
    return undefined
  }
}

const isBefore = (key: Uint8Array, to: KeyRange['to']): boolean => to === undefined || Buffer.compare(key, to) < 0

/** Narrows a range to the keys that have the prefix. */
function withPrefix({ from, to }: KeyRange, prefix: Uint8Array): KeyRange {
  const after = prefixEnd(prefix)
  return {
    from: Buffer.compare(prefix, from) < 0 ? from : prefix,
    to: after !== undefined && isBefore(after, to) ? after : to,
  }
}

/** Splits a range at evenly spaced boundaries. There may be too many, because a branch has up to 256 children. */
function splitAt(range: KeyRange, boundaries: readonly Uint8Array[], wanted: number): KeyRange[] {
  const ranges: KeyRange[] = []
  let from = range.from
  const step = Math.max(1, Math.floor((boundaries.length + 1) / wanted))
  for (const [at, boundary] of boundaries.entries()) {
    if ((at + 1) % step !== 0 || Buffer.compare(boundary, from) <= 0) continue
    ranges.push({ from, to: boundary })
    from = boundary
  }
  ranges.push({ from, to: range.to })
  return ranges
}
