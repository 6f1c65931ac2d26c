/**
 * Plans the splits of keys in the store. The store cannot report how many keys a range has, so the key space is probed
 * as a trie, with one single-entry scan for each branch. A task whose range turns out to be too large stops early, and
 * the remainder is divided again.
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

import PQueue from 'p-queue'
import { commonLength, prefixEnd } from '../../base/bytes.js'
import { retry } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { copyBytes } from '../../base/values/byte-builder.js'
import type { KV } from '../../kv/kv.js'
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
const furtherRanges = 8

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

export async function planKeys(kv: KV, sources: readonly KeyRange[], options: KeyPlanOptions): Promise<InputPlan> {
  const { runtime, signal, placement, snapshot } = options
  const maxBytes = Math.min(options.splitBytes, limits.maxSplitBytes)
  const wantedRanges = Math.min(initialRanges, rangesPerSlot * (options.slots ?? initialRanges))
  const onTransient = (error: unknown) => {
    if (isSnapshotLost(error)) throw error
  }
  const plan = async (range: KeyRange, wanted: number, shard?: number): Promise<RangeSplit[]> => {
    const ranges = await retry({ ...storeRetry, runtime, signal, onTransient }, () =>
      divideRange(scannerOf({ kv, placement, snapshot }, shard), range, wanted, signal),
    )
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
    divide: (range, shard) => plan(range, furtherRanges, shard),
    close: async () => {},
  }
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
  let probesLeft = wanted * 4
  const probe = async (
    from: Uint8Array,
    to: Uint8Array | undefined,
    reverse = false,
  ): Promise<Uint8Array | undefined> => {
    probesLeft--
    // The store has no empty key, so an empty lower bound is the same as no bound.
    for await (const { key } of kv.scan({
      gte: from.length === 0 ? undefined : from,
      lt: to,
      limit: 1,
      keysOnly: true,
      reverse,
      signal,
    }))
      return key
    return undefined
  }
  const first = await probe(range.from, range.to)
  if (first === undefined) return []
  const within = (branch: Branch): KeyRange => {
    const after = prefixEnd(branch.prefix)
    const from = Buffer.compare(branch.prefix, range.from) < 0 ? range.from : branch.prefix
    const to =
      after === undefined ? range.to : range.to === undefined || Buffer.compare(after, range.to) < 0 ? after : range.to
    return { from, to }
  }
  const boundaries: Uint8Array[] = []
  let level: Branch[] = [{ prefix: new Uint8Array(0), first }]
  while (level.length > 0 && boundaries.length + 1 < wanted && probesLeft > 0) {
    const next: Branch[] = []
    for (const branch of level) {
      if (boundaries.length + 1 >= wanted || probesLeft <= 0) break
      const { from, to } = within(branch)
      const last = await probe(from, to, true)
      if (last === undefined || Buffer.compare(last, branch.first) === 0) continue
      const depth = commonLength(branch.first, last)
      let child: Uint8Array | undefined = branch.first
      while (child !== undefined && probesLeft > 0) {
        const prefix: Uint8Array = copyBytes(child, 0, depth + 1)
        if (Buffer.compare(child, branch.first) > 0) boundaries.push(prefix)
        // A key that ends at the fork is a leaf: a branch of its own with no children.
        const ends: boolean = child.length <= depth
        if (!ends) next.push({ prefix, first: child })
        const after: Uint8Array | undefined = ends ? Buffer.concat([child, Buffer.of(0)]) : prefixEnd(prefix)
        child =
          after === undefined || (to !== undefined && Buffer.compare(after, to) >= 0)
            ? undefined
            : await probe(after, to)
      }
    }
    level = next
  }
  boundaries.sort(Buffer.compare)
  const ranges: KeyRange[] = []
  let from = range.from
  // One level of the trie can have up to 256 branches.
  const step = Math.max(1, Math.floor((boundaries.length + 1) / wanted))
  for (const [at, boundary] of boundaries.entries()) {
    if ((at + 1) % step !== 0 || Buffer.compare(boundary, from) <= 0) continue
    ranges.push({ from, to: boundary })
    from = boundary
  }
  ranges.push({ from, to: range.to })
  return ranges
}
