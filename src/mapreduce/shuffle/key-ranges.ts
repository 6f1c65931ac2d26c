/**
 * Range partitioning for jobs that are `sorted`, so that the concatenated parts are in key order. A few map tasks run
 * first to sample the keys that they emit. The keys that divide the sample into equal parts become the split points of
 * the output.
 *
 * Invariants:
 * 1. The ranges depend only on the job and its input, not on which map task finishes first.
 * 2. The output is in order however unrepresentative the sample is. Only the sizes of the parts suffer.
 * 3. There is one split point fewer than there are parts. A very frequent key may become several split points, with
 *    empty parts between them.
 */
import { toBytes } from '../../base/bytes.js'
import type { JobKey } from '../api/job.js'

/** Sampled keys are truncated to this length, which is enough to place a split point near them. */
export const maxSplitPointBytes = 90
/** The size of the sample from one map task. */
export const maxSampledKeys = 1000
const maxSampledMaps = 16

/** A reservoir sample of the keys that a map task emits. Every pair is equally likely to be chosen. */
export class KeySample {
  readonly keys: Uint8Array[] = []
  #seen = 0
  /** The seed is fixed, so a map task that runs again returns the same sample. */
  #random = 0x9e3779b9

  add(key: JobKey): void {
    const slot = this.#seen < maxSampledKeys ? this.#seen : this.#next() % (this.#seen + 1)
    this.#seen++
    // A character takes at least one byte, so the key can be truncated before it is encoded.
    if (slot < maxSampledKeys) this.keys[slot] = toBytes(key.slice(0, maxSplitPointBytes)).slice(0, maxSplitPointBytes)
  }

  /** A 32-bit xorshift generator. */
  #next(): number {
    this.#random ^= this.#random << 13
    this.#random ^= this.#random >>> 17
    this.#random ^= this.#random << 5
    return this.#random >>> 0
  }
}

/** Chooses the map tasks to sample, spread evenly over the input: an eighth of them, but from 4 to 16. */
export function sampledMaps(maps: number): number[] {
  const count = Math.min(maps, maxSampledMaps, Math.max(4, Math.ceil(maps / 8)))
  return Array.from({ length: count }, (_, at) => Math.floor(((at + 0.5) * maps) / count))
}

/** Collects the samples of a job until all have arrived. */
export class Sampling {
  readonly #parts: number
  readonly #missing: Set<number>
  readonly #keys: Uint8Array[] = []

  /** `first` is the number of the first map task. */
  constructor(maps: number, parts: number, first = 0) {
    this.#parts = parts
    this.#missing = new Set(sampledMaps(maps).map((map) => first + map))
  }

  wants(map: number): boolean {
    return this.#missing.has(map)
  }

  /** Adds the sample of a map task. Returns the split points once all samples have arrived. */
  add(map: number, keys: readonly Uint8Array[]): readonly Uint8Array[] | undefined {
    if (this.#missing.delete(map)) for (const key of keys) this.#keys.push(key)
    return this.#missing.size === 0 ? splitPointsOf(this.#keys, this.#parts) : undefined
  }
}

/** Returns the split points: the first key of every part except the first. */
export function splitPointsOf(sample: readonly Uint8Array[], parts: number): readonly Uint8Array[] {
  const keys = [...sample].sort(Buffer.compare)
  return Array.from(
    { length: parts - 1 },
    (_, at) => keys[Math.floor(((at + 1) * keys.length) / parts)] ?? new Uint8Array(0),
  )
}

/** Returns the part for the key that is stored in `bytes` from `start` to `end`. */
export function partOf(splitPoints: readonly Uint8Array[], bytes: Uint8Array, start: number, end: number): number {
  let from = 0
  let to = splitPoints.length
  while (from < to) {
    const middle = (from + to) >> 1
    if (isAtMost(splitPoints[middle]!, bytes, start, end)) from = middle + 1
    else to = middle
  }
  return from
}

/** The first bytes usually decide, so this loop is faster than a native comparison. */
function isAtMost(point: Uint8Array, bytes: Uint8Array, start: number, end: number): boolean {
  const length = Math.min(point.length, end - start)
  for (let at = 0; at < length; at++) if (point[at] !== bytes[start + at]) return point[at]! < bytes[start + at]!
  return point.length <= end - start
}
